//! The read-only views of INSPECT, which feed `waybill console` and `waybill top`.
//!
//! Times are Unix milliseconds. An empty name in a query matches everything.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::bodies::bodies;
use super::{JsonBody, SubscriptionGroupConfig, TopicConfig};
use crate::remoting::admin::{LeaseView, MessageDescription, TopicCounts};

/// The request field that names the view.
pub const VIEW: &str = "view";
/// The response field with the microseconds that the view took, by which callers pace themselves.
pub const COST_MICROS: &str = "costMicros";
/// The view that takes a [`MessageQuery`] and returns the stored message instead of JSON.
pub const PAYLOAD_VIEW: &str = "payload";

/// Ext field of VOUCH_FOR_CLIENTS with the sidecar's `renewMaxTimeMillis`, for [`LeaseRow`].
pub const WORK_LIMIT: &str = "workLimit";

/// The request body of a view.
pub trait View: JsonBody {
    /// The value of [`VIEW`].
    const NAME: &'static str;
    /// The response body.
    type Answer: JsonBody;
}

macro_rules! views {
    ($($name:literal: $query:ty => $answer:ty,)*) => {$(
        impl View for $query {
            const NAME: &'static str = $name;
            type Answer = $answer;
        }
    )*};
}

views! {
    "summary": SummaryQuery => Summary,
    "topics": TopicsQuery => TopicPage,
    "groups": GroupsQuery => GroupPage,
    "topic": TopicQuery => TopicDetail,
    "group": GroupQuery => GroupDetail,
    "leases": LeasesQuery => LeasePage,
    "reset": ResetQuery => ResetPreview,
    "messages": MessagesQuery => MessagePage,
    "message": MessageQuery => MessageHistory,
    "id": IdQuery => IdPage,
    "check": CheckQuery => CheckAnswer,
}

/// A change that a broker can judge without making it.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[non_exhaustive]
pub enum Change {
    /// Any change of state.
    #[default]
    State,
    /// Any change that stores messages.
    Append,
    /// A topic gets these settings, with all its attributes.
    Topic(TopicConfig),
    /// A group gets these settings, with all its attributes.
    Group(Box<SubscriptionGroupConfig>),
    /// A message is sent to an existing topic.
    Send {
        /// The topic.
        topic: String,
        /// The properties, in their raw wire form.
        properties: String,
        /// The length of the body.
        body_bytes: usize,
    },
    /// A job is cancelled.
    Cancel {
        /// The consumer group.
        group: String,
        /// The topic.
        topic: String,
        /// The job's (queue, offset).
        message: (u32, u64),
    },
    /// Leases are extended.
    Extend {
        /// The leases.
        leases: LeasesQuery,
        /// The time by which each deadline moves.
        by_ms: i64,
    },
    /// A group is reset on a topic.
    Reset {
        /// The consumer group.
        group: String,
        /// The topic.
        topic: String,
    },
}

/// A lease's sort key: rank, [`LeasesQuery::source`], group id, topic id, queue and offset.
pub type LeaseCursor = [i64; 6];

bodies! {
    /// Asks whether the broker would accept a change now.
    CheckQuery {
        /// The change.
        change: Change,
    }

    /// The verdict on a change.
    CheckAnswer {
        /// The error with which the broker would reject it.
        refusal: Option<String>,
    }

    /// Requests the counters of a whole broker.
    SummaryQuery {}

    /// The counters of a whole broker.
    Summary {
        /// The broker's name.
        broker_name: String,
        /// A random id of the running broker, which is the same under all its addresses.
        instance: String,
        /// Used space of the store's disk, in percent, if known.
        disk_percent: Option<u64>,
        /// The usage above which retention drops finished messages early.
        disk_max_percent: u64,
        /// The reason why the store rejects messages, if it does.
        store_problem: Option<String>,
        /// Some of the topics that refuse sends, because unfinished messages fill the log.
        refusing_topics: Vec<String>,
        /// For those: the topic, the group that holds its space if one does, and the remedy.
        space_holders: Vec<(String, String, String)>,
        /// Some of the topics that refuse sends at their bound or at a ceiling.
        bounded_topics: Vec<String>,
        /// Users whose clients recently signed with a wrong secret key.
        wrong_key_users: Vec<String>,
        /// The same at sidecars: the user, and the sidecar's host.
        wrong_keys_at_sidecars: Vec<(String, String)>,
        /// The group and the id of consumers that use one client id on several connections.
        shared_client_ids: Vec<(String, String)>,
        /// For each topic that ever had a message: name, messages queued so far, delayed messages.
        topics: Vec<(String, u64, u64)>,
        /// The consumer groups.
        groups: Vec<GroupSummary>,
        /// Whether topics or groups were omitted to keep the response within its limit.
        truncated: bool,
    }

    /// The counters of one consumer group.
    GroupSummary {
        /// The consumer group.
        group: String,
        /// Whether consumption is switched off.
        paused: bool,
        /// The number of its held tenants.
        held_tenants: usize,
        /// Known consumers.
        members: usize,
        /// Dead letters that have not been redriven.
        dead_letters: u64,
        /// One entry per topic that the group reads.
        topics: Vec<SubscriptionSummary>,
        /// The members and their leases, while the group has any leases on this broker.
        detail: Option<GroupDetail>,
    }

    /// The counters of one consumer group on one topic.
    SubscriptionSummary {
        /// The topic, and its messages by state.
        counts: TopicCounts,
        /// Deliveries since the broker started.
        delivered: u64,
        /// The lag of each queue that has any.
        queue_lags: Vec<(u32, u64)>,
        /// Leases in the last tenth of their time that no sidecar has renewed.
        ending_soon: u64,
        /// Unfinished messages that have had three attempts or more.
        failing: u64,
    }

    /// Requests topics in the order of their names.
    TopicsQuery {
        /// A part of the name, in any case.
        search: String,
        /// The last name of the previous page.
        after: String,
        /// The page size. The broker may lower it.
        max: usize,
    }

    /// A page of topics.
    TopicPage {
        /// Each topic with its number of stored messages.
        topics: Vec<(TopicConfig, u64)>,
    }

    /// Requests consumer groups in the order of their names.
    GroupsQuery {
        /// A part of the name, in any case.
        search: String,
        /// The last name of the previous page.
        after: String,
        /// The page size. The broker may lower it.
        max: usize,
    }

    /// A page of consumer groups.
    GroupPage {
        /// The names.
        groups: Vec<String>,
    }

    /// Requests one topic.
    TopicQuery {
        /// The topic.
        topic: String,
    }

    /// One topic.
    TopicDetail {
        /// The number of its lite topics, if it is a parent.
        lite_topics: Option<u64>,
        /// The settings.
        config: TopicConfig,
        /// The broker's retention, which is both the default and the upper limit.
        broker_retention_hours: u64,
        /// For each queue: id, first offset, end offset, and last store time or 0.
        queues: Vec<(u32, u64, u64, i64)>,
        /// The groups that have read the topic.
        groups: Vec<String>,
        /// Undecided half messages.
        half: u64,
        /// Delayed messages.
        delayed: u64,
        /// Delayed messages by due day, in days since 1970. The scan is bounded, so the latest
        /// messages may be missing.
        delayed_by_day: Vec<(i64, u64)>,
    }

    /// Requests one consumer group.
    GroupQuery {
        /// The consumer group.
        group: String,
    }

    /// One consumer group.
    GroupDetail {
        /// Its lite topics, if it is a lite group.
        lite: Option<super::LiteGroupDetail>,
        /// The broker's lease time.
        now: i64,
        /// Attempts before a message is dead-lettered.
        max_attempts: u32,
        /// Whether message groups are delivered in order.
        ordered: bool,
        /// The group's [`Slots`](super::Slots); empty from a broker that has none.
        slots: String,
        /// All its settings. A summary leaves them out, and so does an older broker.
        #[serde(skip_serializing_if = "Option::is_none")]
        config: Option<SubscriptionGroupConfig>,
        /// The group's attributes, and findings that have methods; empty from an older broker.
        attributes: BTreeMap<String, String>,
        /// The attributes of the group that have no effect on those of its consumers that pull.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        bypassed: Vec<String>,
        /// Whether it is a job queue that refuses sends at its bound.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        is_at_bound: bool,
        /// Whether it is a job queue that refuses sends for lack of space.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        lacks_space: bool,
        /// The busiest fairness keys, if the group has fair shares. A summary leaves them out.
        #[serde(skip_serializing_if = "Option::is_none")]
        fairness: Option<super::FairnessKeys>,
        /// Members and lease holders, by client id.
        clients: BTreeMap<String, GroupClient>,
        /// The running jobs that were delivered first.
        jobs: Vec<LeaseRow>,
        /// The age of the oldest unfinished message, for each topic that has one.
        oldest_ms: BTreeMap<String, u64>,
        /// See [`LeasePage::counted_at`].
        counted_at: Option<i64>,
        /// Whether clients were omitted to keep the response within its limit.
        truncated: bool,
    }

    /// A member of a group, or a former member that still has leases.
    GroupClient {
        /// Whether the broker counts the client as a member.
        member: bool,
        /// The time of its last poll or of a sidecar's last vouch for it, if known.
        last_seen: Option<i64>,
        /// Its number of leases.
        leases: u64,
        /// Its slots at its last poll, if they are limited.
        slots: Option<usize>,
        /// The delivery time of its oldest lease.
        oldest_lease: Option<i64>,
        /// The address that it connected from, if known.
        address: Option<SocketAddr>,
        /// The address of its sidecar, unless that is part of the broker's process.
        sidecar: Option<IpAddr>,
        /// The address of another remoting consumer with this id, which gets the same messages.
        namesake: Option<SocketAddr>,
    }

    /// Requests open leases.
    LeasesQuery {
        /// The consumer group.
        group: String,
        /// The topic.
        topic: String,
        /// The holder's client id.
        client: String,
        /// One (queue, offset).
        message: Option<(u32, u64)>,
        /// Whether to list only leases that a consumer has. The counts ignore this.
        running: bool,
        /// Restricts the result to these (group, topic) pairs.
        only: Option<Vec<(String, String)>>,
        /// `age` (oldest first) or `attempts` (most first). The default is by deadline, with
        /// expired leases last.
        order: String,
        /// The caller's number for this broker, so that one cursor spans several brokers.
        source: u32,
        /// The last cursor of the previous page.
        after: Option<LeaseCursor>,
        /// The page size. The broker may lower it.
        max: usize,
    }

    /// A page of leases.
    LeasePage {
        /// The broker's lease time.
        now: i64,
        /// Matching leases on all pages.
        total: u64,
        /// The part of `total` that has not expired.
        live: u64,
        /// The part of `live` that was released and waits for a retry.
        waiting: u64,
        /// The part of `live` that is on its last attempt.
        last_attempts: u64,
        /// The time of the oldest outdated count, if too many queues changed to count them again.
        counted_at: Option<i64>,
        /// Whether the search reached its scan limit, so that leases may be missing.
        truncated: bool,
        /// The leases of this page.
        leases: Vec<LeaseRow>,
    }

    /// A lease with its message.
    LeaseRow {
        /// The lease.
        lease: LeaseView,
        /// The sort key.
        cursor: LeaseCursor,
        /// The time of the first delivery.
        first_pop_time: i64,
        /// Holders that died with the message.
        deaths: u32,
        /// The group's attempt limit.
        max_attempts: u32,
        /// The message's log position, unless retention has dropped it.
        position: Option<u64>,
        /// The message's id, or empty if it has none or was not read.
        message_id: String,
        /// The start of the message's keys, separated by spaces.
        keys: String,
        /// Whether a sidecar renews the lease.
        renewed: bool,
        /// The limit on work in milliseconds: the group's, or else that of the holder's sidecar.
        work_limit: Option<i64>,
    }

    /// Requests the effect that a reset would have.
    ResetQuery {
        /// The consumer group.
        group: String,
        /// The topic.
        topic: String,
        /// The store time at which to resume; negative for the end.
        timestamp: i64,
    }

    /// The effect of a reset.
    ResetPreview {
        /// Finished messages that are delivered again.
        again: u64,
        /// Unfinished messages that are skipped.
        skipped: u64,
        /// Live leases that end.
        leases: u64,
    }

    /// Searches a topic by id, by key, or by time alone.
    MessagesQuery {
        /// The topic.
        topic: String,
        /// A message id.
        id: String,
        /// A message key.
        key: String,
        /// Whether to list delayed messages by due time instead of queued ones by store time.
        delayed: bool,
        /// The earliest time, inclusive.
        since: i64,
        /// The latest time, inclusive.
        until: i64 = i64::MAX,
        /// The page size. The broker may lower it.
        max: usize,
    }

    /// The result of a search.
    MessagePage {
        /// The matches in search order, without group states and user properties.
        messages: Vec<MessageRow>,
        /// Whether the search ran from old to new.
        oldest_first: bool,
        /// The time at which to continue, if the search reached its scan limit.
        cut_at: Option<i64>,
    }

    /// Searches all topics for a message id, in the order of their numbers.
    IdQuery {
        /// The message id.
        id: String,
        /// The number of the first topic to search.
        from: u32,
    }

    /// The result of searching some topics.
    IdPage {
        /// The matches in the first topic that has any, as in [`MessagePage::messages`].
        messages: Vec<MessageRow>,
        /// Topics that were searched only in part.
        unfinished: Vec<String>,
        /// The number of the topic at which to continue.
        next: Option<u32>,
    }

    /// A delivery that has ended. Its times are lease times.
    PastDelivery {
        /// The consumer group.
        group: String,
        /// The holder's client id, if known.
        holder: String,
        /// The attempt number, from 1.
        attempt: u32,
        /// The time of the delivery.
        pop_time: i64,
        /// The time of the ack or forward; otherwise the deadline, including any retry delay.
        end_time: i64,
        /// `acked`, `cancelled`, `forwarded` (to the dead-letter topic), `expired`, `repeated`
        /// (receive), or the party that released it, as in [`LeaseView::changed_by`].
        outcome: String,
    }

    /// One stored message.
    MessageRow {
        /// Its location, properties and state in each group.
        description: MessageDescription,
        /// The start of the body, if that is text.
        preview: String,
        /// The time at which the broker stored it, even if it entered its queue later.
        arrived: i64,
        /// For a dead letter, the attempts that it had.
        attempts: u32,
        /// For a dead letter, whether it has been redriven.
        redriven: bool,
        /// For a dead letter, whether it has been dismissed.
        dismissed: bool,
        /// For a redriven copy, the only group that receives it.
        redriven_for: Option<String>,
        /// The ended deliveries that the broker remembers.
        deliveries: Vec<PastDelivery>,
        /// Its open leases.
        leases: Vec<LeaseRow>,
    }

    /// Requests one queued or parked message.
    MessageQuery {
        /// The topic.
        topic: String,
        /// The log position.
        position: u64,
    }

    /// A message with its original, dead letters and redriven copies.
    MessageHistory {
        /// The broker's lease time.
        now: i64,
        /// The amount to add to a lease time to get a date. It is 0 unless the clock was stepped.
        date_shift: i64,
        /// The lease time after which the broker remembers every ack.
        acks_since: i64,
        /// The lease time after which the broker remembers every failed delivery.
        failures_since: i64,
        /// The requested message.
        message: MessageRow,
        /// Other stored messages with the same id.
        copies: Vec<MessageRow>,
        /// Whether a search for copies reached its limit.
        truncated: bool,
        /// The recall handle of a delayed message.
        recall_handle: Option<String>,
    }
}

/// Keys of findings in [`GroupDetail::attributes`]: a released struct can get no new field.
const SLOTS_ADVICE: &str = "finding.slotsAdvice";
const SIDECAR_WORK_LIMIT: &str = "finding.sidecarWorkLimitMs";

impl GroupDetail {
    /// Returns why the group needs a number of slots, if it does, and how to set one.
    #[must_use]
    pub fn slots_advice(&self) -> Option<&str> {
        self.attributes.get(SLOTS_ADVICE).map(String::as_str)
    }

    /// Adds the result of [`Self::slots_advice`].
    #[must_use]
    pub fn with_slots_advice(mut self, advice: Option<String>) -> Self {
        self.attributes.extend(advice.map(|text| (SLOTS_ADVICE.to_owned(), text)));
        self
    }

    /// Returns the lowest `renewMaxTimeMillis` that the sidecars of the clients have reported.
    #[must_use]
    pub fn sidecar_work_limit_ms(&self) -> Option<i64> {
        self.attributes.get(SIDECAR_WORK_LIMIT)?.parse().ok()
    }

    /// Adds the result of [`Self::sidecar_work_limit_ms`].
    #[must_use]
    pub fn with_sidecar_work_limit_ms(mut self, limit_ms: Option<i64>) -> Self {
        self.attributes.extend(limit_ms.map(|ms| (SIDECAR_WORK_LIMIT.to_owned(), ms.to_string())));
        self
    }

    /// Returns the group's attributes, with the slots that are in effect.
    #[must_use]
    pub fn settings(&self) -> BTreeMap<String, String> {
        let mut attributes = self.attributes.clone();
        attributes.retain(|key, _| key != SLOTS_ADVICE && key != SIDECAR_WORK_LIMIT);
        attributes.insert(super::overrides::SLOTS.to_owned(), self.slots.clone());
        attributes
    }
}

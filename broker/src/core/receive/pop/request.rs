//! A pop or notification as it arrives, and the checks that resolve its names.

use waybill_protocol::internal::POP_BATCH_SIZE_MAX;
use waybill_protocol::internal::sessions::attempt_hash;

use crate::core::ledger::LeaseTerms;
use crate::core::receive::Receiver;
use crate::core::receive::admission::ReadBan;
use crate::core::receive::cluster::ClusterView;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::filter::Filter;
use crate::core::state::lite::{check_bound, check_plain};
use crate::error::BrokerError;
use crate::limits;

/// A request for messages.
#[derive(Debug, Clone)]
pub struct Pop {
    /// Consumer group.
    pub group: String,
    /// Topic.
    pub topic: String,
    /// Whether to read the client's lite topics, and not the topic's queues.
    pub is_lite: bool,
    /// One queue, or all for a negative number.
    pub queue_id: i32,
    /// Maximum number of messages, 1 to 32.
    pub max: usize,
    /// A higher maximum, which applies as far as one write can lease that many.
    pub batch_size: Option<usize>,
    /// Invisible duration in milliseconds.
    pub invisible_ms: i64,
    /// Time to wait for a message, in milliseconds. 0 or less does not wait.
    pub poll_ms: i64,
    /// Time of the client's request, in lease time.
    pub born_ms: i64,
    /// `TAG` (the default) or `SQL92`.
    pub expression_type: Option<String>,
    /// Tags separated by `||`, or a condition. `None` or `*` matches every message.
    pub expression: Option<String>,
    /// The encoded permissions of a user from whom the filter must hide parts of results.
    pub reader: Option<String>,
    /// The id of the receiving client, if given.
    pub client_id: Option<String>,
    /// Identifies the request. A client that repeats it gets the same messages as the same attempt.
    pub attempt_id: Option<String>,
    /// Whether the leases begin as confirmed, which saves their sidecar a write. Their client must
    /// repeat a request that has no response, or they would be renewed although nobody has them.
    pub confirms: bool,
    /// The client's subscribed topics, sorted and comma-separated, if its sidecar reports them.
    pub subscribed_topics: Option<String>,
    /// Whether the client chose the invisible duration itself.
    pub named: bool,
    /// Whether a sidecar chose the invisible duration, and does not renew the leases.
    pub is_unrenewed: bool,
    /// The client's leases on all brokers, if its group has slots. The fewest are served first.
    pub client_leases: Option<usize>,
    /// The client's slots, if its sidecar reports them.
    pub client_slots: Option<usize>,
    /// The epoch in which the sidecar has counted the client's leases, if its slots are a number.
    pub slot_epoch: Option<u64>,
    /// The sidecar's number in the line of watchers, if it may have been woken for this pop.
    pub watcher: Option<u64>,
    /// The version of the placement by which its sidecar waits only at the queue's home.
    pub home_version: Option<u64>,
    /// The group's state on other brokers, if the sidecar has asked them.
    pub cluster: Option<Box<ClusterView>>,
}

impl Pop {
    /// Returns the lease time at which the poll ends. It waits no longer than `poll_ms` from now.
    pub(super) fn end_ms(&self, now_ms: i64) -> i64 {
        self.born_ms.min(now_ms).saturating_add(self.poll_ms.max(0))
    }

    /// Returns the queue, if the request reads only one.
    pub(super) fn single_queue(&self) -> Option<u32> {
        u32::try_from(self.queue_id).ok().filter(|_| !self.is_lite)
    }

    /// Returns the terms of its leases, still without their holder.
    pub(super) fn terms(&self) -> LeaseTerms {
        LeaseTerms {
            invisible_ms: self.invisible_ms,
            holder: 0,
            attempt: attempt_hash(self.attempt_id.as_deref()),
            client_chose_duration: self.named,
            is_unrenewed: self.is_unrenewed,
            is_transfer: false,
            is_confirmed: self.confirms,
        }
    }
}

impl Receiver {
    /// Checks a request and resolves its names. It creates the group on first use.
    pub(super) async fn resolve(&self, pop: &Pop) -> Result<ResolvedPop, BrokerError> {
        if pop.is_lite {
            // Checked first, or a mistaken client would create the group or make it a reader.
            check_bound(&*self.state.group(&pop.group)?, &*self.state.topic(&pop.topic)?)?;
        }
        let refuse = |ban| self.refuse_pop(pop, ban);
        let topic = self.state.topic(&pop.topic);
        self.check_readable(None, topic.as_deref().ok()).map_err(refuse)?;
        if pop.max == 0 || pop.max > limits::POP_MAX_MESSAGES {
            return Err(BrokerError::InvalidParameter(format!(
                "maxMsgNums is {}, expected 1 to {}",
                pop.max,
                limits::POP_MAX_MESSAGES
            )));
        }
        if !(1..=limits::INVISIBLE_MS_MAX).contains(&pop.invisible_ms) {
            return Err(BrokerError::InvalidParameter(format!(
                "invisibleTime is {} ms, expected 1 to {}",
                pop.invisible_ms,
                limits::INVISIBLE_MS_MAX
            )));
        }
        let topic = topic?;
        let read_queues = u32::try_from(topic.config.read_queue_nums).unwrap_or(0);
        let queues = match u32::try_from(pop.queue_id) {
            Err(_) => 0..read_queues,
            Ok(queue) if queue < read_queues => queue..queue + 1,
            Ok(queue) => {
                return Err(BrokerError::InvalidParameter(format!(
                    "queueId[{queue}] is illegal, topic:[{}] \
                     topicConfig.readQueueNums:[{read_queues}]",
                    pop.topic
                )));
            }
        };
        let group = self.state.group_to_read(&pop.group, &pop.topic).await?;
        if let Err(ban) = self.check_readable(Some(&group), None) {
            self.note_unserved_member(pop);
            return Err(refuse(ban));
        }
        if !pop.is_lite {
            check_plain(&group, &pop.topic)?;
        }
        let filter = Filter::parse(pop.expression_type.as_deref(), pop.expression.as_deref())?
            .for_reader(pop.reader.as_deref(), &pop.topic);
        filter.check_for(&group)?;
        let group_topic = self.state.open_group_topic(&group, &topic)?;
        Ok(ResolvedPop { group, topic, queues, filter, group_topic })
    }

    /// Returns the most messages that a pop gets.
    pub(super) fn messages_max(&self, pop: &Pop) -> usize {
        let Some(size) = pop.batch_size else { return pop.max };
        size.min(POP_BATCH_SIZE_MAX.into()).min(self.state.rows_at_once()).max(pop.max)
    }

    /// Returns whether a missing topic looks empty, because a first send may still create it.
    pub(super) fn may_await_topic(&self, pop: &Pop) -> Result<bool, BrokerError> {
        if pop.is_lite || self.state.auto_topic_config(&pop.topic, 0).is_none() {
            return Ok(false);
        }
        if !self.state.config.load().auto_create_subscription_group {
            self.state.group(&pop.group)?;
        }
        Ok(true)
    }

    /// Words a ban as Apache's broker does.
    fn refuse_pop(&self, pop: &Pop, ban: ReadBan) -> BrokerError {
        BrokerError::NoPermission(match ban {
            ReadBan::Broker => {
                let broker = &self.state.config.load().broker_name;
                format!("the broker[{broker}] pop message is forbidden")
            }
            ReadBan::Topic => format!("the topic[{}] peeking message is forbidden", pop.topic),
            ReadBan::Group => format!("subscription group no permission, {}", pop.group),
        })
    }
}

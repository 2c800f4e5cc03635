//! Views of lite topics and their groups, for tools, metrics and the console.

use std::cmp::Reverse;
use std::sync::Arc;

use waybill_protocol::lite::{expiration_minutes, parent_of};
use waybill_protocol::remoting::{LiteGroupDetail, LiteLag};

use super::Inspector;
use crate::core::ledger::Ledger;
use crate::core::state::State;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::core::state::lite::group::LiteProgress;
use crate::core::state::lite::group_state::LiteState;
use crate::core::state::lite::heads::lite_queue;
use crate::core::state::lite::{check_bound, check_parent, is_bound, is_parent};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// Lite topics of a group that one request compares by their lag.
const RANKED_MAX: usize = 2_048;
/// Open messages whose lite topics a description looks at.
const OPEN_MAX: usize = 32_768;

/// A topic that has lite topics.
pub(crate) struct ParentView {
    pub(crate) topic: String,
    pub(crate) expiration_minutes: Option<i64>,
    pub(crate) lite_topics: u64,
    pub(crate) groups: Vec<LiteGroupView>,
}

/// The sizes of a lite group's state.
#[derive(Default)]
pub(crate) struct LiteGroupView {
    pub(crate) group: String,
    pub(crate) members: usize,
    pub(crate) subscriptions: usize,
    pub(crate) open_messages: usize,
}

/// One lite topic. Without messages, its offsets are 0.
#[derive(Default)]
pub(crate) struct LiteTopicView {
    pub(crate) min_offset: u64,
    pub(crate) max_offset: u64,
    pub(crate) last_ms: i64,
    /// Client ids and their groups.
    pub(crate) subscribers: Vec<(String, String)>,
}

/// One member of a lite group. Times are milliseconds since 1970.
pub(crate) struct LiteMemberView {
    pub(crate) seen_ms: i64,
    pub(crate) received_ms: Option<i64>,
    pub(crate) count: usize,
    pub(crate) names: Vec<String>,
}

impl Inspector {
    /// Describes all topics that have lite topics.
    pub(crate) fn lite_parents(&self) -> Result<Vec<ParentView>, BrokerError> {
        let parents = self.state.catalog.topics().into_iter().filter(|topic| is_parent(topic));
        parents.map(|topic| self.parent_view(&topic)).collect()
    }

    pub(crate) fn lite_parent(&self, topic: &str) -> Result<ParentView, BrokerError> {
        self.parent_view(&*self.state.topic(topic)?)
    }

    fn parent_view(&self, topic: &TopicInfo) -> Result<ParentView, BrokerError> {
        check_parent(topic)?;
        let name = &topic.config.topic_name;
        let view = |group: &Arc<GroupInfo>| {
            let mut view =
                LiteGroupView { group: group.config.group_name.clone(), ..Default::default() };
            if let Some(at) = self.state.find_group_topic(group.id, topic.id) {
                let state = at.lite_state();
                view.members = state.readers.members.len();
                view.subscriptions = state.readers.subscriptions;
                view.open_messages = state.open.len();
            }
            view
        };
        let groups =
            self.state.catalog.groups().iter().filter(|it| is_bound(it, name)).map(view).collect();
        let lite_topics =
            self.state.count_in(topic.id, &mut self.state.topic_queues(topic.id).lite.lock())?;
        let expiration_minutes = expiration_minutes(&topic.config.attributes);
        Ok(ParentView { topic: name.clone(), expiration_minutes, lite_topics, groups })
    }

    pub(crate) fn lite_topic(&self, topic: &str, name: &str) -> Result<LiteTopicView, BrokerError> {
        let topic = self.state.topic(topic)?;
        check_parent(&topic)?;
        let mut view = LiteTopicView::default();
        if let Some(head) = self.state.head(topic.id, name)? {
            view.min_offset = self.state.retained_from(topic.id, name, &head, head.start())?.offset;
            (view.max_offset, view.last_ms) = (head.count, head.last_ms);
        }
        for at in self.state.topic_queues(topic.id).group_topics() {
            let Some(state) = at.lite.get().map(|state| state.lock()) else { continue };
            let clients = state.readers.subscribers(name).iter();
            view.subscribers.extend(clients.map(|id| (id.to_string(), at.group_name.clone())));
        }
        Ok(view)
    }

    /// Describes a member with up to `max` of its names. Returns `None` for an unknown client.
    pub(crate) fn lite_member(
        &self,
        (group, topic): (&str, &str),
        client: &str,
        max: usize,
    ) -> Result<Option<LiteMemberView>, BrokerError> {
        let (group, topic) = (self.state.group(group)?, self.state.topic(topic)?);
        check_bound(&group, &topic)?;
        let Some(at) = self.state.find_group_topic(group.id, topic.id) else { return Ok(None) };
        let (state, to_date) = (at.lite_state(), self.state.date() - self.state.now());
        Ok(state.readers.members.get(client).map(|member| LiteMemberView {
            seen_ms: member.seen_ms + to_date,
            received_ms: member.received_ms.map(|ms| ms + to_date),
            count: member.names.len(),
            names: member.names.iter().take(max).map(ToString::to_string).collect(),
        }))
    }

    /// Describes a lite group by its active lite topics, or by only the one named.
    pub(crate) fn lite_group(
        &self,
        group: &str,
        only: Option<&str>,
    ) -> Result<LiteGroupDetail, BrokerError> {
        let (group, topic) = self.lite_binding(group)?;
        let parent_topic = topic.config.topic_name.clone();
        let mut detail = LiteGroupDetail { parent_topic, ..LiteGroupDetail::default() };
        let Some(at) = self.state.find_group_topic(group.id, topic.id) else { return Ok(detail) };
        self.state.announce_lite(topic.id);
        let Some(mut ledger) = at.open_ledger() else { return Ok(detail) };
        let mut state = self.state.open_lite(&group, &at);
        state.refresh(&mut ledger, self.state.now(), max_attempts(&group));
        state.wake(&at);
        let active = State::some_active_names(&state, OPEN_MAX);
        let at_least = if state.open.len() > OPEN_MAX { state.batches } else { 0 };
        (detail.active, detail.subscriptions) =
            (active.len().max(at_least) as u64, state.readers.subscriptions as u64);
        let others = active.iter().filter(|_| only.is_none()).map(|name| &***name);
        for name in only.into_iter().chain(others).take(RANKED_MAX) {
            if let Some(standing) = self.state.standing(&at, &state, name)? {
                detail.lags.push(self.lag(&at, &state, &ledger, name, &standing)?);
            }
        }
        detail.lags.retain(|lag| lag.lag_count > 0 || only.is_some());
        detail.lags.sort_by_cached_key(|lag| (Reverse(lag.lag_count), lag.lite_topic.clone()));
        Ok(detail)
    }

    fn lag(
        &self,
        at: &GroupTopic,
        state: &LiteState,
        ledger: &Ledger,
        name: &str,
        standing: &LiteProgress,
    ) -> Result<LiteLag, BrokerError> {
        let (open, LiteProgress { head, position, .. }) = (standing.open(ledger), standing);
        let oldest = match open.first() {
            Some(offset) => self.state.store.entries(lite_queue(at.topic), *offset, 1)?,
            None => {
                self.state
                    .lite_entries(at.topic, name, position.next.parent..head.end().parent, 1)?
                    .0
            }
        };
        Ok(LiteLag {
            lite_topic: name.to_owned(),
            lag_count: open.len() as u64 + self.state.unread_in_lite(at.topic, name, standing),
            earliest_unconsumed_timestamp: oldest.first().map_or(-1, |entry| entry.store_time_ms),
            consumer_offset: standing.finished(ledger),
            subscribers: state.readers.subscribers(name).iter().map(ToString::to_string).collect(),
        })
    }

    /// Makes a lite group look at all its lite topics again.
    pub(crate) fn offer_lite_topics(&self, group: &str) -> Result<(), BrokerError> {
        let (group, topic) = self.lite_binding(group)?;
        if let Some(at) = self.state.find_group_topic(group.id, topic.id) {
            let mut state = self.state.open_lite(&group, &at);
            state.readers.offer_all();
            state.wake(&at);
        }
        Ok(())
    }

    fn lite_binding(&self, name: &str) -> Result<(Arc<GroupInfo>, Arc<TopicInfo>), BrokerError> {
        let group = self.state.group(name)?;
        let topic = self.state.topic(parent_of(&group.config.attributes).ok_or_else(|| {
            BrokerError::InvalidParameter(format!("group {name} reads no lite topics"))
        })?)?;
        check_parent(&topic)?;
        Ok((group, topic))
    }
}

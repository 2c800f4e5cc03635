//! Message counts by state, group and topic.

use std::collections::HashMap;
use std::sync::Arc;

use serde::Serialize;
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::admin::{GroupCounts, TopicCounts};

use super::Inspector;
use crate::core::ledger::Counts;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::QueueKey;

/// A group's position in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueStats {
    /// One past the highest offset of the queue.
    pub broker_offset: u64,
    /// All messages below this offset are done.
    pub consumer_offset: u64,
    /// Store time of the message before `consumer_offset`, in milliseconds since 1970; 0 if
    /// unknown.
    pub last_timestamp: i64,
    /// The first offset that was never delivered.
    pub pull_offset: u64,
    /// Messages that were delivered or passed, and are not done.
    #[serde(skip)]
    pub(crate) open: u64,
    /// Messages for this group from `pull_offset` on.
    #[serde(skip)]
    pub(crate) unread: u64,
    /// Those of `unread` that a pull consumer has fetched.
    #[serde(skip)]
    pub(crate) pulled: u64,
}

impl QueueStats {
    /// Leaves out the finished messages behind an unfinished one, for tools that subtract offsets.
    ///
    /// `consumer_offset` must stay true: tools copy it to other groups, and read the message there.
    pub(crate) fn without_finished(self) -> Self {
        let passed = self.consumer_offset + self.open;
        let pull_offset = passed + self.pulled.min(self.unread);
        Self { pull_offset, broker_offset: passed + self.unread, ..self }
    }
}

/// Writes a ledger's counts into a row of a response.
pub(crate) fn set_counts(row: &mut TopicCounts, counts: &Counts) {
    row.lag = counts.lag;
    row.ready = counts.takeable();
    row.in_flight = counts.in_flight;
    row.waiting_retry = counts.waiting;
    row.blocked = counts.blocked;
    row.limited = counts.limited;
}

impl Inspector {
    /// What one group, or every group, has before it on one topic, or on every one that it reads.
    ///
    /// `members` is left at 0 for the caller, which knows the live clients.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`], [`BrokerError::TopicNotFound`].
    pub fn counts(
        &self,
        group: Option<&str>,
        topic: Option<&str>,
    ) -> Result<Vec<GroupCounts>, BrokerError> {
        let groups = match group {
            Some(name) => vec![self.state.group(name)?],
            None => self.state.catalog.groups(),
        };
        let only = topic.map(|name| self.state.topic(name)).transpose()?.map(|topic| topic.id);
        let mut of_group: HashMap<u32, Vec<TopicCounts>> = HashMap::new();
        for (group, topic, counts) in self.ledgers_of(&groups, only) {
            let mut row = TopicCounts {
                topic: topic.config.topic_name.clone(),
                delayed: self.append.delayed(&topic),
                oldest_ms: if counts.lag > 0 {
                    self.oldest_unfinished_ms(&group, &topic)
                } else {
                    0
                },
                differing_filters: self
                    .state
                    .find_group_topic(group.id, topic.id)
                    .map(|group_topic| group_topic.differing_filters(self.state.now()))
                    .unwrap_or_default(),
                ..TopicCounts::default()
            };
            set_counts(&mut row, &counts);
            of_group.entry(group.id).or_default().push(row);
        }
        let now = self.state.now();
        let counts = groups.iter().map(|group| {
            let mut topics = of_group.remove(&group.id).unwrap_or_default();
            topics.sort_by(|one, other| one.topic.cmp(&other.topic));
            let subscribed = self.state.subscribed.lock().get(&group.id).cloned();
            let differing_topics = subscribed.map(|lists| lists.differing(now)).unwrap_or_default();
            let (bypassed, group) =
                (self.receive.bypassed_settings(group), group.config.group_name.clone());
            GroupCounts {
                bypassed,
                dead_letters: self.dead_letters(&group),
                differing_topics,
                group,
                topics,
                members: 0,
            }
        });
        Ok(counts.collect())
    }

    /// Returns (topic, group, counts) for every topic that each group reads.
    pub fn group_counts(&self) -> Vec<(String, String, Counts)> {
        let groups = self.state.catalog.groups();
        let named = |(group, topic, counts): (Arc<GroupInfo>, Arc<TopicInfo>, Counts)| {
            (topic.config.topic_name.clone(), group.config.group_name.clone(), counts)
        };
        self.ledgers_of(&groups, None).into_iter().map(named).collect()
    }

    /// Returns the number of a group's dead letters that were neither redriven nor dismissed.
    pub fn dead_letters(&self, group: &str) -> u64 {
        let Some(topic) = self.state.catalog.topic(&dlq_topic(group)) else { return 0 };
        let of_queue = |queue| {
            let key = QueueKey { topic: topic.id, queue };
            let (min, next) = self.state.store.bounds(key);
            self.state.redrive_marks.count_open(key, min..next)
        };
        (0..queues(&topic)).map(of_queue).sum()
    }

    fn ledgers_of(
        &self,
        groups: &[Arc<GroupInfo>],
        only_topic: Option<u32>,
    ) -> Vec<(Arc<GroupInfo>, Arc<TopicInfo>, Counts)> {
        let mut all = Vec::new();
        for group in groups {
            for group_topic in self.state.group_topics_of(group.id) {
                if only_topic.is_none_or(|id| id == group_topic.topic)
                    && let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic)
                    && let Some(mut ledger) = group_topic.open_ledger()
                {
                    let counts = self.receive.count_states(&mut ledger, group, &topic);
                    all.push((Arc::clone(group), topic, counts));
                }
            }
        }
        all
    }

    /// Returns the groups that may have lag. It reads no row and no message.
    pub(crate) fn unfinished_groups(&self) -> Vec<String> {
        let all: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        let unfinished = all.iter().filter(|group_topic| self.may_have_lag(group_topic));
        let mut names: Vec<_> = unfinished.map(|it| it.group_name.clone()).collect();
        names.dedup();
        names
    }

    fn may_have_lag(&self, group_topic: &GroupTopic) -> bool {
        let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic) else { return false };
        let Some(ledger) = group_topic.open_ledger() else { return false };
        // The ledger of a lite group knows only how far its foremost lite topic was read.
        group_topic.lite.get().is_some()
            || ledger.iter().next().is_some()
            || (0..queues(&topic)).any(|queue| {
                let (min, end) = self.state.store.bounds(QueueKey { topic: topic.id, queue });
                ledger.first_unread(queue).max(min) < end
            })
    }

    /// Returns (topic, queue, position) for a group on one topic, or on all topics that it reads.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`], [`BrokerError::TopicNotFound`], or the store is unreadable.
    pub fn consume_stats(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Vec<(String, u32, QueueStats)>, BrokerError> {
        let group = self.state.group(group)?;
        let topics = match topic {
            Some(name) => vec![self.state.topic(name)?],
            None => self.state.catalog.topics(),
        };
        let mut all = Vec::new();
        for topic in topics {
            let Some(group_topic) = self.state.find_group_topic(group.id, topic.id) else {
                continue;
            };
            for queue in 0..queues(&topic) {
                let key = QueueKey { topic: topic.id, queue };
                let (min, next) = self.state.store.bounds(key);
                let progress = group_topic.open_ledger().map(|ledger| {
                    (
                        ledger.committed(queue),
                        ledger.next(queue),
                        ledger.open_len(queue) as u64 + ledger.in_lanes(queue),
                        ledger.pulled_ahead(queue),
                    )
                });
                let (done, delivered, open, pulled) = progress.unwrap_or_default();
                let consumer_offset = done.unwrap_or(min);
                let last = match consumer_offset.checked_sub(1) {
                    Some(last) if last >= min => {
                        self.state.entry(key, last)?.map(|entry| entry.store_time_ms)
                    }
                    _nothing_done => None,
                };
                let stats = QueueStats {
                    broker_offset: next.max(consumer_offset),
                    consumer_offset,
                    last_timestamp: last.unwrap_or(0),
                    pull_offset: delivered.unwrap_or(consumer_offset),
                    open,
                    pulled,
                    unread: self.state.unread_in(group.id, key, delivered.unwrap_or(min)),
                };
                all.push((topic.config.topic_name.clone(), queue, stats));
            }
        }
        Ok(all)
    }

    /// Returns the store time of the first message at or after `offset`.
    pub(crate) fn store_time(
        &self,
        topic: &str,
        queue: u32,
        offset: u64,
    ) -> Result<Option<i64>, BrokerError> {
        let key = QueueKey { topic: self.state.topic(topic)?.id, queue };
        Ok(self.state.entry(key, offset)?.map(|entry| entry.store_time_ms))
    }

    /// Returns the groups that have ever read a topic.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`].
    pub fn groups_of(&self, topic: &str) -> Result<Vec<Arc<GroupInfo>>, BrokerError> {
        let topic = self.state.topic(topic)?;
        let reads =
            |group: &Arc<GroupInfo>| self.state.find_group_topic(group.id, topic.id).is_some();
        Ok(self.state.catalog.groups().into_iter().filter(reads).collect())
    }

    /// Returns (queue, first offset, end offset, last store time or 0) for each queue of a topic.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], or the store is unreadable.
    pub fn topic_stats(&self, topic: &str) -> Result<Vec<(u32, u64, u64, i64)>, BrokerError> {
        let topic = self.state.topic(topic)?;
        let mut all = Vec::new();
        for queue in 0..queues(&topic) {
            let key = QueueKey { topic: topic.id, queue };
            let (min, next) = self.state.store.bounds(key);
            let last = if next > min { self.state.entry(key, next - 1)? } else { None };
            all.push((queue, min, next, last.map_or(0, |entry| entry.store_time_ms)));
        }
        Ok(all)
    }
}

//! The newest results of job queues and messages of transient topics, for which a caller may wait.
//!
//! No group reads them, so nothing else would keep them through another topic's flood. They share a
//! small part of the log evenly, so a flood of results displaces only its own.
//!
//! When space is short, the queues that have not filled the log get a further part, so the one that
//! has loses its results first.
//!
//! While another broker is away, the results for its parents get a larger part, at any age.

use std::collections::BTreeMap;
use std::ops::Range;

use tokio::task::coop::consume_budget;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::transient::is_transient;
use waybill_protocol::job::results;
use waybill_store::{Entry, Pins, QueueKey, Store, StoreError};

use super::space::SpacePlan;
use super::{Retainer, policy};
use crate::core::state::queues::queues;
use crate::rows::join::JOIN_TOPIC;
use crate::rows::meta::Uptime;
use crate::rows::topic::TopicInfo;

/// Together they may have this part of the log.
const LOG_DIVISOR: u64 = 16;
/// Their largest size, which bounds the entries that one pass reads.
const BYTES_MAX: u64 = 64 << 20;
/// The same two bounds for the results that wait for another broker.
const UNCOPIED_LOG_DIVISOR: u64 = 4;
const UNCOPIED_BYTES_MAX: u64 = 256 << 20;
/// The same for small queues. A queue is small while its jobs and results have at most this part.
const SMALL_LOG_DIVISOR: u64 = 8;
const SMALL_BYTES_MAX: u64 = 256 << 20;
/// The messages of a queue whose mean size stands for all.
const SAMPLES: u64 = 4;
/// Entries that are read at a time.
const PAGE: u64 = 256;

/// The first offset to keep in each queue.
#[derive(Default)]
pub(super) struct AwaitedMessages(BTreeMap<QueueKey, u64>);

impl AwaitedMessages {
    pub(super) fn keep_from(&mut self, key: QueueKey, offset: u64) {
        let first = self.0.entry(key).or_insert(offset);
        *first = offset.min(*first);
    }

    pub(super) fn added_to(&self, mut pins: Pins) -> Pins {
        for (key, first) in &self.0 {
            let from = &mut pins.entry(*key).or_default().from;
            *from = Some(from.map_or(*first, |from| from.min(*first)));
        }
        pins
    }
}

/// Which of the awaited messages are meant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kinds {
    All,
    Results,
    /// The results of the queues that have at most so many bytes in the log.
    OfQueuesUpTo(u64),
}

/// Reads a queue from its end.
struct Tail {
    key: QueueKey,
    unread: Range<u64>,
    page: Vec<Entry>,
}

impl Tail {
    fn pop(&mut self, store: &Store) -> Result<Option<Entry>, StoreError> {
        if self.page.is_empty() && !self.unread.is_empty() {
            let end = self.unread.end;
            let first = end.saturating_sub(PAGE).max(self.unread.start);
            self.page = store.entries(self.key, first, (end - first) as usize)?;
            self.page.retain(|entry| entry.offset < end);
            self.unread.end = first;
        }
        Ok(self.page.pop())
    }
}

impl Retainer {
    /// Chooses the messages that fit, among those that are not yet too old.
    pub(super) async fn awaited(
        &self,
        plan: &SpacePlan,
        uptime: &Uptime,
    ) -> Result<AwaitedMessages, StoreError> {
        let policy = policy(self);
        let space = plan.limit.bytes;
        let mut awaited = AwaitedMessages::default();
        let share = (space / LOG_DIVISOR).min(BYTES_MAX);
        let is_young = |stored_ms: i64| uptime.age_ms(stored_ms) <= policy.age_ms;
        self.keep_newest(&mut awaited, self.tails(Kinds::All)?, share, is_young).await?;
        if plan.due.excess_now > 0 {
            let share = space / SMALL_LOG_DIVISOR;
            let tails = self.tails(Kinds::OfQueuesUpTo(share))?;
            self.keep_newest(&mut awaited, tails, share.min(SMALL_BYTES_MAX), is_young).await?;
        }
        if let Some(since_ms) = self.state.joins().uncopied_since_ms()
            && self.state.catalog.topic(JOIN_TOPIC).is_some()
        {
            let share = (space / UNCOPIED_LOG_DIVISOR).min(UNCOPIED_BYTES_MAX);
            let is_uncopied = |stored_ms: i64| stored_ms >= since_ms;
            self.keep_newest(&mut awaited, self.tails(Kinds::Results)?, share, is_uncopied).await?;
        }
        Ok(awaited)
    }

    /// Divides `left` bytes evenly among the newest messages whose store time `is_wanted`.
    async fn keep_newest(
        &self,
        awaited: &mut AwaitedMessages,
        tails: Vec<Tail>,
        mut left: u64,
        is_wanted: impl Fn(i64) -> bool,
    ) -> Result<(), StoreError> {
        let store = &self.state.store;
        // Each queue's next message, by the bytes that the queue would have with it.
        let mut offers = BTreeMap::new();
        for mut tail in tails {
            if let Some(entry) = tail.pop(store)? {
                offers.insert((u64::from(entry.len), tail.key), (entry, tail));
            }
        }
        while let Some(((bytes, key), (entry, mut tail))) = offers.pop_first() {
            if u64::from(entry.len) > left || !is_wanted(entry.store_time_ms) {
                continue;
            }
            left -= u64::from(entry.len);
            awaited.keep_from(key, entry.offset);
            if let Some(next) = tail.pop(store)? {
                offers.insert((bytes + u64::from(next.len), key), (next, tail));
            }
            consume_budget().await;
        }
        Ok(())
    }

    /// Estimates the bytes of a topic's messages.
    fn stored_bytes(&self, topic: &TopicInfo) -> Result<u64, StoreError> {
        let mut bytes = 0;
        for queue in 0..queues(topic) {
            let key = QueueKey { topic: topic.id, queue };
            let (min, end) = self.state.store.bounds(key);
            let step = (end - min).div_ceil(SAMPLES).max(1);
            for offset in (min..end).step_by(step as usize) {
                let len = self.state.entry(key, offset)?.map_or(0, |entry| entry.len);
                bytes += u64::from(len) * step.min(end - offset);
            }
        }
        Ok(bytes)
    }

    fn tails(&self, kinds: Kinds) -> Result<Vec<Tail>, StoreError> {
        let mut tails = Vec::new();
        for topic in self.state.catalog.topics() {
            let awaited = if is_queue_topic(&topic.config.attributes) {
                self.state.catalog.topic(&results::topic(&topic.config.topic_name))
            } else if kinds == Kinds::All && is_transient(&topic.config.topic_name) {
                Some(topic.clone())
            } else {
                None
            };
            let Some(awaited) = awaited else { continue };
            if let Kinds::OfQueuesUpTo(most) = kinds
                && self.stored_bytes(&topic)? + self.stored_bytes(&awaited)? > most
            {
                continue;
            }
            for queue in 0..queues(&awaited) {
                let key = QueueKey { topic: awaited.id, queue };
                let (min, end) = self.state.floor.bounds(key, &self.state.store);
                tails.push(Tail { key, unread: min..end, page: Vec::new() });
            }
        }
        Ok(tails)
    }
}

//! The newest results of job queues and messages of transient topics, for which a caller may wait.
//!
//! No group reads them, so nothing else would keep them through another topic's flood. They share a
//! small part of the log evenly, so a flood of results displaces only its own.
//!
//! While another broker is away, the results for its parents get a larger part, at any age.

use std::collections::BTreeMap;
use std::ops::Range;

use tokio::task::coop::consume_budget;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::transient::is_transient;
use waybill_protocol::job::results;
use waybill_store::{Entry, Pins, QueueKey, Store, StoreError};

use super::{Retainer, policy};
use crate::core::state::queues::queues;
use crate::rows::join::JOIN_TOPIC;
use crate::rows::meta::Uptime;

/// Together they may have this part of the log.
const LOG_DIVISOR: u64 = 16;
/// Their largest size, which bounds the entries that one pass reads.
const BYTES_MAX: u64 = 64 << 20;
/// The same two bounds for the results that wait for another broker.
const UNCOPIED_LOG_DIVISOR: u64 = 4;
const UNCOPIED_BYTES_MAX: u64 = 256 << 20;
/// Entries that are read at a time.
const PAGE: u64 = 256;

/// The first offset to keep in each queue.
#[derive(Default)]
pub(super) struct AwaitedMessages(BTreeMap<QueueKey, u64>);

impl AwaitedMessages {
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
    ///
    /// `space` is the size that the log may have.
    pub(super) async fn awaited(
        &self,
        space: u64,
        uptime: &Uptime,
    ) -> Result<AwaitedMessages, StoreError> {
        let policy = policy(self);
        let mut awaited = AwaitedMessages::default();
        let share = (space / LOG_DIVISOR).min(BYTES_MAX);
        let is_young = |stored_ms: i64| uptime.age_ms(stored_ms) <= policy.age_ms;
        self.keep_newest(&mut awaited, self.tails(Kinds::All), share, is_young).await?;
        if let Some(since_ms) = self.state.joins().uncopied_since_ms()
            && self.state.catalog.topic(JOIN_TOPIC).is_some()
        {
            let share = (space / UNCOPIED_LOG_DIVISOR).min(UNCOPIED_BYTES_MAX);
            let is_uncopied = |stored_ms: i64| stored_ms >= since_ms;
            self.keep_newest(&mut awaited, self.tails(Kinds::Results), share, is_uncopied).await?;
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
            let first = awaited.0.entry(key).or_insert(entry.offset);
            *first = entry.offset.min(*first);
            if let Some(next) = tail.pop(store)? {
                offers.insert((bytes + u64::from(next.len), key), (next, tail));
            }
            consume_budget().await;
        }
        Ok(())
    }

    fn tails(&self, kinds: Kinds) -> Vec<Tail> {
        let mut tails = Vec::new();
        for topic in self.state.catalog.topics() {
            let awaited = if is_queue_topic(&topic.config.attributes) {
                self.state.catalog.topic(&results::topic(&topic.config.topic_name))
            } else if kinds == Kinds::All && is_transient(&topic.config.topic_name) {
                Some(topic)
            } else {
                None
            };
            let Some(topic) = awaited else { continue };
            for queue in 0..queues(&topic) {
                let key = QueueKey { topic: topic.id, queue };
                let (min, end) = self.state.floor.bounds(key, &self.state.store);
                tails.push(Tail { key, unread: min..end, page: Vec::new() });
            }
        }
        tails
    }
}

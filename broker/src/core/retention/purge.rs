//! Removes the queued messages of a topic on request, as retention would later.

use std::collections::{HashMap, HashSet};

use tracing::info;
use waybill_protocol::remoting::removal::Purged;

use super::Retainer;
use super::pins::PinScope;
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, QueueKey};

impl Retainer {
    /// Durably removes a topic's queued messages, or those stored before a time, for all groups.
    ///
    /// With the [`Purged::ends`] of a dry run, it spares what has arrived since.
    ///
    /// Their leases end, and late acks have no effect. A purge that fails may have ended the
    /// messages for some groups only, and can be repeated.
    ///
    /// # Errors
    /// [`BrokerError::TopicNotFound`], or the store cannot be read or written.
    pub(crate) async fn purge(
        &self,
        name: &str,
        before_ms: Option<i64>,
        counted_ends: Option<&[u64]>,
        dry_run: bool,
    ) -> Result<Purged, BrokerError> {
        let topic = self.state.topic(name)?;
        let queues = topic.config.read_queue_nums.max(topic.config.write_queue_nums);
        let mut spans = Vec::new();
        let key = |queue| QueueKey { topic: topic.id, queue };
        for queue in 0..u32::try_from(queues).unwrap_or(0) {
            let (low, next) = self.state.floor.bounds(key(queue), &self.state.store);
            let mut end = before_ms.map_or(Ok(next), |ms| self.state.offset_at(key(queue), ms))?;
            if let Some(ends) = counted_ends {
                let counted = ends.get(queue as usize).copied().unwrap_or(0);
                end = end.min(counted.max(self.state.store.bounds(key(queue)).0));
            }
            spans.push((queue, low, end));
        }
        let purged = self.count_purged(&topic, &spans).await?;
        if dry_run {
            return Ok(purged);
        }
        self.state.store.admit(Admit::Deletion)?;
        let mins: HashMap<_, _> = spans.iter().map(|(queue, _, end)| (key(*queue), *end)).collect();
        // The ledgers go first, so that a crash leaves no lease without its message.
        self.end_messages(&mins, PinScope::Nothing).await?;
        self.state.store.trim(mins).await?;
        for group_topic in self.state.topic_queues(topic.id).group_topics() {
            group_topic.waiters.wake_each_queue();
        }
        info!(topic = name, messages = purged.messages, leases = purged.leased, "topic purged");
        Ok(purged)
    }

    /// `spans` has (queue, first offset, end offset) for every queue, in order.
    async fn count_purged(
        &self,
        topic: &TopicInfo,
        spans: &[(u32, u64, u64)],
    ) -> Result<Purged, BrokerError> {
        let (now, mut leased, mut pinned) = (self.state.now(), 0, HashSet::new());
        for group_topic in self.state.topic_queues(topic.id).group_topics() {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            for (queue, offset, lease) in ledger.iter() {
                let span = spans.get(queue as usize).filter(|(.., end)| offset < *end);
                let Some((_, low, _)) = span else { continue };
                leased += u64::from(lease.is_leased(now));
                // Only its lease has kept this message from retention.
                if offset < *low {
                    pinned.insert((queue, offset));
                }
            }
        }
        let queued: u64 = spans.iter().map(|(_, low, end)| end.saturating_sub(*low)).sum();
        let has_readers = !self.state.topic_queues(topic.id).group_topics().is_empty();
        let unread = self.unread_of(topic, spans, now, PinScope::Nothing).await?.into_iter();
        let unread = unread.filter(|unread| has_readers && unread.messages > 0);
        let halves = self.append.open_halves();
        Ok(Purged {
            messages: queued + pinned.len() as u64,
            unfinished: unread.map(|unread| (unread.group, unread.messages)).collect(),
            leased,
            delayed: self.append.delayed(topic),
            half: halves.iter().filter(|half| half.queue.topic == topic.id).count() as u64,
            ends: spans.iter().map(|(.., end)| *end).collect(),
        })
    }
}

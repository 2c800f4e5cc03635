//! The queued messages that retention must keep: leased and unfinished ones.

use super::space::Arrivals;
use super::{Retainer, policy};
use crate::core::ledger::Lease;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::join::JOIN_TOPIC;
use crate::rows::output::OUTPUT_TOPIC;
use crate::rows::topic::TopicInfo;
use waybill_store::{Pins, QueueKey, StoreError};

/// The open rows that pin their messages. Each kind includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PinScope {
    /// No row, for a purge.
    Nothing,
    /// Live leases, and all rows of a topic that keeps unfinished messages.
    Leased,
    /// Also those of moved messages whose lease expired less than one retention time ago.
    Waiting,
    /// Every row, as it must be after the floor was raised.
    All,
}

impl Retainer {
    /// Returns the pins of all topics. Scans all leases.
    pub(super) async fn pins(&self, keep: PinScope, arrivals: Arrivals) -> Pins {
        let mut pins = Pins::new();
        for topic in self.state.catalog.topics() {
            let mut of_topic = self.pins_of(&topic, keep);
            self.pin_failed(&topic, &mut of_topic);
            if arrivals != Arrivals::All {
                self.unpin_arrivals(&topic, arrivals, &mut of_topic);
            }
            if !of_topic.is_empty() {
                pins.append(&mut of_topic);
                tokio::task::yield_now().await;
            }
        }
        pins
    }

    /// Returns a position before which the log has only kept and unreachable messages.
    pub(super) fn first_unpinned(&self) -> Result<u64, StoreError> {
        let mut first = self.state.store.log_end();
        for topic in self.state.catalog.topics() {
            let keeps = topic.config.keeps_unfinished();
            let mut pins =
                if keeps { self.pins_of(&topic, PinScope::Nothing) } else { Pins::new() };
            self.pin_failed(&topic, &mut pins);
            let queues = topic.config.read_queue_nums.max(topic.config.write_queue_nums);
            for queue in 0..queues.cast_unsigned() {
                let key = QueueKey { topic: topic.id, queue };
                let pins = pins.remove(&key).unwrap_or_default();
                let offset = self.state.store.bounds(key).0;
                if pins.bound().is_none_or(|bound| bound > offset) {
                    first =
                        self.state.entry(key, offset)?.map_or(first, |it| first.min(it.position));
                }
            }
        }
        Ok(first)
    }

    fn unpin_arrivals(&self, topic: &TopicInfo, arrivals: Arrivals, pins: &mut Pins) {
        let queues = topic.config.read_queue_nums.max(topic.config.write_queue_nums);
        let key = |queue| QueueKey { topic: topic.id, queue };
        let bounds: Vec<_> =
            (0..queues.cast_unsigned()).map(|queue| self.state.store.bounds(key(queue))).collect();
        let mut ends: Vec<_> = bounds.iter().map(|(_, next)| *next).collect();
        if arrivals == Arrivals::Unfinished {
            let group_topics = self.state.keeping_groups(topic.id);
            if group_topics.is_empty() {
                return;
            }
            for group_topic in group_topics {
                let Some(ledger) = group_topic.open_ledger() else { continue };
                for (queue, end) in (0..).zip(&mut ends) {
                    *end = ledger.first_unread(queue).min(*end);
                }
                // A pinned message moves, so the lower bound may pass it.
                for (queue, offset, _) in ledger.iter() {
                    let pins = pins.get(&key(queue));
                    let is_safe = pins.is_some_and(|it| it.offsets.binary_search(&offset).is_ok())
                        || bounds.get(queue as usize).is_some_and(|(min, _)| offset < *min);
                    if let Some(end) = ends.get_mut(queue as usize).filter(|_| !is_safe) {
                        *end = offset.min(*end);
                    }
                }
            }
        }
        for (queue, (end, (min, _))) in (0..).zip(ends.into_iter().zip(bounds)) {
            if end > min {
                pins.entry(key(queue)).or_default().arrivals_from = end;
            }
        }
    }

    /// Returns the pins of a topic, with an entry for each queue that has open rows.
    pub(super) fn pins_of(&self, topic: &TopicInfo, keep: PinScope) -> Pins {
        if topic.config.topic_name == JOIN_TOPIC {
            return self.state.join_pins(topic.id);
        }
        if topic.config.topic_name == OUTPUT_TOPIC {
            return self.state.output_pins(topic.id);
        }
        let mut pins = Pins::new();
        let queues = topic.config.read_queue_nums.max(topic.config.write_queue_nums);
        let key = |queue| QueueKey { topic: topic.id, queue };
        // Before the rows, so that a message that is leased in between is among one of the two.
        for queue in 0..queues.cast_unsigned() {
            if let Some(first) = self.state.first_kept(topic, queue) {
                pins.entry(key(queue)).or_default().from = Some(first);
            }
        }
        for group_topic in self.state.topic_queues(topic.id).group_topics() {
            let is_pinned = self.pinned_rows(&group_topic, self.state.now(), keep);
            let Some(ledger) = group_topic.open_ledger() else { continue };
            for (queue, offset, lease) in ledger.iter() {
                let offsets = &mut pins.entry(key(queue)).or_default().offsets;
                if is_pinned(queue, offset, lease) {
                    offsets.push(offset);
                }
            }
        }
        for pins in pins.values_mut() {
            pins.offsets.sort_unstable();
            pins.offsets.dedup();
        }
        pins
    }

    /// Returns whether no time ends the unfinished messages of a topic.
    pub(super) fn outlasts_time(&self, topic: &TopicInfo) -> bool {
        topic.config.keeps_unfinished() && self.state.keep_failed_ms(topic).is_none()
    }

    /// Returns a test of whether an open row, by queue and offset, pins its message at `at_ms`.
    ///
    /// In a job queue, another group than its own holds a message only until the row's deadline.
    pub(super) fn pinned_rows(
        &self,
        group_topic: &GroupTopic,
        at_ms: i64,
        keep: PinScope,
    ) -> impl Fn(u32, u64, &Lease) -> bool {
        let topic = group_topic.topic;
        let info = self.state.catalog.topic_by_id(topic);
        let is_stray = info.as_deref().is_some_and(|info| group_topic.is_stray(info));
        let keeps = !is_stray && info.is_some_and(|info| self.outlasts_time(&info));
        let may_wait = !is_stray && keep == PinScope::Waiting;
        let long_ago_ms = self.state.now().saturating_sub(policy(self).age_ms);
        move |queue, offset, lease| {
            let has_moved = || offset < self.state.store.bounds(QueueKey { topic, queue }).0;
            let waits = || may_wait && lease.is_live(long_ago_ms) && has_moved();
            keep != PinScope::Nothing
                && (keep == PinScope::All || keeps || lease.is_live(at_ms) || waits())
        }
    }
}

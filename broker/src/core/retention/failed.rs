//! Pins the dead letters that are neither redriven nor dismissed.
//!
//! Each pins only itself, so that one old failure keeps no later ones that were dealt with. Their
//! queue begins at the oldest all the same, and has gaps after it.

use waybill_store::{Pins, QueueKey};

use super::Retainer;
use crate::core::state::queues::queues;
use crate::rows::topic::TopicInfo;

impl Retainer {
    /// Adds the pins of a topic's dead letters, if it has any that it keeps.
    pub(super) fn pin_failed(&self, topic: &TopicInfo, pins: &mut Pins) {
        for queue in 0..queues(topic) {
            let Some(kept) = self.state.kept_letters(topic, queue) else { return };
            let key = QueueKey { topic: topic.id, queue };
            let open = self.state.redrive_marks.open_among(key, kept.clone());
            let pins = pins.entry(key).or_default();
            pins.sparse_from = Some(open.first().copied().unwrap_or(kept.end));
            pins.offsets.extend(open);
            pins.offsets.sort_unstable();
            pins.offsets.dedup();
        }
    }
}

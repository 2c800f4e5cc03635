//! The dead letters of a group that keeps its failed jobs for a time of its own.
//!
//! They are pinned for as long as they are in their topic, which loses them after that time.

use waybill_protocol::internal::job_queue::keep_failed_ms;
use waybill_protocol::names::DLQ_PREFIX;
use waybill_store::{Pins, QueueKey};

use super::Retainer;
use crate::core::state::queues::queues;
use crate::rows::topic::TopicInfo;

impl Retainer {
    /// Returns that time, if the topic has the dead letters of such a group.
    pub(super) fn keep_failed_ms(&self, topic: &TopicInfo) -> Option<i64> {
        let group = self.state.catalog.group(topic.config.topic_name.strip_prefix(DLQ_PREFIX)?)?;
        keep_failed_ms(&group.config.attributes)
    }

    /// Pins such a topic from its first dead letter that is neither redriven nor dismissed.
    pub(super) fn pin_failed(&self, topic: &TopicInfo, pins: &mut Pins) {
        if self.keep_failed_ms(topic).is_none() {
            return;
        }
        for queue in 0..queues(topic) {
            let key = QueueKey { topic: topic.id, queue };
            let (min, next) = self.state.store.bounds(key);
            let open = self.state.redrive_marks.first_open(key, min..next);
            let from = &mut pins.entry(key).or_default().from;
            *from = Some(from.map_or(open, |from| from.min(open)));
        }
    }
}

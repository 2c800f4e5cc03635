//! The results of a group that keeps them for a time of its own, however short space is.

use waybill_protocol::group_settings::KEEP_RESULTS;
use waybill_protocol::job::results;
use waybill_store::{QueueKey, StoreError};

use super::Retainer;
use super::awaited::AwaitedMessages;
use crate::core::state::queues::queues;
use crate::rows::meta::Uptime;

impl Retainer {
    /// Adds the results that are younger than their group's time.
    pub(super) fn keep_results(
        &self,
        awaited: &mut AwaitedMessages,
        uptime: &Uptime,
    ) -> Result<(), StoreError> {
        let catalog = &self.state.catalog;
        for group in catalog.groups() {
            let Some(keep_ms) = KEEP_RESULTS.number(&group.config.attributes) else { continue };
            let Some(topic) = catalog.topic(&results::topic(&group.config.group_name)) else {
                continue;
            };
            for queue in 0..queues(&topic) {
                let key = QueueKey { topic: topic.id, queue };
                let is_old = |stored_ms| uptime.age_ms(stored_ms) > keep_ms;
                awaited.keep_from(key, self.state.first_after(key, is_old)?);
            }
        }
        Ok(())
    }
}

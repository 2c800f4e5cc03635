//! Has the store index the jobs of job queues by tenant, function and cause of failure.
//!
//! A search works without the index too, by reading messages. So the jobs of an older version and
//! of plain groups are found, only more slowly.

use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::internal::facets;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::job::results;
use waybill_protocol::message::properties;
use waybill_protocol::names::{DLQ_PREFIX, dlq_topic};
use waybill_store::{QueueKey, StoreError};

use super::State;
use super::queues::queues;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

/// Returns the properties by which a job queue's own topic, or one with its ends, is indexed.
fn properties_of<'a>(group: &'a GroupInfo, topic: &str) -> Vec<&'a str> {
    let mut names = if topic == dlq_topic(&group.config.group_name) {
        vec![properties::TAGS, facets::CAUSE]
    } else if topic == results::topic(&group.config.group_name) {
        vec![results::JOB_TAG]
    } else {
        vec![properties::TAGS]
    };
    names.extend(FAIRNESS_KEY.text(&group.config.attributes));
    names
}

impl State {
    /// Indexes a new topic of dead letters or results from its first message on.
    pub(in crate::core) fn index_ends(&self, name: &str, topic: u32) {
        // A namespace may come before the prefix.
        let group = name.replacen(DLQ_PREFIX, "", 1).replacen(results::PREFIX, "", 1);
        let Some(group) = self.catalog.group(&group) else { return };
        if is_queue_group(&group.config.attributes) {
            for property in properties_of(&group, name) {
                self.store.index_property(QueueKey { topic, queue: 0 }, property);
            }
        }
    }

    /// Returns each message queue with jobs, and each of its properties, that the index lacks.
    pub(crate) fn unindexed_jobs(&self) -> Vec<(QueueKey, String)> {
        let mut missing = Vec::new();
        for group in self.catalog.groups() {
            if !is_queue_group(&group.config.attributes) {
                continue;
            }
            let queue = &group.config.group_name;
            for name in [dlq_topic(queue), queue.clone(), results::topic(queue)] {
                let Some(topic) = self.catalog.topic(&name) else { continue };
                let properties = properties_of(&group, &name);
                for queue in 0..queues(&topic) {
                    let key = QueueKey { topic: topic.id, queue };
                    let (min, end) = self.store.bounds(key);
                    for property in &properties {
                        if min < end && !self.store.unindexed(key, property, min..end).is_empty() {
                            missing.push((key, (*property).to_owned()));
                        }
                    }
                }
            }
        }
        missing
    }

    /// Indexes some of those jobs. Returns whether more remain.
    pub(crate) async fn index_jobs(
        &self,
        queue: QueueKey,
        property: &str,
    ) -> Result<bool, BrokerError> {
        if self.catalog.topic_by_id(queue.topic).is_none() {
            return Ok(false);
        }
        match self.store.complete_property(queue, property) {
            Err(StoreError::Away(position)) => self.fetch_body(position).await?,
            // A checkpoint has to free memory first.
            Err(StoreError::Busy) => {}
            has_more => return Ok(has_more?),
        }
        Ok(true)
    }
}

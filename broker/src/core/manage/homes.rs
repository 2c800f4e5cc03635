//! Empties and removes the part of a job queue whose home is another broker.

use waybill_protocol::job::results;
use waybill_protocol::names::{dlq_topic, retry_topic_of_group};
use waybill_store::{Admit, QueueKey};

use super::Manager;
use crate::core::state::queues::queues;
use crate::error::BrokerError;

/// Returns the topics of a job queue, in the order in which a job passes them.
fn topics_of(queue: &str) -> [String; 4] {
    [queue.to_owned(), retry_topic_of_group(queue), dlq_topic(queue), results::topic(queue)]
}

impl Manager {
    /// Returns whether this broker would take the jobs of a transfer.
    pub(crate) fn has_room(&self) -> bool {
        self.state.store.admit(Admit::Append).is_ok() && !self.append.lacks_space()
    }

    /// Returns whether this broker has a topic or the group of a job queue.
    pub(crate) fn has_part_of(&self, queue: &str) -> bool {
        let catalog = &self.state.catalog;
        catalog.topic(queue).is_some() || catalog.group(queue).is_some()
    }

    /// Returns whether a transfer has left no job, failed job, result or id of a queue here.
    async fn is_handed_over(&self, queue: &str) -> Result<bool, BrokerError> {
        // A send that has not seen the new placement submits its jobs under one of these locks.
        if let Some(topic) = self.state.catalog.topic(queue) {
            for counter in self.counters_of(&topic) {
                drop(counter.lock());
            }
        }
        let halves = self.append.open_halves();
        let letters = dlq_topic(queue);
        for name in topics_of(queue) {
            // A job that has just ended in one topic has its dead letter or result in a later one.
            self.state.store.barrier().await?;
            let Some(topic) = self.state.catalog.topic(&name) else { continue };
            if halves.iter().any(|half| half.queue.topic == topic.id)
                || self.append.delayed(&topic) > 0
            {
                return Ok(false);
            }
            let is_read = !self.state.topic_queues(topic.id).group_topics().is_empty();
            let is_stored = (0..queues(&topic)).any(|number| {
                let key = QueueKey { topic: topic.id, queue: number };
                let (first, end) = self.state.store.bounds(key);
                first < end
            });
            let has_rest = if is_read && !self.state.is_result_topic(&topic) {
                let counts = self.inspect.group_counts();
                counts
                    .iter()
                    .any(|(of, _, counts)| *of == name && counts.lag + counts.in_flight > 0)
            } else if name == letters {
                self.inspect.dead_letters(queue) > 0
            } else {
                is_stored
            };
            if has_rest {
                return Ok(false);
            }
        }
        // Retention stores an id before it drops the result, so this has to come last.
        Ok(!self.has_unsent_ids(queue)?)
    }

    /// Deletes this broker's part of a queue, if that is empty and the placement still has this
    /// version, in which another broker is the home. Returns whether it has.
    ///
    /// # Errors
    /// The store rejects writes.
    pub(crate) async fn remove_part_of(
        &self,
        queue: &str,
        version: u64,
    ) -> Result<bool, BrokerError> {
        // A shipment that has not seen the new placement may still bring jobs.
        drop(self.pause_arrivals().await?);
        // A redrive takes a job back to a topic that the first look has passed.
        for _look in 0..2 {
            if !self.is_handed_over(queue).await? {
                return Ok(false);
            }
        }
        let Some(_removal) = self.state.catalog.homes.begin_removal(queue, version) else {
            return Ok(false);
        };
        for topic in topics_of(queue) {
            self.delete_topic(&topic).await?;
        }
        self.delete_group(queue).await?;
        Ok(true)
    }
}

//! The groups that read each topic.
//!
//! A broker knows only the groups that have asked it for messages. Before it drains, it must learn
//! of those that have so far read at other brokers alone.

use std::collections::BTreeSet;

use waybill_protocol::remoting::Readers;

use crate::core::manage::Manager;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use waybill_store::{Admit, QueueKey};

impl Manager {
    /// Durably gives `others` a position at the oldest message. Returns all readers.
    ///
    /// A topic without a reader here stays as it is, because it is transferred for all groups.
    ///
    /// # Errors
    /// The store rejects writes.
    pub(crate) async fn share_readers(&self, others: &Readers) -> Result<Readers, BrokerError> {
        let mut all = Readers::new();
        for topic in self.state.catalog.topics() {
            let name = &topic.config.topic_name;
            let known = self.state.topic_queues(topic.id).group_topics();
            let mut groups: BTreeSet<_> = known.iter().map(|it| it.group_name.clone()).collect();
            if groups.is_empty() {
                continue;
            }
            for name in others.get(name).into_iter().flatten() {
                if groups.contains(name) {
                    continue;
                }
                self.state.store.admit(Admit::State)?;
                let group = match self.state.group_for_pop(name).await {
                    Err(BrokerError::GroupNotFound(_)) => continue,
                    group => group?,
                };
                for queue in 0..queues(&topic) {
                    self.start_reading(&group, &topic, QueueKey { topic: topic.id, queue })?;
                }
                groups.insert(name.clone());
            }
            all.insert(name.clone(), groups);
        }
        self.state.store.barrier().await?;
        Ok(all)
    }
}

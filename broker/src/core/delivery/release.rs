//! Releases the leases of lost and silent clients.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::join_all;

use super::ledger::Lease;
use crate::clients::liveness::ExpiredClients;
use crate::core::Core;
use crate::error::BrokerError;
use crate::store::Admit;

impl Core {
    /// Returns the ids of clients that have leases, or had some at startup.
    pub(crate) fn holders(&self) -> Vec<Arc<str>> {
        self.holders.names()
    }

    /// Releases these clients' leases in all groups and returns the number released.
    ///
    /// Silent clients keep leases whose duration they chose themselves. A lease keeps its pop time,
    /// so a client that is still alive can acknowledge until the redelivery. Each group and topic
    /// takes one log record, unless it has too many leases for one batch.
    ///
    /// # Errors
    /// The store rejects writes. The broker then reopens it and retries.
    pub(crate) async fn release_clients(&self, gone: &ExpiredClients) -> Result<u64, BrokerError> {
        let (lost, silent) = (self.holders.numbers(&gone.lost), self.holders.numbers(&gone.silent));
        if lost.is_empty() && silent.is_empty() {
            return Ok(0);
        }
        let group_topics: Vec<_> = self.ledgers.read().values().cloned().collect();
        self.store.admit(Admit::State)?;
        let is_over = |lease: &Lease| {
            lost.contains(&lease.holder) || (silent.contains(&lease.holder) && !lease.named)
        };
        // The fewer messages a client had leased, the more likely each one is to have crashed it.
        let mut leased: HashMap<u32, u32> = HashMap::new();
        for group_topic in &group_topics {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            for lease in ledger.leased(self.now()).filter(|lease| is_over(lease)) {
                *leased.entry(lease.holder).or_default() += 1;
            }
        }
        let mut released = 0;
        let mut commits = Vec::new();
        for group_topic in group_topics {
            let mut changes = Vec::new();
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let died_with = |lease: &Lease| {
                is_over(lease).then(|| leased.get(&lease.holder).copied().unwrap_or(1))
            };
            released += ledger.release_of_lost_holders(self.now(), died_with, 0, &mut changes);
            commits.extend(self.submit_if_any(&group_topic, &changes));
            drop(ledger);
            if !changes.is_empty() {
                self.suspects.add(group_topic.group);
                group_topic.waiters.wake_each_queue();
            }
        }
        join_all(commits).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(released as u64)
    }
}

//! The groups whose workers are the pods of a Deployment, as the operator has reported them.
//!
//! Like the lists of draining workers, they are only in memory, no other lock is taken under this
//! one, and times are steady times.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::RwLock;
use waybill_protocol::internal::pools::{Pool, PoolMembers, ReplicaTarget};
use waybill_protocol::remoting::DrainList;
use waybill_store::KeyHash;

use super::State;
use super::queues::queues;
use crate::core::workers::host_of;
use crate::error::BrokerError;

/// The silence after which the operator counts as away. It reports every 5 s.
const UNATTENDED_MS: i64 = 15_000;
/// The silence after which it counts as uninstalled.
const LAPSE_MS: i64 = 3_600_000;

struct KnownPool {
    reported_ms: i64,
    /// Whether the operator or KEDA scales it.
    is_scaled: bool,
    /// [`Pool::aliases`], with hashes for names.
    aliases: BTreeMap<u64, u64>,
    target: Option<ReplicaTarget>,
}

/// The pools by group id.
#[derive(Default)]
pub(in crate::core) struct Pools(RwLock<HashMap<u32, KnownPool>>);

impl Pools {
    /// Returns whether a group's new jobs go to its busiest workers, so that other pods can leave.
    pub(in crate::core) fn is_scaled(&self, group: u32) -> bool {
        self.0.read().get(&group).is_some_and(|pool| pool.is_scaled)
    }

    pub(super) fn expire(&self, now_ms: i64) {
        self.0.write().retain(|_, pool| now_ms - pool.reported_ms < LAPSE_MS);
    }
}

impl State {
    /// Replaces or removes the pool of a group, if this broker has the group.
    pub(crate) fn set_pool(&self, group: &str, pool: Option<&Pool>) -> Result<(), BrokerError> {
        let Some(group) = self.catalog.group(group) else { return Ok(()) };
        let Some(pool) = pool else {
            self.pools.0.write().remove(&group.id);
            return Ok(());
        };
        if pool.is_pending {
            return Ok(());
        }
        if pool.aliases.len() > DrainList::NAMES_MAX {
            let reason = format!("a pool has at most {} aliases", DrainList::NAMES_MAX);
            return Err(BrokerError::InvalidParameter(reason));
        }
        let subscriptions = self.subscribed_by(group.id);
        if pool.is_scaled {
            subscriptions.note_scaler(self.now());
        }
        let known = KnownPool {
            reported_ms: self.steady_ms(),
            is_scaled: subscriptions.is_scaled(self.now()),
            aliases: pool.aliases.iter().map(|(client, pod)| (hash(client), hash(pod))).collect(),
            target: pool.target.clone(),
        };
        self.pools.0.write().insert(group.id, known);
        Ok(())
    }

    /// Returns [`Pools::is_scaled`] for a group's name.
    pub(crate) fn fills_busy_workers(&self, group: &str) -> bool {
        self.catalog.group(group).is_some_and(|group| self.pools.is_scaled(group.id))
    }

    /// Returns the pods of these clients, if their group has a pool.
    pub(in crate::core) fn pool_members(
        &self,
        group: u32,
        clients: &[Arc<str>],
    ) -> Option<PoolMembers> {
        let now_ms = self.steady_ms();
        let pools = self.pools.0.read();
        let pool = pools.get(&group)?;
        let with_pod = |client: &Arc<str>| {
            let key = hash(client);
            (key, pool.aliases.get(&key).copied().unwrap_or_else(|| hash(host_of(client))))
        };
        let is_unattended = now_ms - pool.reported_ms >= UNATTENDED_MS;
        let pods = clients.iter().map(with_pod).collect();
        Some(PoolMembers { is_unattended, pods, target: pool.target.clone() })
    }

    /// Returns the sum of a group's read positions. It reveals the jobs between two samples.
    pub(crate) fn group_progress(&self, group: &str) -> u64 {
        let Some(group) = self.catalog.group(group) else { return 0 };
        let mut sum = 0;
        for group_topic in self.group_topics_of(group.id) {
            let Some(topic) = self.catalog.topic_by_id(group_topic.topic) else { continue };
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let positions = (0..queues(&topic)).filter_map(|queue| ledger.next(queue));
            sum = positions.fold(sum, u64::wrapping_add);
        }
        sum
    }
}

fn hash(name: &str) -> u64 {
    KeyHash::of(name).0
}

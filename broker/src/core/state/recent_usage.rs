//! Decides whether a limit lets a lease go back after an outage. Pure.
//!
//! Such a lease returns without a pop, and so without a turn in which the brokers could compare
//! their counts. It is sure to fit if every job that has begun since its end has left room for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use waybill_protocol::remoting::turns::BrokerLeases;
use waybill_schedule::Usage;

use crate::rows::note::JobKey;

const KEYS_MAX: usize = 4_096;
const TURNS_MAX: usize = 64;

/// A lease that an outage has ended, and whose holder may return.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct EndedLease {
    pub(in crate::core) job: JobKey,
    /// Its fairness key, if it has one.
    pub(in crate::core) key: Option<u64>,
    /// It has counted towards the limits at least until then.
    pub(in crate::core) ended_ms: i64,
}

/// The latest deliveries of a group, on all brokers.
#[derive(Debug, Default)]
pub(in crate::core) struct RecentUsage {
    /// The time of the latest, if there was one since this broker's start.
    delivered_ms: Option<i64>,
    /// The time of the latest whose keys are unknown, and those of the later ones by key.
    any_key_ms: Option<i64>,
    key_ms: BTreeMap<u64, i64>,
    /// The ended leases that the latest has counted, and whose key has kept their place.
    reserved: BTreeSet<JobKey>,
    /// The ended leases that recent turns have counted, by the id of their claim.
    turns: VecDeque<(u64, Arc<[EndedLease]>)>,
    /// The number of other brokers at the latest delivery.
    peers: u32,
    /// Their leases at the latest turn.
    peer_usage: Usage,
}

impl RecentUsage {
    /// Records deliveries to some of these `keys`, which have left room for the `counted` leases.
    pub(in crate::core) fn record_delivery(
        &mut self,
        now_ms: i64,
        keys: Option<&[u64]>,
        counted: &[EndedLease],
    ) {
        let kept = counted.iter().filter(|it| {
            self.reserved.contains(&it.job)
                || it.key.and_then(|key| self.key_delivered_ms(key)) <= Some(it.ended_ms)
        });
        self.reserved = kept.map(|it| it.job).collect();
        self.delivered_ms = Some(now_ms);
        match keys.filter(|_| self.any_key_ms.is_some() && self.key_ms.len() < KEYS_MAX) {
            Some(keys) => self.key_ms.extend(keys.iter().map(|key| (*key, now_ms))),
            None => (self.any_key_ms, self.key_ms) = (Some(now_ms), BTreeMap::new()),
        }
    }

    pub(in crate::core) fn begin_turn(&mut self, claim: u64, counted: &[EndedLease]) {
        if !counted.is_empty() {
            self.turns.push_front((claim, counted.into()));
            self.turns.truncate(TURNS_MAX);
        }
    }

    /// Records the counts of the other brokers after a turn, and its claim if it has delivered.
    pub(in crate::core) fn end_turn(
        &mut self,
        now_ms: i64,
        peers: &[&BrokerLeases],
        delivering: Option<u64>,
    ) {
        let mut usage = Usage::default();
        for peer in peers {
            usage.leases = usage.leases.saturating_add(peer.leases);
            usage.add_key_leases(peer.key_leases.iter().copied());
        }
        self.peer_usage = usage;
        let Some(claim) = delivering else { return };
        self.peers = u32::try_from(peers.len()).unwrap_or(u32::MAX);
        let keys: Vec<_> = self.peer_usage.keys.keys().copied().collect();
        let counted = self.turns.iter().find(|(id, _)| *id == claim);
        let counted = counted.map(|(_, leases)| Arc::clone(leases)).unwrap_or_default();
        let keys = (self.keyless_peer_leases() == 0).then_some(&keys[..]);
        self.record_delivery(now_ms, keys, &counted);
    }

    /// Adds a lease to this broker's `own` usage. Returns `false` if it may not go back.
    pub(in crate::core) fn readmit(&self, lease: &EndedLease, own: &mut Usage) -> bool {
        let allowance = |max: u32, delivered_ms: Option<i64>, on_peers| {
            if delivered_ms.is_some_and(|ms| ms <= lease.ended_ms) {
                u32::MAX
            } else if self.reserved.contains(&lease.job) {
                max
            } else {
                // The other brokers may give leases back at the same moment.
                max.saturating_sub(on_peers) / self.peers.saturating_add(1)
            }
        };
        let fits_group =
            |max| own.leases < allowance(max, self.delivered_ms, self.peer_usage.leases);
        let fits_key = |(max, key)| {
            let on_peers =
                self.peer_usage.key(key).leases.saturating_add(self.keyless_peer_leases());
            own.key(key).leases < allowance(max, self.key_delivered_ms(key), on_peers)
        };
        let fits = own.limits.group.is_none_or(fits_group)
            && own.limits.key.zip(lease.key).is_none_or(fits_key);
        if fits {
            own.leases += 1;
            own.add_key_leases(lease.key.map(|key| (key, 1)));
        }
        fits
    }

    fn key_delivered_ms(&self, key: u64) -> Option<i64> {
        self.key_ms.get(&key).copied().or(self.any_key_ms)
    }

    /// A sidecar passes on only the busiest keys, and an old one none.
    fn keyless_peer_leases(&self) -> u32 {
        let by_key = self.peer_usage.keys.values().map(|it| it.leases);
        by_key.fold(self.peer_usage.leases, u32::saturating_sub)
    }
}

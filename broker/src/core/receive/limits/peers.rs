//! What one broker knows of a group on the others, to stand in for them. Pure; times are in
//! milliseconds.
//!
//! Every broker sees each turn begin and end. Two turns therefore see each other as long as one
//! broker answers both, even if their sidecars disagree on who gives turns.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::internal::turns::{
    CountedDeliveries, DeliveryMark, EndedLeases, FinishedJobs,
};
use waybill_protocol::remoting::TurnClaim;
use waybill_protocol::remoting::turns::BrokerLeases;

use super::REPORTED_KEYS_MAX;
use super::turnstile::TURN_MS;
use crate::rows::limits::PeerRow;

/// The time for which the leases of a broker count, from the first turn that misses it.
const SILENT_MS: i64 = 60_000;
const BROKERS_MAX: usize = 256;
const CLAIMS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(in crate::core::receive) struct Peers {
    brokers: BTreeMap<String, Peer>,
    /// The open turns and their deadlines, by id.
    claims: BTreeMap<u64, (TurnClaim, i64)>,
}

#[derive(Debug)]
struct Peer {
    row: PeerRow,
    silent_since_ms: Option<i64>,
    /// The deliveries in the row's count, as far as they are known.
    counted: CountedDeliveries,
    /// Those of them that have ended since, as their workers say.
    finished: BTreeSet<DeliveryMark>,
}

impl Peer {
    fn running_leases(&self) -> u32 {
        self.row.leases.saturating_sub(u32::try_from(self.finished.len()).unwrap_or(u32::MAX))
    }

    /// Returns the row without the finished jobs.
    fn running(&self) -> PeerRow {
        let mut row = self.row.clone();
        if !self.finished.is_empty() {
            row.leases = self.running_leases();
            // An outcome does not name its key, but no key has more leases than are left.
            for (_, leases) in &mut row.key_leases {
                *leases = row.leases.min(*leases);
            }
        }
        row
    }
}

impl Peers {
    pub(super) fn restore(&mut self, broker: String, row: PeerRow) {
        self.insert(broker, row, CountedDeliveries::default());
    }

    fn insert(&mut self, broker: String, row: PeerRow, counted: CountedDeliveries) {
        let peer = Peer { row, silent_since_ms: None, counted, finished: BTreeSet::new() };
        self.brokers.insert(broker, peer);
    }

    pub(super) fn note_finished(&mut self, finished: &FinishedJobs) {
        let Some(peer) = self.brokers.get_mut(&finished.broker) else { return };
        // Any other had ended before the count, as when only the answer to its outcome was lost.
        peer.finished.extend(finished.jobs.iter().filter(|job| peer.counted.contains(**job)));
    }

    /// Returns the row of a broker that has leases.
    pub(super) fn row(&self, broker: &str) -> Option<&PeerRow> {
        self.brokers
            .get(broker)
            .map(|peer| &peer.row)
            .filter(|row| row.leases > 0 || !row.ended.is_empty())
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (&str, &PeerRow)> + Clone {
        self.brokers.iter().map(|(name, peer)| (name.as_str(), &peer.row))
    }

    /// Counts the brokers that have leases.
    pub(super) fn with_leases(&self) -> usize {
        self.brokers.keys().filter_map(|broker| self.row(broker)).count()
    }

    /// Keeps the newer count. Returns whether the leases have changed.
    pub(super) fn learn(
        &mut self,
        now_ms: i64,
        count: &BrokerLeases,
        mut ended: EndedLeases,
    ) -> bool {
        let counted = std::mem::take(&mut ended.counted);
        let counted_ms = now_ms - count.age_ms.clamp(0, SILENT_MS);
        let peer = self.brokers.get(&count.broker);
        // The same count again must neither bring finished jobs back nor let them count twice.
        if peer.is_some_and(|peer| !peer.finished.is_empty() && peer.row.version == count.version)
            && count.version != 0
        {
            return false;
        }
        let old = peer.map(|peer| &peer.row);
        let is_newer = match old {
            None => self.brokers.len() < BROKERS_MAX && count.broker.len() <= 255,
            Some(old) if count.version == 0 => counted_ms >= old.counted_ms,
            // Turns end in any order. But a broker with a new store may count from anywhere.
            Some(old) => count.version >= old.version || counted_ms - TURN_MS > old.counted_ms,
        };
        if !is_newer {
            return false;
        }
        let key_leases: Vec<_> = count.key_leases.iter().take(REPORTED_KEYS_MAX).copied().collect();
        let row =
            PeerRow { version: count.version, counted_ms, leases: count.leases, key_leases, ended };
        let has_changed = !row.has_counts_of(old.unwrap_or(&PeerRow::default()));
        self.insert(count.broker.clone(), row, counted);
        has_changed
    }

    /// Returns the leases of the brokers that a turn cannot ask.
    pub(super) fn silent(&mut self, now_ms: i64, asked: &[String]) -> Vec<BrokerLeases> {
        let mut counts = Vec::new();
        for (broker, peer) in self.brokers.iter_mut().filter(|(name, _)| !asked.contains(name)) {
            if now_ms - *peer.silent_since_ms.get_or_insert(now_ms) >= SILENT_MS {
                peer.row = PeerRow { version: peer.row.version, ..PeerRow::default() };
            }
            let row = peer.running();
            let count = count_of(now_ms, broker, &row);
            counts.push(BrokerLeases { key_leases: row.key_leases, ..count });
        }
        counts
    }

    /// Returns the rows that turns count for silent brokers now.
    pub(super) fn silent_rows(&self, now_ms: i64) -> Vec<PeerRow> {
        let counts = |peer: &&Peer| peer.silent_since_ms.is_some_and(|ms| now_ms - ms < SILENT_MS);
        self.brokers.values().filter(counts).map(Peer::running).collect()
    }

    /// Returns the recent counts, for sidecars and brokers that know nothing of [`Self::silent`].
    pub(super) fn recent(&self, now_ms: i64) -> Vec<BrokerLeases> {
        let counts = self.brokers.iter().map(|(broker, peer)| BrokerLeases {
            leases: peer.running_leases(),
            ..count_of(now_ms, broker, &peer.row)
        });
        counts.filter(|count| count.age_ms < SILENT_MS).collect()
    }

    /// Records a turn, and returns the messages of the open turns that its grant does not know.
    pub(super) fn open(&mut self, now_ms: i64, claim: TurnClaim) -> u32 {
        self.claims.retain(|_, (_, deadline_ms)| *deadline_ms > now_ms);
        if self.claims.len() >= CLAIMS_MAX {
            return u32::MAX;
        }
        self.claims.insert(claim.id, (claim, now_ms + TURN_MS));
        let unknown = self.claims.values().filter(|(other, _)| other.giver != claim.giver);
        unknown.fold(0, |sum: u32, (other, _)| sum.saturating_add(other.messages))
    }

    pub(super) fn close(&mut self, claim: u64) {
        self.claims.remove(&claim);
    }
}

fn count_of(now_ms: i64, broker: &str, row: &PeerRow) -> BrokerLeases {
    BrokerLeases {
        broker: broker.to_owned(),
        leases: row.leases,
        age_ms: now_ms.saturating_sub(row.counted_ms),
        version: row.version,
        ..BrokerLeases::default()
    }
}

//! The latest ended deliveries, in memory, for the history of a message.
//!
//! Acks and failures have separate rings, so that healthy traffic cannot push out a failure. There
//! is no index: an ack pays for one entry, and the rare reader scans.

use std::collections::{BTreeSet, HashSet, VecDeque};

use parking_lot::Mutex;

use crate::core::ledger::{ChangedBy, Lease};
use waybill_store::QueueKey;

/// Entries per ring: 1.5 MiB.
const ENTRIES_MAX: usize = 32_768;
/// So many fit into a field of a response.
const REVOKED_MAX: usize = 128;

/// The cause of a delivery's end.
#[derive(Clone, Copy)]
pub(in crate::core) enum EndCause {
    Acked,
    /// The consumer dead-lettered the message.
    Forwarded,
    /// The consumer repeated its receive.
    Repeated,
    /// The deadline passed, as this party had last set it.
    Deadline(ChangedBy),
}

#[derive(Clone, Copy)]
pub(in crate::core) struct EndedDelivery {
    pub(in crate::core) group: u32,
    queue: QueueKey,
    offset: u64,
    pub(in crate::core) holder: u32,
    pub(in crate::core) attempt: u32,
    pub(in crate::core) pop_time_ms: i64,
    pub(in crate::core) end_ms: i64,
    pub(in crate::core) outcome: EndCause,
}

pub(in crate::core) struct Ring {
    entries: VecDeque<EndedDelivery>,
    /// No delivery that ended after this lease time has been forgotten.
    pub(in crate::core) since_ms: i64,
}

impl Ring {
    /// Records the end of a group's lease on the message at (queue, offset).
    #[inline]
    pub(in crate::core) fn record(
        &mut self,
        group: u32,
        (queue, offset): (QueueKey, u64),
        lease: &Lease,
        end_ms: i64,
        outcome: EndCause,
    ) {
        if self.entries.is_empty() {
            self.entries.reserve_exact(ENTRIES_MAX);
        } else if self.entries.len() == ENTRIES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.since_ms = self.since_ms.max(oldest.end_ms);
        }
        let (holder, attempt, pop_time_ms) = (lease.holder, lease.attempts, lease.pop_time_ms);
        self.entries.push_back(EndedDelivery {
            group,
            queue,
            offset,
            holder,
            attempt,
            pop_time_ms,
            end_ms,
            outcome,
        });
    }
}

/// All rings. No other lock is taken under theirs.
pub(in crate::core) struct Journal {
    pub(in crate::core) acks: Mutex<Ring>,
    pub(in crate::core) failures: Mutex<Ring>,
    /// The renewed leases that a cancellation or a timeout has ended, for counts of slots.
    pub(in crate::core) revoked: Mutex<Ring>,
}

impl Journal {
    pub(in crate::core) fn new(now_ms: i64) -> Self {
        let ring = || Mutex::new(Ring { entries: VecDeque::new(), since_ms: now_ms });
        Self { acks: ring(), failures: ring(), revoked: ring() }
    }

    /// Returns queue, offset and pop time of the latest revoked jobs of a group and a holder.
    pub(in crate::core) fn revoked_since(
        &self,
        since_ms: i64,
        of: (u32, u32),
    ) -> Vec<(QueueKey, u64, i64)> {
        let ring = self.revoked.lock();
        let recent = ring.entries.iter().rev().take_while(|it| it.end_ms > since_ms);
        let own = recent.filter(|it| (it.group, it.holder) == of).take(REVOKED_MAX);
        own.map(|it| (it.queue, it.offset, it.pop_time_ms)).collect()
    }

    /// Returns the holders of the latest revoked jobs of a group.
    pub(in crate::core) fn revoked_holders(&self, since_ms: i64, group: u32) -> BTreeSet<u32> {
        let ring = self.revoked.lock();
        let recent = ring.entries.iter().rev().take_while(|it| it.end_ms > since_ms);
        recent.filter(|it| it.group == group).map(|it| it.holder).collect()
    }

    /// Returns the holders of all remembered deliveries.
    pub(super) fn holders(&self) -> HashSet<u32> {
        let of =
            |ring: &Mutex<Ring>| Vec::from_iter(ring.lock().entries.iter().map(|it| it.holder));
        [&self.acks, &self.failures, &self.revoked].into_iter().flat_map(of).collect()
    }

    /// Returns the deliveries of one message to all groups, oldest first.
    pub(in crate::core) fn of_message(&self, queue: QueueKey, offset: u64) -> Vec<EndedDelivery> {
        let mut found: Vec<EndedDelivery> = Vec::new();
        for ring in [&self.failures, &self.acks] {
            let ring = ring.lock();
            found.extend(
                ring.entries.iter().filter(|one| one.offset == offset && one.queue == queue),
            );
        }
        found.sort_by_key(|delivery| delivery.pop_time_ms);
        found
    }
}

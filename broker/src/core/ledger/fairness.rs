//! Keeps a ledger's fair shares up to date, and reports them.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::remoting::KeyLoad;
use waybill_schedule::Head;

use super::Ledger;
use super::admission::Allowance;
use super::reader::{Arrival, MessageReader};
use super::shares::Shares;
use super::sources::oldest::of_retry;
use super::types::{Fairness, LaneId, NO_GROUP};

/// The keys that a ledger offers for the comparison with other brokers.
const OFFERED_KEYS_MAX: usize = 64;

/// Beyond this many keys, only those with rows or long lanes are sure to be compared.
const COMPARED_KEYS_MAX: usize = 1_024;

/// The load of a key, with queue and offset of one of its messages.
type BusyKey = (KeyLoad, (u32, u64));

impl Ledger {
    /// Sets the group's fair shares. Call it before each pop; ordered consumption has none.
    #[inline]
    pub fn set_fairness(&mut self, settings: Option<&Fairness>) {
        let settings = settings.filter(|_| !self.ordered);
        if self.shares.as_ref().map(|shares| &shares.settings) != settings {
            self.queues.values_mut().for_each(|queue| queue.changed = None);
            self.shares = settings.map(|settings| Box::new(Shares::new(settings.clone())));
        }
    }

    /// Applies the changes of all queues to the shares. Returns whether due retries remain unseen.
    pub(in crate::core) fn follow_shares(&mut self, reader: &mut dyn MessageReader) -> bool {
        let Some(shares) = &mut self.shares else { return false };
        let mut has_more = false;
        for (id, queue) in &mut self.queues {
            shares.follow(*id, queue, Some(&mut *reader));
            if queue.has_due_retries() {
                has_more |= Shares::note_due_retries(queue);
                shares.follow(*id, queue, Some(&mut *reader));
            }
        }
        has_more
    }

    /// Takes one step towards an exact [`Ledger::busiest_keys`]. Returns whether more are needed.
    pub(in crate::core) fn learn_keys(&mut self, reader: &mut dyn MessageReader) -> bool {
        let mut has_more = self.follow_shares(reader);
        let Some(shares) = &mut self.shares else { return false };
        for (id, queue) in &mut self.queues {
            has_more |= shares.learn_resting(*id, queue, reader);
        }
        has_more
    }

    /// Adds the leases of each fairness key to `sums`.
    pub fn add_key_leases(&mut self, now_ms: i64, sums: &mut BTreeMap<u64, u32>) {
        let now = self.tick(now_ms);
        let Some(shares) = &mut self.shares else { return };
        for (id, queue) in &mut self.queues {
            queue.advance(now);
            shares.follow(*id, queue, None);
        }
        for (key, leases) in &shares.leasing {
            let sum = sums.entry(*key).or_default();
            *sum = sum.saturating_add(*leases);
        }
    }

    /// Returns the fairness key of a message, which need not have a row.
    pub(in crate::core) fn key_of(
        &self,
        queue: u32,
        offset: u64,
        reader: &mut dyn MessageReader,
    ) -> Option<u64> {
        let shares = self.shares.as_ref()?;
        shares
            .key_of(queue, offset)
            .or_else(|| reader.key(queue, offset, shares.settings.property.as_str()))
    }

    /// Returns whether the key of every row is known, which it is not after a restart.
    pub(in crate::core) fn knows_keys(&self) -> bool {
        let is_followed =
            |queue: &super::Queue| queue.changed.as_ref().is_some_and(|it| it.rows.is_empty());
        self.shares.is_some() && self.queues.values().all(is_followed)
    }

    /// Returns the keys that are next at a level and within their limits, as of the latest pick.
    pub(in crate::core) fn waiting_keys(
        &mut self,
        level: u32,
        allowance: &Allowance,
        reader: &mut dyn MessageReader,
    ) -> Vec<Head> {
        let Some(shares) = &mut self.shares else { return Vec::new() };
        let permitted = shares.ready(level).filter(|(_, key)| {
            allowance.permits_key(allowance.leases_of_key(*key, 0)).is_ok()
                && allowance.permits_key_delivery(*key, 0).is_ok()
        });
        let keys = permitted.take(OFFERED_KEYS_MAX).filter_map(|(_, key)| {
            let share = shares.get(key)?;
            Some(Head { key, weight: share.weight, is_new: share.is_new, age: None })
        });
        let mut keys: Vec<_> = keys.collect();
        let date_ms = reader.date_ms();
        for Head { key, age, .. } in &mut keys {
            *age = if let Some(row) = shares.next_row(*key, level, None) {
                Some(of_retry(row.deadline_ms, row.offset, date_ms.saturating_sub(self.clock_ms)))
            } else {
                let lanes = shares.lanes_at(*key, level).into_iter();
                let arrivals = lanes.map(|id| shares.lane_arrival(&self.queues, id, *key, reader));
                arrivals.map(|arrival| arrival.as_of(date_ms)).min().map(Arrival::age)
            };
        }
        keys
    }

    /// Returns the number of fairness keys, and the `max` busiest, each with one of its messages.
    ///
    /// Scans the unreleased rows, and a bounded number of keys and lanes.
    #[must_use]
    pub fn busiest_keys(&self, max: usize) -> (usize, Vec<BusyKey>) {
        let Some(shares) = &self.shares else { return (0, Vec::new()) };
        let mut keys = BTreeMap::<u64, BusyKey>::new();
        let mut count = |key: u64, at: (u32, u64), counts: [u64; 3]| {
            let (load, example) = keys.entry(key).or_insert_with(|| (KeyLoad::default(), at));
            load.weight = shares.get(key).map_or(1, |share| share.weight);
            // A view explains the key by this message, so one that waits for a consumer is best.
            let is_better = counts[1] > 0 || (counts[2] > 0 && load.waiting == 0);
            if is_better {
                *example = at;
            }
            load.leases += counts[0];
            load.waiting += counts[1];
            load.waiting_retry += counts[2];
        };
        let mut compared = BTreeSet::new();
        for (id, queue) in &self.queues {
            for (_, offset, _) in queue.due_after(queue.clock_ms()) {
                let Some(key) = shares.key_of(*id, offset) else { continue };
                compared.insert(key);
                count(key, (*id, offset), [1, 0, 0]);
            }
            for (key, idle) in shares.idle_keys(*id) {
                let Some(row) = shares.idle_row(key) else { continue };
                compared.insert(key);
                count(key, row, [0, idle.due, idle.resting]);
            }
        }
        let total = shares.key_count();
        let per_queue = if total <= COMPARED_KEYS_MAX {
            total
        } else {
            COMPARED_KEYS_MAX.div_ceil(self.queues.len().max(1))
        };
        for queue in self.queues.values() {
            let any = queue.lanes.iter().map(|(id, _)| id).take(per_queue);
            compared.extend(queue.lanes.longest().take(per_queue).chain(any).map(|id| id.key));
        }
        for key in compared {
            let lane_id = LaneId { order_group: NO_GROUP, key };
            for id in shares.queues_of(key) {
                if let Some(queue) = self.queues.get(id)
                    && let Some(lane) = queue.lanes.get(lane_id)
                {
                    count(key, (*id, lane.last), [0, queue.lanes.jobs_in(lane_id), 0]);
                }
            }
        }
        let mut keys: Vec<_> = keys.into_values().collect();
        keys.sort_by_key(|(load, _)| {
            std::cmp::Reverse(load.leases + load.waiting + load.waiting_retry)
        });
        keys.truncate(max);
        (total, keys)
    }
}

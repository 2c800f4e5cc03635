//! Decides whether a limit lets a lease go back after an outage. Pure.
//!
//! Such a lease returns without a turn, perhaps on all brokers at once. They all have the counts of
//! the latest turn, and divide what the limit has left by one rule.

use std::collections::BTreeMap;

use waybill_protocol::internal::turns::LeaseCount;
use waybill_schedule::Usage;

use crate::rows::limits::PeerRow;

/// A group's leases, as the latest turn has counted them.
#[derive(Debug, Default)]
pub(in crate::core) struct TurnCounts {
    /// Each broker, this one too. Empty if the group's pops take no turns.
    pub(in crate::core) brokers: BTreeMap<String, PeerRow>,
    /// The last time at which a broker is known to have taken more of a limit than it had.
    grown_ms: i64,
}

/// A lease that an outage has ended.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct ReturningLease {
    pub(in crate::core) key: Option<u64>,
    /// The start of the outage, if this broker has delivered nothing to the group since then.
    pub(in crate::core) quiet_since_ms: Option<i64>,
}

impl TurnCounts {
    /// Takes over the counts that have changed.
    pub(in crate::core) fn update<'a>(
        &mut self,
        rows: impl Iterator<Item = (&'a str, &'a PeerRow)>,
    ) {
        for (broker, row) in rows {
            let old = self.brokers.get(broker);
            if old.is_some_and(|old| old.has_counts_of(row)) {
                continue;
            }
            let before = old.map(totals_of).unwrap_or_default();
            if totals_of(row).iter().any(|(key, total)| total > before.get(key).unwrap_or(&0)) {
                self.grown_ms = self.grown_ms.max(row.counted_ms);
            }
            self.brokers.insert(broker.to_owned(), row.clone());
        }
    }

    /// Adds a lease to the `own` usage of a broker. Returns `false` if it may not go back.
    pub(in crate::core) fn readmit(
        &mut self,
        now_ms: i64,
        broker: &str,
        ReturningLease { key, quiet_since_ms }: ReturningLease,
        own: &mut Usage,
    ) -> bool {
        // A lower limit stops no running job, so a place that nobody has taken needs no check.
        if quiet_since_ms.is_none_or(|since_ms| since_ms < self.grown_ms) {
            let fills_group = |max| own.leases >= self.part_of(max, broker, None);
            let fills_key =
                |(max, key)| own.key(key).leases >= self.part_of(max, broker, Some(key));
            if own.limits.group.is_some_and(fills_group)
                || own.limits.key.zip(key).is_some_and(fills_key)
            {
                return false;
            }
            self.grown_ms = now_ms;
        }
        own.leases += 1;
        own.add_key_leases(key.map(|key| (key, 1)));
        true
    }

    /// Returns a broker's part of the limit of the group, or of a key.
    ///
    /// Live leases come first, then the reserved ones, then the other ended ones, each in the order
    /// of the brokers' names. The rest is divided equally, for leases that no turn has seen.
    fn part_of(&self, max: u32, broker: &str, key: Option<u64>) -> u32 {
        let needs: Vec<_> =
            self.brokers.iter().map(|(name, row)| (name, needs_of(row, key))).collect();
        let (mut left, mut part) = (max, 0);
        for rank in 0..3 {
            for (name, need) in &needs {
                let granted = need[rank].min(left);
                left -= granted;
                if *name == broker {
                    part += granted;
                }
            }
        }
        let brokers = self.brokers.len() + usize::from(!self.brokers.contains_key(broker));
        part + left / u32::try_from(brokers).unwrap_or(u32::MAX)
    }
}

/// Adds up the live and the ended leases of the group, and of each key.
fn totals_of(row: &PeerRow) -> BTreeMap<Option<u64>, u64> {
    let others = &row.ended.others;
    let mut totals = BTreeMap::from([(None, u64::from(row.leases) + u64::from(others.leases))]);
    for (key, leases) in row.key_leases.iter().map(|it| (&it.0, &it.1)).chain(&others.keys) {
        *totals.entry(Some(*key)).or_default() += u64::from(*leases);
    }
    totals
}

fn needs_of(row: &PeerRow, key: Option<u64>) -> [u32; 3] {
    let of = |it: &LeaseCount| key.map_or(it.leases, |key| it.keys.get(&key).copied().unwrap_or(0));
    let of_key = |key| row.key_leases.iter().find(|it| it.0 == key).map_or(0, |it| it.1);
    let (counted, reserved) = (key.map_or(row.leases, of_key), of(&row.ended.reserved));
    [counted.saturating_sub(reserved), reserved, of(&row.ended.others)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_use_a_limit_as_far_as_it_is_needed_and_never_exceed_it() {
        let brokers = ["a", "b", "c"];
        for case in 0..512 * 8 {
            let (max, mut counts) = (case >> 9, TurnCounts::default());
            for (bits, name) in [case, case >> 3, case >> 6].into_iter().zip(brokers) {
                let row = counts.brokers.entry(name.into()).or_default();
                (row.ended.reserved.leases, row.ended.others.leases) = (bits & 1, bits >> 1 & 1);
                row.leases = (bits & 1) + (bits >> 2 & 1);
            }
            let parts = brokers.map(|name| counts.part_of(max, name, None));
            let needs = || counts.brokers.values().map(|row| row.leases + row.ended.others.leases);
            let used: u32 = needs().zip(parts).map(|(need, part)| need.min(part)).sum();
            assert!(parts.iter().sum::<u32>() <= max, "{counts:?}");
            assert_eq!(used, max.min(needs().sum()), "{counts:?}");
        }
    }
}

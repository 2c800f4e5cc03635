//! Decides whether a limit lets a lease go back after an outage. Pure.
//!
//! Such a lease returns without a turn, perhaps on all brokers at once. They all have the counts of
//! the latest turn, and divide what the limit has left by one rule.

use std::collections::BTreeMap;

use waybill_protocol::internal::turns::LeaseCount;
use waybill_schedule::Usage;

use crate::rows::limits::PeerRow;

/// A group's leases on each broker, this one too. Empty if its pops take no turns.
#[derive(Debug, Default)]
pub(in crate::core) struct TurnCounts(pub(in crate::core) BTreeMap<String, PeerRow>);

impl TurnCounts {
    /// Adds a lease to the `own` usage of a broker. Returns `false` if it may not go back.
    pub(in crate::core) fn readmit(&self, broker: &str, key: Option<u64>, own: &mut Usage) -> bool {
        let fits_group = |max| own.leases < self.part_of(max, broker, None);
        let fits_key = |(max, key)| own.key(key).leases < self.part_of(max, broker, Some(key));
        let fits =
            own.limits.group.is_none_or(fits_group) && own.limits.key.zip(key).is_none_or(fits_key);
        if fits {
            own.leases += 1;
            own.add_key_leases(key.map(|key| (key, 1)));
        }
        fits
    }

    /// Returns a broker's part of the limit of the group, or of a key.
    ///
    /// Live leases come first, then the reserved ones, then the other ended ones, each in the order
    /// of the brokers' names. The rest is divided equally, for leases that no turn has seen.
    fn part_of(&self, max: u32, broker: &str, key: Option<u64>) -> u32 {
        let needs: Vec<_> = self.0.iter().map(|(name, row)| (name, needs_of(row, key))).collect();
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
        let brokers = self.0.len() + usize::from(!self.0.contains_key(broker));
        part + left / u32::try_from(brokers).unwrap_or(u32::MAX)
    }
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
                let row = counts.0.entry(name.into()).or_default();
                (row.ended.reserved.leases, row.ended.others.leases) = (bits & 1, bits >> 1 & 1);
                row.leases = (bits & 1) + (bits >> 2 & 1);
            }
            let parts = brokers.map(|name| counts.part_of(max, name, None));
            let needs = || counts.0.values().map(|row| row.leases + row.ended.others.leases);
            let used: u32 = needs().zip(parts).map(|(need, part)| need.min(part)).sum();
            assert!(parts.iter().sum::<u32>() <= max, "{counts:?}");
            assert_eq!(used, max.min(needs().sum()), "{counts:?}");
        }
    }
}

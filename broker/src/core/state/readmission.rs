//! Decides whether a limit lets a lease go back after an outage. Pure.
//!
//! Such a lease returns without a turn, perhaps on all brokers at once. They all have the counts of
//! the latest turn, and divide what the limit has left by one rule.

use std::collections::BTreeMap;
use std::iter::once;

use waybill_protocol::internal::turns::LeaseCount;
use waybill_schedule::Usage;

use crate::rows::limits::PeerRow;

/// A group's leases, as the latest turn has counted them.
#[derive(Debug, Default)]
pub(in crate::core) struct TurnCounts {
    /// Each broker, this one too. Empty if the group's pops take no turns.
    pub(in crate::core) brokers: BTreeMap<String, PeerRow>,
    /// Whether a count has grown beside ended leases, so that two leases may claim one place.
    /// Otherwise all counted leases have run together, and only a lowered limit is too small.
    is_contested: bool,
    /// The last time at which a lease has gone back that may have taken the place of another.
    readmitted_ms: i64,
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
        rows: impl Iterator<Item = (&'a str, &'a PeerRow)> + Clone,
    ) {
        let has_ended = rows.clone().any(|(_, row)| !row.ended.is_empty());
        self.is_contested &= has_ended;
        for (broker, row) in rows {
            let old = match self.brokers.get_mut(broker) {
                Some(old) => old,
                None => self.brokers.entry(broker.to_owned()).or_default(),
            };
            if !old.has_counts_of(row) {
                self.is_contested = self.is_contested || (has_ended && has_grown(old, row));
                old.clone_from(row);
            }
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
        let is_untaken = (!self.is_contested || self.brokers.is_empty())
            && quiet_since_ms >= Some(self.readmitted_ms);
        let part = |max: u32, key| match is_untaken {
            false => self.part_of(max, broker, key),
            // A lower limit stops no running job.
            true if self.brokers.is_empty() => u32::MAX,
            true => self.part_of(max.max(total_of(self.brokers.values(), key)), broker, key),
        };
        let fills_group = |max| own.leases >= part(max, None);
        let fills_key = |(max, key)| own.key(key).leases >= part(max, Some(key));
        if own.limits.group.is_some_and(fills_group)
            || own.limits.key.zip(key).is_some_and(fills_key)
        {
            return false;
        }
        if !is_untaken {
            self.readmitted_ms = now_ms;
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

/// Returns whether the group or any key has more leases than before.
fn has_grown(old: &PeerRow, new: &PeerRow) -> bool {
    let keys = new.key_leases.iter().map(|it| it.0).chain(new.ended.others.keys.keys().copied());
    once(None).chain(keys.map(Some)).any(|key| total_of(once(new), key) > total_of(once(old), key))
}

/// Adds up the live and the ended leases of the group, or of a key.
fn total_of<'a>(rows: impl Iterator<Item = &'a PeerRow>, key: Option<u64>) -> u32 {
    rows.flat_map(|row| needs_of(row, key)).fold(0, u32::saturating_add)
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

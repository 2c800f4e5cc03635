//! Estimates when a client began processing a message, excluding time in the client's own buffer.
//!
//! Clients start messages in delivery order. A buffered message therefore starts when an earlier
//! one finishes, at the latest when the last of them does.

use std::collections::VecDeque;

use super::{Core, entry::DueAction};

/// The maximum number of cached group limits.
const GROUPS_MAX: usize = 10_000;

/// A unique registration time: milliseconds plus a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeliveryOrder(u64);

impl DeliveryOrder {
    const WITHIN_BITS: u32 = 20;

    /// Returns the order of a delivery at `now` that follows `self`.
    pub(super) fn next(self, now: i64) -> Self {
        let now = u64::try_from(now).unwrap_or(0) << Self::WITHIN_BITS;
        Self(now.max(self.0.saturating_add(1)))
    }

    /// Returns the time in milliseconds.
    pub(super) fn at(self) -> i64 {
        i64::try_from(self.0 >> Self::WITHIN_BITS).unwrap_or(i64::MAX)
    }
}

/// The times at which a client finished messages, as far as they affect its open ones.
///
/// Both orders and times ascend: finishing an earlier delivery replaces the records of later ones.
#[derive(Debug, Default)]
pub(super) struct CompletionLog(VecDeque<(DeliveryOrder, i64)>);

impl CompletionLog {
    /// Records a finished delivery. `older` is the nearest earlier one still open, and `tracked`
    /// the client's number of leases.
    fn note(
        &mut self,
        delivery: DeliveryOrder,
        now: i64,
        older: Option<DeliveryOrder>,
        tracked: u32,
    ) {
        // A record is redundant if no open delivery lies between it and this one.
        let is_redundant = |&(end, _): &(DeliveryOrder, i64)| {
            end >= delivery || older.is_none_or(|older| end > older)
        };
        while self.0.back().is_some_and(is_redundant) {
            self.0.pop_back();
        }
        self.0.push_back((delivery, now));
        // Surplus records come only from leases that ended without an ack or nack.
        if self.0.len() > tracked as usize + 1 {
            self.0.pop_front();
        }
    }

    /// Returns the last time at which an earlier delivery finished.
    fn before(&self, delivery: DeliveryOrder) -> Option<i64> {
        let earlier = self.0.partition_point(|&(end, _)| end < delivery);
        self.0.get(earlier.checked_sub(1)?).map(|&(_, at)| at)
    }
}

impl Core {
    /// Records that a client acked or nacked a message, whatever the result.
    pub(super) fn record_completion(&mut self, now: i64, slot: u32) {
        let Some(entry) = self.entries.get(slot) else { return };
        let (order, owner) = (entry.order, entry.owner);
        let older = self.entries.get(entry.next).map(|older| older.order);
        if let Some(owner) = self.names.owners.get_mut(owner) {
            owner.ends.note(order, now, older, owner.entries);
        }
    }

    /// Sets a group's processing time limit; 0 selects the policy's.
    pub fn set_work_limit(&mut self, group: &str, limit_ms: i64) {
        if limit_ms <= 0 {
            if !self.work_limits.is_empty() {
                self.work_limits.remove(group);
            }
        } else if let Some(known) = self.work_limits.get_mut(group) {
            *known = limit_ms;
        } else {
            if self.work_limits.len() >= GROUPS_MAX {
                // Each group's next receive or renewal restores its limit.
                self.work_limits.clear();
            }
            self.work_limits.insert(group.into(), limit_ms);
        }
    }

    /// Returns a message's processing time limit and latest possible start.
    pub(super) fn work(&self, slot: u32) -> Option<Work> {
        let entry = self.entries.get(slot)?;
        let owner = self.names.owners.get(entry.owner)?;
        let received = entry.order.at();
        let since = owner.ends.before(entry.order).map_or(received, |ended| ended.max(received));
        Some(Work { since, limit_ms: self.limit_of(&owner.group) })
    }

    fn limit_of(&self, group: &str) -> i64 {
        let own =
            if self.work_limits.is_empty() { None } else { self.work_limits.get(group).copied() };
        own.unwrap_or(self.policy.renew_max_time_ms)
    }

    /// Returns the time at which a message reaches its processing limit, if that is before
    /// `renew_at`.
    pub(super) fn work_ends_before(&self, slot: u32, renew_at: i64) -> Option<i64> {
        let entry = self.entries.get(slot).filter(|entry| entry.action == DueAction::Renew)?;
        // This fast check ignores completions, which can only postpone the limit.
        let shortest = if self.work_limits.is_empty() {
            self.policy.renew_max_time_ms
        } else {
            self.limit_of(&self.names.owners.get(entry.owner)?.group)
        };
        if entry.order.at().saturating_add(shortest) >= renew_at {
            return None;
        }
        // A limit of zero disables renewal and leaves the initial lease intact.
        self.work(slot)
            .filter(|work| work.limit_ms > 0)
            .map(Work::ends)
            .filter(|ends| *ends < renew_at)
    }
}

/// A client's processing of one message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    /// The latest time at which processing can have begun.
    pub(super) since: i64,
    pub(super) limit_ms: i64,
}

impl Work {
    /// Returns the time at which the limit is reached.
    pub(super) fn ends(self) -> i64 {
        self.since.saturating_add(self.limit_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Random numbers from a seed.
    fn rng(seed: u64) -> impl FnMut(usize) -> usize {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        move |below| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 33) as usize % below
        }
    }

    /// For every open message the compact log agrees with the full history, and its size stays
    /// bounded.
    #[test]
    fn the_last_end_of_an_earlier_delivery_is_known_of_all_that_is_held() {
        for seed in 0..200 {
            let mut rng = rng(seed);
            let (mut order, mut now, mut tracked, mut all, mut ends) =
                (DeliveryOrder::default(), 0, Vec::new(), Vec::new(), CompletionLog::default());
            for _ in 0..300 {
                now += rng(3) as i64;
                if tracked.is_empty() || rng(100) < 45 {
                    order = order.next(now);
                    tracked.push(order);
                } else {
                    let index = if rng(2) == 0 { 0 } else { rng(tracked.len()) };
                    let older = index.checked_sub(1).map(|older| tracked[older]);
                    ends.note(tracked[index], now, older, tracked.len() as u32);
                    all.push((tracked.remove(index), now));
                }
                for delivery in &tracked {
                    let wanted =
                        all.iter().filter(|(end, _)| end < delivery).map(|(_, at)| *at).max();
                    assert_eq!(ends.before(*delivery), wanted, "seed {seed}");
                }
                assert!(ends.0.len() <= tracked.len() + 1);
            }
        }
    }

    #[test]
    fn deliveries_of_one_moment_have_an_order() {
        let first = DeliveryOrder::default().next(5);
        let (second, third) = (first.next(5), first.next(5).next(6));
        assert!(first < second && second < third);
        assert_eq!([first, second, third].map(DeliveryOrder::at), [5, 5, 6]);
    }
}

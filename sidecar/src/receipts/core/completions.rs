//! The order of deliveries, and the times at which a client finished them.

use std::collections::VecDeque;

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

    /// Returns the order just before this one.
    pub(super) fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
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
    pub(super) fn note(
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
    pub(super) fn before(&self, delivery: DeliveryOrder) -> Option<i64> {
        let earlier = self.0.partition_point(|&(end, _)| end < delivery);
        self.0.get(earlier.checked_sub(1)?).map(|&(_, at)| at)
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
    fn the_compact_log_agrees_with_the_full_history() {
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

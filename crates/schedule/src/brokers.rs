//! Chooses the broker of a topic's next jobs.

use std::collections::BTreeMap;

use crate::rank::{ByAge, Criteria, oldest_jobs, rank};
use crate::{Age, LevelOrder, Offer, Order, Usage};

/// The best jobs of the other brokers. A broker delivers while its own go before them.
///
/// The default lets every job pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cutoff {
    /// Their level.
    pub level: u32,
    /// Their smallest share. Absent if no other broker has made an offer.
    pub share: Option<u64>,
    /// The oldest of each fairness key.
    pub oldest: BTreeMap<u64, Age>,
}

impl Cutoff {
    /// Returns whether a pop in this order may take jobs of a level.
    #[must_use]
    pub fn reaches(&self, levels: LevelOrder, level: u32) -> bool {
        self.share.is_none() || levels.rank(level) <= levels.rank(self.level)
    }

    /// Returns the job that one of this level and key [must not overtake](Age::must_follow).
    #[inline]
    #[must_use]
    pub fn age(&self, level: u32, key: u64) -> Option<Age> {
        if self.oldest.is_empty() || self.level != level {
            return None;
        }
        self.oldest.get(&key).copied()
    }

    /// Moves the keys to the end of a broker's offer that its pop will leave to other brokers.
    ///
    /// If such a key stood for its topic, two topics could each wait for the other.
    pub fn reorder<S>(&self, offer: &mut Offer<S>) {
        offer.heads.sort_by_key(|head| {
            let ages = head.age.zip(self.age(offer.level, head.key));
            ages.is_some_and(|(own, older)| own.must_follow(older, false))
        });
    }

    /// Returns whether a job of this level and share can only be the first of its batch.
    ///
    /// `current` has the present shares of the keys that this broker knows, among them all of the
    /// batch. The smallest share at the start of the pop stands in for the other keys.
    #[must_use]
    pub fn ends_batch(&self, level: u32, share: u64, current: &BTreeMap<u64, u64>) -> bool {
        let offered = self.oldest.keys().filter_map(|key| current.get(key).copied().or(self.share));
        self.level == level && offered.min().or(self.share).is_some_and(|least| least < share)
    }
}

/// One pop of a turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<S> {
    /// The broker.
    pub source: S,
    /// The jobs at which it stops.
    pub before: Cutoff,
}

/// Returns the pops to try, until one delivers or [ends the turn](crate::Shortfall::ends_turn).
///
/// `repeated` are the brokers that have leased jobs to an earlier attempt of this receive. They go
/// first, even in a full group, since those jobs add no lease.
#[must_use]
pub fn choose<S: Copy>(
    offers: &[Offer<S>],
    repeated: &[S],
    usage: &Usage,
    order: Order,
) -> Vec<Step<S>> {
    let Order { levels, by_share, new_first, .. } = order;
    let mut offers: Vec<_> = offers.iter().filter(|_| usage.free() > 0).collect();
    let first = order.first_of(offers.len());
    offers.rotate_left(first);
    let compares_levels = levels != LevelOrder::Separate;
    // A broker that names no age needs the rotation.
    let has_age = |offer: &&Offer<S>| offer.heads.iter().any(|head| head.age.is_some());
    let has_ages = compares_levels && offers.iter().all(has_age);
    let by_age = match (has_ages, by_share) {
        (false, _) => ByAge::Never,
        (true, true) => ByAge::WithinBound,
        (true, false) => ByAge::Exactly,
    };
    let ranked = rank(&offers, usage, Criteria { levels, by_share, by_age, new_first });
    let cutoff_at = |index: usize| {
        let Some((next, offer)) = ranked.get(index) else { return Cutoff::default() };
        let level = if compares_levels { offer.level } else { 0 };
        let later = ranked.iter().skip(index).map(|(_, offer)| *offer);
        let oldest = oldest_jobs(later.filter(|it| has_ages && it.level == level), new_first);
        let oldest = oldest.into_iter().map(|((_, key), age)| (key, age)).collect();
        Cutoff { level, share: Some(next.share), oldest }
    };
    let mut steps: Vec<_> =
        repeated.iter().map(|&source| Step { source, before: cutoff_at(0) }).collect();
    let mut again = Vec::new();
    for (index, (_, offer)) in ranked.iter().enumerate() {
        let before = cutoff_at(index + 1);
        // An offer can be empty, as with a filter. It must not hide lower levels or younger jobs.
        let hides_levels = match levels {
            LevelOrder::From(_) => before.share.is_some(),
            LevelOrder::HighestFirst | LevelOrder::Separate => before.level > 0,
        };
        if hides_levels || !before.oldest.is_empty() {
            again.push(Step { source: offer.source, before: Cutoff::default() });
        }
        steps.push(Step { source: offer.source, before });
    }
    steps.extend(again);
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Head, LeaseLimits, Policy, Rotation};

    fn offer(source: char, level: u32) -> Offer<char> {
        Offer { source, level, heads: Vec::new() }
    }

    fn levels(steps: &[Step<char>]) -> Vec<(char, u32)> {
        steps.iter().map(|step| (step.source, step.before.level)).collect()
    }

    #[test]
    fn the_most_urgent_broker_fills_a_pop_down_to_the_level_of_the_next() {
        let steps = |factor| {
            let policy = Policy { priority_factor: Some(factor), is_fair: false };
            let order = Rotation::default().order(policy);
            levels(&choose(&[offer('a', 2), offer('c', 7)], &[], &Usage::default(), order))
        };
        assert_eq!(steps(100), [('c', 2), ('a', 0), ('c', 0)]);
        assert_eq!(steps(0), [('a', 7), ('c', 0), ('a', 0)]);
    }

    #[test]
    fn a_batch_goes_on_while_no_key_of_another_broker_has_a_smaller_share() {
        let oldest = [(1, Age::default()), (2, Age::default())].into();
        let before = Cutoff { level: 0, share: Some(3), oldest };
        assert!(!before.ends_batch(0, 5, &[(1, 5), (2, 6)].into()));
        assert!(before.ends_batch(0, 5, &[(1, 5), (2, 4)].into()));
        assert!(before.ends_batch(0, 5, &[(1, 5)].into()), "the other key may have 3");
    }

    #[test]
    fn claims_count_and_a_repeated_receive_passes_a_full_group() {
        let limits = LeaseLimits { group: Some(6), key: None };
        let usage = Usage { limits, leases: 5, claimed: 1, ..Usage::default() };
        let order = Rotation::default().order(Policy::default());
        assert_eq!(levels(&choose(&[offer('a', 0)], &['b'], &usage, order)), [('b', 0)]);
    }

    #[test]
    fn a_broker_that_reports_no_age_takes_turns_with_the_others() {
        let heads = vec![Head::without_key(Age::default())];
        let offers = [Offer { heads, ..offer('a', 0) }, offer('b', 0)];
        let mut rotation = Rotation::default();
        for expected in ['a', 'b', 'a'] {
            let order = rotation.order(Policy::default());
            assert_eq!(choose(&offers, &[], &Usage::default(), order)[0].source, expected);
            rotation.advance();
        }
    }
}

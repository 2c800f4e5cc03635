//! The one comparison of offers: the highest level, then the smallest share, then the oldest job.

use std::collections::BTreeMap;

use crate::{Age, Head, LevelOrder, Offer, Usage};

/// The criteria that apply to a set of offers.
#[derive(Clone, Copy)]
pub(crate) struct Criteria {
    pub(crate) levels: LevelOrder,
    pub(crate) by_share: bool,
    pub(crate) by_age: ByAge,
    pub(crate) new_first: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ByAge {
    Never,
    /// A job counts unless it [must follow](Age::must_follow) one of its level and key.
    WithinBound,
    Exactly,
}

/// The least goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    level: u32,
    /// The greatest number if no job of the offer counts.
    pub(crate) share: u64,
    is_served: bool,
    age: Option<(bool, i64, u64)>,
}

/// Sorts offers by their best job. Equal ones keep their order, which is the caller's rotation.
pub(crate) fn rank<'a, S>(
    offers: &[&'a Offer<S>],
    usage: &Usage,
    criteria: Criteria,
) -> Vec<(Rank, &'a Offer<S>)> {
    let Criteria { levels, by_share, by_age, new_first } = criteria;
    let bounded = offers.iter().copied().filter(|_| by_age == ByAge::WithinBound);
    let oldest = oldest_jobs(bounded, new_first);
    let rank_of = |offer: &Offer<S>| {
        let level = levels.rank(offer.level);
        let last = Rank { level, share: u64::MAX, is_served: true, age: None };
        let keeps_order = |head: &&Head| {
            let ages = head.age.zip(oldest.get(&(offer.level, head.key)));
            ages.is_none_or(|(own, first)| !own.must_follow(*first, new_first))
        };
        let ranks = offer.heads.iter().filter(keeps_order).filter_map(|head| {
            let share = if by_share { usage.share(head)? } else { last.share };
            let age = head.age.filter(|_| by_age == ByAge::Exactly).map(|it| it.rank(new_first));
            Some(Rank { level, share, is_served: !head.is_new, age })
        });
        ranks.min().unwrap_or(last)
    };
    let mut ranked: Vec<_> = offers.iter().map(|offer| (rank_of(offer), *offer)).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked
}

/// Returns the job that goes first, by level and key.
pub(crate) fn oldest_jobs<'a, S: 'a>(
    offers: impl Iterator<Item = &'a Offer<S>>,
    new_first: bool,
) -> BTreeMap<(u32, u64), Age> {
    let mut oldest = BTreeMap::new();
    for offer in offers {
        for (key, age) in offer.heads.iter().filter_map(|head| Some((head.key, head.age?))) {
            let first: &mut Age = oldest.entry((offer.level, key)).or_insert(age);
            if age.rank(new_first) < first.rank(new_first) {
                *first = age;
            }
        }
    }
    oldest
}

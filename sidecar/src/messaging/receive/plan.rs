//! Decides from the brokers' loads where a group's next messages come from. Pure.

use std::cmp::Reverse;

use waybill_protocol::remoting::{Elsewhere, GroupLimits, share_of};

use crate::backend::receive::loads::Loads;

/// Returns the pops to try until one delivers. Among equal `brokers`, the earlier goes first.
pub(super) fn plan<'a>(
    loads: &Loads,
    brokers: impl Iterator<Item = &'a String>,
    limits: &GroupLimits,
    by_priority: bool,
) -> Vec<(&'a String, Elsewhere)> {
    let (key_leases, is_full) = (loads.key_leases(None), loads.free(limits) == 0);
    let rank = |broker: &'a String| {
        let load = loads.answers.get(broker)?;
        let level = load.level.filter(|_| !is_full).or(load.is_repeated.then_some(0))?;
        let shares = load.waiting.iter().filter_map(|it| {
            let leases = key_leases.get(&it.key).copied().unwrap_or(0);
            let is_allowed = limits.max_key_leases.is_none_or(|max| leases < max);
            is_allowed.then(|| (share_of(leases, it.weight), !it.is_new))
        });
        let share = shares.min().unwrap_or((u64::MAX, true));
        Some(((!load.is_repeated, Reverse(if by_priority { level } else { 0 }), share), broker))
    };
    let mut ranked: Vec<_> = brokers.filter_map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let (mut pops, mut again) = (Vec::new(), Vec::new());
    for (index, (_, broker)) in ranked.iter().enumerate() {
        let alone = Elsewhere { by_priority: Some(by_priority), ..loads.elsewhere(broker) };
        let rival = ranked.get(index + 1).map(|((_, level, share), _)| (level.0, share.0));
        let (level, share) = rival.map_or((0, None), |(level, share)| (level, Some(share)));
        // An offer can be empty, as with a filter. It must not hide another's lower levels.
        again.extend((level > 0).then(|| (*broker, alone.clone())));
        pops.push((*broker, Elsewhere { level, share, ..alone }));
    }
    pops.extend(again);
    pops
}

#[cfg(test)]
mod tests {
    use waybill_protocol::remoting::{BrokerLeases, GroupLoad, WaitingKey};

    use super::*;

    fn load(level: Option<u32>, key_leases: &[(u64, u32)], waiting: &[u64]) -> GroupLoad {
        let waiting =
            waiting.iter().map(|key| WaitingKey { key: *key, weight: 1, ..WaitingKey::default() });
        GroupLoad {
            leases: key_leases.iter().map(|(_, leases)| leases).sum(),
            key_leases: key_leases.to_vec(),
            level,
            waiting: waiting.collect(),
            ..GroupLoad::default()
        }
    }

    fn loads(all: [GroupLoad; 3]) -> Loads {
        let answers = ["a", "b", "c"].map(str::to_owned).into_iter().zip(all).collect();
        Loads { answers, ..Loads::default() }
    }

    fn order(loads: &Loads, limits: GroupLimits, by_priority: bool) -> Vec<(String, u32)> {
        let pops = plan(loads, loads.answers.keys(), &limits, by_priority).into_iter();
        pops.map(|(broker, elsewhere)| (broker.clone(), elsewhere.level)).collect()
    }

    #[test]
    fn the_most_urgent_broker_fills_a_pop_down_to_the_level_of_the_next() {
        let loads = loads([load(Some(2), &[], &[]), load(None, &[], &[]), load(Some(7), &[], &[])]);
        let expected = [("c".to_owned(), 2), ("a".to_owned(), 0), ("c".to_owned(), 0)];
        assert_eq!(order(&loads, GroupLimits::default(), true), expected);
        assert_eq!(order(&loads, GroupLimits::default(), false), expected[1..]);
    }

    #[test]
    fn the_key_with_the_fewest_leases_on_all_brokers_goes_first() {
        let loads = loads([
            load(Some(0), &[], &[1]),
            load(None, &[(1, 2)], &[]),
            load(Some(0), &[(2, 1)], &[2]),
        ]);
        assert_eq!(order(&loads, GroupLimits::default(), true)[0].0, "c");
        assert_eq!(loads.elsewhere("c").key_leases, [(1, 2)]);
    }

    #[test]
    fn claims_and_silent_brokers_count_and_a_repeated_receive_passes_a_full_group() {
        let limits = GroupLimits { max_leases: Some(6), ..GroupLimits::default() };
        let mut loads = loads([
            load(Some(0), &[(1, 1)], &[]),
            load(None, &[(1, 2)], &[]),
            load(None, &[], &[]),
        ]);
        let count = |broker: &str| BrokerLeases {
            broker: broker.into(),
            leases: 2,
            ..BrokerLeases::default()
        };
        loads.known = vec![count("a"), count("d")];
        assert_eq!((loads.free(&limits), loads.elsewhere("a").leases), (1, 4));
        loads.claimed = 1;
        assert_eq!(order(&loads, limits, true), []);
        loads.answers.entry("b".into()).or_default().is_repeated = true;
        assert_eq!(order(&loads, limits, true), [("b".to_owned(), 0)]);
    }
}

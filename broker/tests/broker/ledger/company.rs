//! Poison messages, which kill their holders, and the harmless messages leased with them.

use crate::ledger::support::{Topic, World, attempts, offsets, refs};
use proptest::prelude::*;
use waybill_broker::core::ledger::{DeliveryRef, LeaseChange, LeaseEvent};

/// The outcome for the messages of one group.
#[derive(Default)]
struct Outcome {
    done: Vec<(u32, u64)>,
    dead: Vec<(u32, u64)>,
    /// Deliveries that ended in the death of the client.
    killed: usize,
}

/// Runs clients in sequence. Each receives up to `cache` messages and processes the oldest
/// `threads` of them. A message in `killers` kills the client before any of these finish.
fn live(w: &mut World, cache: usize, threads: usize, killers: &[(u32, u64)]) -> Outcome {
    let mut outcome = Outcome::default();
    for client in 1.. {
        w.args.holder = client;
        let mut leased: Vec<DeliveryRef> = Vec::new();
        loop {
            loop {
                let popped = w.pop_max(32.min(cache - leased.len()));
                outcome.dead.extend(popped.dead.iter().map(|dead| (dead.queue, dead.offset)));
                leased.extend(refs(&popped));
                if popped.messages.len() + popped.dead.len() == 0 || leased.len() == cache {
                    break;
                }
            }
            if leased.is_empty() {
                return outcome;
            }
            let working = leased.len().min(threads);
            if leased[..working].iter().any(|lease| killers.contains(&(lease.queue, lease.offset)))
            {
                break;
            }
            for lease in leased.drain(..working).collect::<Vec<_>>() {
                w.ack(lease);
                outcome.done.push((lease.queue, lease.offset));
            }
        }
        outcome.killed += 1;
        let all = leased.len() as u32;
        w.with(|w, changes| {
            w.release_of_lost_holders(|lease| (lease.holder == client).then_some(all), 0, changes)
        });
        w.now += 1;
        if client % 3 == 0 {
            w.restart(w.ledger.is_ordered());
        }
    }
    outcome
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// The poison message is dead-lettered after about the usual attempts. All others finish.
    #[test]
    fn a_lethal_message_dead_letters_no_others(
        counts in proptest::collection::vec(0..60_usize, 1..4), at in any::<prop::sample::Index>(), cache in 1..64_usize,
        threads in prop_oneof![Just(1), Just(20), Just(usize::MAX)], max_attempts in 1..18_u32, ordered: bool,
    ) {
        let all: Vec<(u32, u64)> =
            (0..).zip(&counts).flat_map(|(queue, count)| (0..*count as u64).map(move |offset| (queue, offset))).collect();
        prop_assume!(!all.is_empty());
        let killer = all[at.index(all.len())];
        let mut w = World::new(Topic::with(&counts), ordered);
        (w.args.max_attempts, w.args.invisible_ms) = (max_attempts, 1_000_000);
        let mut outcome = live(&mut w, cache, threads, &[killer]);
        prop_assert_eq!(&outcome.dead, &[killer]);
        outcome.done.push(killer);
        outcome.done.sort();
        prop_assert_eq!(outcome.done, all);
        prop_assert!((outcome.killed as u32) <= max_attempts + 1, "{} clients died", outcome.killed);
    }
}

/// The same applies to several poison messages, although they get blamed for each other.
#[test]
fn several_lethal_messages_dead_letter_no_others() {
    let mut w = World::new(Topic::with(&[200]), false);
    w.args.invisible_ms = 1_000_000;
    let killers = [(0, 0), (0, 1), (0, 77), (0, 150)];
    let mut outcome = live(&mut w, 64, 20, &killers);
    outcome.dead.sort();
    assert_eq!(outcome.dead, killers);
    assert_eq!(outcome.done.len(), 196);
}

/// A message leased alone uses up attempts normally, and its dead letter records the number of
/// holder deaths. After other failures, the dead letter has no such property.
#[test]
fn a_dead_letter_reports_that_its_holders_died() {
    for died in [true, false] {
        let mut w = World::new(Topic::with(&[1]), false);
        for attempt in 1..=3 {
            assert_eq!(attempts(&w.pop()), [(0, attempt)]);
            if died {
                w.with(|w, changes| w.release_of_lost_holders(|_| Some(1), 0, changes));
            } else {
                w.now += 100;
            }
        }
        let dead = w.pop().dead;
        assert_eq!((dead[0].attempts, dead[0].deaths), (3, if died { 3 } else { 0 }));
    }
}

/// If all clients stay busy, one of them gets no new messages after a minute, until it can receive
/// the suspect message alone.
#[test]
fn a_suspect_does_not_wait_forever_for_an_idle_client() {
    let mut w = World::new(Topic::with(&[4_000]), false);
    (w.args.max_attempts, w.args.invisible_ms, w.args.holder) = (2, 1_000_000, 3);
    w.pop_max(2);
    let mut leased = [Vec::new(), Vec::new()];
    let (start, mut suspects) = (w.now, 0);
    while suspects < 2 {
        for (client, leased) in (1..).zip(&mut leased) {
            w.args.holder = client;
            let popped = w.pop_max(10 - leased.len());
            suspects += offsets(&popped).iter().filter(|offset| **offset < 2).count();
            leased.extend(refs(&popped));
            if !leased.is_empty() {
                w.ack(leased.remove(0));
            }
        }
        if w.now == start {
            w.with(|w, changes| {
                w.release_of_lost_holders(|lease| (lease.holder == 3).then_some(2), 0, changes)
            });
        }
        w.now += 1_000;
        assert!(w.now <= start + 90_000, "{suspects} of 2 were delivered");
    }
    assert!(w.now > start + 60_000, "until then all clients keep working");
}

/// Most clients die for other reasons than a message, such as the loss of their node.
#[test]
fn one_death_does_not_throttle_the_survivors() {
    let mut w = World::new(Topic::with(&[32]), false);
    (w.args.max_attempts, w.args.holder) = (17, 1);
    let first = attempts(&w.pop_max(32));
    w.with(|w, changes| w.release_of_lost_holders(|_| Some(32), 0, changes));
    w.args.holder = 2;
    assert_eq!(attempts(&w.pop_max(32)), first);
}

#[test]
fn a_death_counts_once_although_another_sidecar_renews_in_between() {
    let mut w = World::new(Topic::with(&[2]), false);
    (w.args.max_attempts, w.args.invisible_ms, w.args.holder) = (2, 60_000, 1);
    let first = refs(&w.pop_max(2))[0];
    w.with(|w, changes| w.release_of_lost_holders(|_| Some(2), 1_000, changes));
    let renewal = LeaseChange::new(first, 60_000, LeaseEvent::Renew);
    w.with(|w, changes| w.ledger.change(w.now, renewal, changes));
    w.with(|w, changes| w.release_of_lost_holders(|_| Some(1), 0, changes));
    w.now += 1;
    assert_eq!(attempts(&w.pop_max(1)), [(0, 2)]);
}

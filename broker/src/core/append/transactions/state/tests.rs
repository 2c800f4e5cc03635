#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::rows::decision;
use waybill_store::QueueKey;

const RULES: CheckPolicy = CheckPolicy {
    timeout_ms: 6,
    interval_ms: 30,
    checks_max: 3,
    give_up_ms: 1_000,
    open_max: 8,
    decisions_max: 4,
    remember_ms: 200,
};

fn half(position: u64, time_ms: i64) -> ParkedMessage {
    ParkedMessage {
        time_ms: time_ms.cast_unsigned(),
        position,
        len: 1,
        tag_hash: 0,
        queue: QueueKey { topic: 1, queue: 0 },
        store_time_ms: time_ms - RULES.timeout_ms,
    }
}

fn empty() -> Transactions {
    Transactions::restore(RULES, [], [])
}

#[test]
fn the_first_decision_is_final() {
    let (mut all, mut changes) = (empty(), Vec::new());
    let row = half(7, 6);
    all.accept(row);
    assert_eq!(all.end(1, 7, Decision::Rollback, &mut changes), EndOutcome::Now(row));
    let decided = DecisionRow::Decided { decision: Decision::Rollback, at_ms: 1 };
    assert_eq!(changes, [TransactionChange::Release(row), TransactionChange::Put(7, decided)]);
    changes.clear();
    assert_eq!(
        all.end(2, 7, Decision::Commit, &mut changes),
        EndOutcome::Before(Decision::Rollback, 1)
    );
    assert_eq!(
        all.end(2, 7, Decision::Rollback, &mut changes),
        EndOutcome::Before(Decision::Rollback, 1)
    );
    assert_eq!(all.end(2, 8, Decision::Commit, &mut changes), EndOutcome::Unknown);
    assert_eq!((changes, all.due(i64::MAX, 9)), (vec![], vec![]), "no write and no check");
}

#[test]
fn the_number_of_checks_is_limited() {
    let (mut all, mut changes) = (empty(), Vec::new());
    let row = half(7, 6);
    all.accept(row);
    assert_eq!(all.due(5, 9), []);
    for (check, at) in [6, 36, 66].into_iter().enumerate() {
        assert_eq!(all.due(at - 1, 9), []);
        assert_eq!(all.due(at, 9), [DueAction::Check(row, check as u32)]);
        assert!(all.record_check(at, 7, &mut changes));
    }
    assert_eq!(all.due(95, 9), []);
    assert_eq!(all.due(96, 9), [DueAction::GiveUp(row, 3)]);
    assert_eq!(all.end(96, 7, Decision::GivenUp, &mut changes), EndOutcome::Now(row));
    assert!(!all.record_check(97, 7, &mut changes), "decided means no more checks");
}

#[test]
fn a_half_message_without_a_producer_expires_by_age() {
    let mut all = empty();
    let row = half(7, 6);
    all.accept(row);
    let mut checked = 0;
    let end = (0..2_000).find(|now| match all.due(*now, 1).first() {
        Some(DueAction::Check(..)) => {
            checked += 1;
            all.postpone(*now, 7);
            false
        }
        Some(DueAction::GiveUp(_, checks)) => {
            assert_eq!(*checks, 0);
            true
        }
        None => false,
    });
    assert!(checked > RULES.checks_max, "{checked}");
    assert_eq!(end, Some(6 + 34 * RULES.interval_ms), "the first pass after its maximum age");
}

#[test]
fn immunity_follows_the_message_within_bounds() {
    let at = |immunity_s| RULES.first_check_ms(100, immunity_s);
    assert_eq!([at(None), at(Some(-1)), at(Some(0)), at(Some(i64::MAX))], [106, 106, 100, 1_100]);
}

#[test]
fn remembered_decisions_are_bounded_by_age_and_count() {
    let (mut all, mut changes) = (empty(), Vec::new());
    for position in 0..6 {
        all.accept(half(position, 6));
        all.end(i64::try_from(position).unwrap(), position, Decision::Commit, &mut changes);
    }
    let forgotten = |changes: &[TransactionChange]| {
        changes
            .iter()
            .filter_map(|c| if let TransactionChange::Forget(at) = c { Some(*at) } else { None })
            .collect::<Vec<_>>()
    };
    assert_eq!(forgotten(&changes), [0, 1]);
    assert_eq!(all.end(6, 1, Decision::Commit, &mut changes), EndOutcome::Unknown);
    assert_eq!(
        all.end(6, 2, Decision::Commit, &mut changes),
        EndOutcome::Before(Decision::Commit, 2)
    );
    changes.clear();
    all.accept(half(9, 6));
    all.end(204, 9, Decision::Commit, &mut changes);
    assert_eq!(forgotten(&changes), [2, 3], "too old to be remembered");
}

#[test]
fn capacity_is_bounded() {
    let mut all = empty();
    for position in 0..8 {
        assert!(all.has_capacity());
        all.accept(half(position, 6));
    }
    assert!(!all.has_capacity());
    assert_eq!(all.iter().count(), 8);
    all.end(0, 3, Decision::Commit, &mut Vec::new());
    assert!(all.has_capacity());
}

#[derive(Debug, Clone)]
enum Event {
    Accept(i64),
    End(usize, Decision),
    Check { answered: bool },
    Wait(i64),
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Event>> {
    let decision = prop_oneof![Just(Decision::Commit), Just(Decision::Rollback)];
    let step = prop_oneof![
        3 => (0..50i64).prop_map(Event::Accept),
        3 => (any::<usize>(), decision).prop_map(|(at, decision)| Event::End(at, decision)),
        3 => any::<bool>().prop_map(|answered| Event::Check { answered }),
        3 => (1..120i64).prop_map(Event::Wait),
        1 => Just(Event::Restart),
    ];
    proptest::collection::vec(step, 1..80)
}

/// A model of the store's contents.
#[derive(Default)]
struct Written {
    halves: BTreeMap<u64, ParkedMessage>,
    rows: BTreeMap<u64, DecisionRow>,
}

impl Written {
    fn apply(&mut self, changes: Vec<TransactionChange>) {
        for change in changes {
            match change {
                TransactionChange::Release(row) => {
                    assert_eq!(self.halves.remove(&row.position), Some(row))
                }
                TransactionChange::Put(position, row) => drop(self.rows.insert(position, row)),
                TransactionChange::Forget(position) => {
                    assert!(self.rows.remove(&position).is_some())
                }
            }
        }
    }

    fn restored(&self) -> Transactions {
        let rows = self.rows.iter().map(|(position, row)| {
            decision::read(&position.to_be_bytes(), &decision::value(*row))
                .filter(|read| *read == (*position, *row))
        });
        Transactions::restore(RULES, self.halves.values().copied(), rows.map(Option::unwrap))
    }
}

proptest! {
    /// In any order of events, including restarts, each half message is decided once, and checks
    /// are never early, too many or after the decision.
    #[test]
    fn every_half_is_decided_once(steps in steps()) {
        let (mut all, mut written, mut now) = (empty(), Written::default(), 0i64);
        let (mut taken, mut first, mut due_checks) = (0u64, BTreeMap::new(), BTreeMap::<u64, Vec<i64>>::new());
        for step in steps {
            let mut changes = Vec::new();
            match step {
                Event::Accept(wait) => {
                    if !all.has_capacity() {
                        continue;
                    }
                    let row = ParkedMessage { store_time_ms: now, ..half(taken, now + wait) };
                    written.halves.insert(taken, row);
                    all.accept(row);
                    taken += 1;
                }
                Event::End(at, decision) => {
                    let position = at as u64 % (taken + 1);
                    match all.end(now, position, decision, &mut changes) {
                        EndOutcome::Now(row) => {
                            prop_assert_eq!(row.position, position);
                            prop_assert_eq!(first.insert(position, decision), None);
                        }
                        EndOutcome::Before(before, _) => prop_assert_eq!(first.get(&position), Some(&before)),
                        EndOutcome::Unknown => prop_assert!(position == taken || first.contains_key(&position)),
                    }
                }
                Event::Check { answered } => for due in all.due(now, 3) {
                    match due {
                        DueAction::Check(row, checks) => {
                            let checked = due_checks.entry(row.position).or_default();
                            prop_assert_eq!(checked.len(), checks as usize);
                            prop_assert!(checked.last().is_none_or(|last| now - last >= RULES.interval_ms));
                            prop_assert!(row.time_ms.cast_signed() <= now && !first.contains_key(&row.position));
                            if answered {
                                prop_assert!(all.record_check(now, row.position, &mut changes));
                                checked.push(now);
                            } else {
                                all.postpone(now, row.position);
                            }
                        }
                        DueAction::GiveUp(row, checks) => {
                            prop_assert!(checks == RULES.checks_max || now - row.store_time_ms >= RULES.give_up_ms);
                            let ended = all.end(now, row.position, Decision::GivenUp, &mut changes);
                            prop_assert_eq!(ended, EndOutcome::Now(row));
                            prop_assert_eq!(first.insert(row.position, Decision::GivenUp), None);
                        }
                    }
                },
                Event::Wait(ms) => now += ms,
                Event::Restart => all = written.restored(),
            }
            written.apply(changes);
            let open = all.iter().map(|row| row.position).collect::<Vec<_>>();
            prop_assert_eq!(&open, &written.halves.keys().copied().collect::<Vec<_>>());
            prop_assert_eq!(open.len() + first.len(), taken as usize);
            prop_assert!(due_checks.values().all(|checked| checked.len() <= RULES.checks_max as usize));
            prop_assert!(all.in_order.len() <= RULES.decisions_max && all.in_order.len() == all.decided.len());
            prop_assert_eq!(all.due.len(), open.len());
            for (position, decision) in &first {
                let is_shown = *decision != Decision::Rollback && all.decided(*position).is_some();
                let checks = due_checks.get(position).filter(|_| is_shown).map_or(0, Vec::len);
                prop_assert_eq!(written.restored().checks_before_decision(*position) as usize, checks);
            }
        }
    }

    #[test]
    fn arbitrary_rows_cause_no_panic(key: Vec<u8>, value: Vec<u8>) {
        let _ = decision::read(&key, &value);
    }
}

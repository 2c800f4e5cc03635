//! Reasons on the wire, and their sums over brokers.

use std::collections::BTreeSet;

use serde_json::json;
use waybill_protocol::blocked::{
    Backlog, Blocked, Explanation, LimitShare, MemberLoad, SharedLimit, Waiting,
};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::admin::{CountAnswer, TopicCounts};

fn counts(waiting: &Waiting) -> Vec<(&str, u64)> {
    waiting.reasons().iter().map(|one| (one.reason.label(), one.count)).collect()
}

/// Returns the report of a broker on which the only member has `leases` of its `slots`.
fn part(deliverable: u64, slots: Option<u32>, leases: u64) -> Backlog {
    let mut backlog = Backlog::default();
    backlog.topics.entry("t".to_owned()).or_default().deliverable = deliverable;
    backlog.members.insert(u64::MAX, MemberLoad { is_connected: true, slots, leases });
    backlog
}

#[test]
fn labels_are_distinct_and_a_reason_keeps_its_values() {
    let labels: BTreeSet<_> = Blocked::ROWS.iter().map(|row| row.label).collect();
    assert_eq!(labels.len(), Blocked::ROWS.len());
    for reason in [Blocked::Paused, Blocked::NotDue { at_ms: 7 }, Blocked::Slots { busy: 8 }] {
        let mut response = Command::response(0, "");
        reason.add_to(&mut response);
        assert_eq!(Blocked::of(&response), Some(reason));
    }
    assert_eq!(Blocked::Slots { busy: 8 }.to_string(), "all slots are busy (8)");
}

#[test]
fn a_newer_peers_reason_keeps_its_row() {
    let sent = json!({"deliverable": 1, "reasons": [{
        "count": 3, "reason": "moon", "sentence": "the moon is full", "remedy": "Wait.",
        "needsWorker": true, "alarm": "howls", "until": 9,
    }]});
    let waiting: Waiting = serde_json::from_value(sent.clone()).unwrap();
    assert_eq!(waiting.reasons()[0].reason.to_string(), "the moon is full");
    assert_eq!((waiting.count("moon"), waiting.startable()), (3, 4));
    assert_eq!(json!(waiting), sent);
}

#[test]
fn counts_merge_by_label_and_keep_the_earliest_time() {
    let mut waiting = Waiting::default();
    waiting.add(Blocked::NoConsumer, 2);
    waiting.add(Blocked::Paused, 0);
    for until_ms in [5, 3, 4] {
        waiting.add(Blocked::RetryDelay { until_ms }, 1);
    }
    assert_eq!(counts(&waiting), [("retry_delay", 3), ("no_consumer", 2)]);
    assert_eq!(waiting.reasons()[0].reason.until_ms(), Some(3));
    assert_eq!((waiting.total(), waiting.startable()), (5, 2));
}

#[test]
fn an_older_reader_ignores_the_explanation() {
    let answer = CountAnswer { truncated: true, ..CountAnswer::default() };
    let mut explanation = Explanation::default();
    explanation.groups.insert("g".to_owned(), part(1, Some(2), 1));
    let response = Command::response(0, "").with_body(explanation.beside(&answer));
    assert_eq!(response.json::<CountAnswer>().unwrap(), answer);
    assert_eq!(Explanation::of(&response), Some(explanation));
    assert_eq!(Explanation::of(&response.with_body("{}")), None);
}

#[test]
fn slots_count_the_leases_on_all_brokers() {
    let mut unaware = Backlog::default();
    unaware.topics.entry("t".to_owned()).or_default().add(Blocked::NoConsumer, 5);
    let all = Backlog::over_brokers(&[part(1, Some(3), 2), part(2, Some(3), 1), unaware]);
    assert_eq!(counts(&all.waiting()), [("slots", 8)]);
    for local in [None, Some(Blocked::NoConsumer)] {
        assert_eq!(all.correct("t", local), Some(Blocked::Slots { busy: 3 }));
    }
    assert_eq!(all.correct("t", Some(Blocked::Paused)), Some(Blocked::Paused));
}

#[test]
fn the_free_part_of_a_limit_counts_once() {
    let limited = |key, used| {
        let mut backlog = part(4 - used, None, used);
        let shares = [(key, LimitShare { used, waiting: 10 })].into();
        let reason = Blocked::KeyLeases { max: 4 };
        backlog.limits.push(SharedLimit { reason, max: 4, shares, unlisted: 0 });
        backlog
    };
    let all = Backlog::over_brokers(&[limited(1, 2), limited(1, 1), limited(2, 0)]).waiting();
    assert_eq!((all.deliverable, counts(&all)), (1 + 4, vec![("key_leases", 4)]));
}

#[test]
fn a_topics_own_workers_may_use_all_that_is_free() {
    let reason = Blocked::GroupLeases { max: 4 };
    let mut backlog = part(3, None, 1);
    backlog.topics.entry("u".to_owned()).or_default().add(reason.clone(), 9);
    let shares = [(0, LimitShare { used: 1, waiting: 12 })].into();
    backlog.limits.push(SharedLimit { reason, max: 4, shares, unlisted: 0 });
    assert_eq!([backlog.startable_in("u"), backlog.waiting().startable()], [3, 3]);
}

#[test]
fn an_older_brokers_counts_give_reasons_without_invented_values() {
    let old = TopicCounts { ready: 1, waiting_retry: 2, limited: 4, ..TopicCounts::default() };
    let waiting = Backlog::from_counts([&old], false, false).waiting();
    assert_eq!(counts(&waiting), [("no_consumer", 1), ("in_flight", 4), ("retry_delay", 2)]);
    assert!(!json!(waiting.reasons()).to_string().contains('0'));
}

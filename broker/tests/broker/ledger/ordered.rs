//! One test per rule of ordered consumption.

use crate::ledger::support::{Topic, World, attempts, offsets, refs};
use waybill_broker::core::ledger::{
    AckOutcome, ChangeOutcome, Counts, DeliveryRef, Facts, LeaseChange, LeaseEvent, Verdict,
};

const A: u32 = 11;
const B: u32 = 12;

fn world(groups: &[u32]) -> World {
    World::new(Topic::grouped(groups), true)
}

#[test]
fn a_message_group_is_delivered_in_order_one_open_message_at_a_time() {
    let mut w = world(&[A, A, A, A]);
    let first = w.pop_max(2);
    assert_eq!(offsets(&first), [0, 1]);
    assert!(w.pop().messages.is_empty());
    assert_eq!(w.ack(refs(&first)[0]), AckOutcome::Acked { wake: false });
    assert!(w.pop().messages.is_empty(), "1 is still open");
    assert_eq!(w.ack(refs(&first)[1]), AckOutcome::Acked { wake: true });
    assert_eq!(attempts(&w.pop()), [(2, 1), (3, 1)]);
}

#[test]
fn one_message_group_does_not_block_another() {
    let mut w = world(&[A, A, A, B, A, B]);
    assert_eq!(offsets(&w.pop_max(1)), [0]);
    assert_eq!(offsets(&w.pop_max(32)), [3, 5], "the scan skips blocked messages");
    assert_eq!(w.ledger.next(0), Some(6));
    assert_eq!(
        w.ledger.counts(w.now, 0, &Facts::default(), |_| (0, 6)),
        Counts { in_flight: 3, blocked: 3, lag: 6, ..Counts::default() }
    );
}

#[test]
fn a_group_without_a_lease_is_not_counted_as_blocked() {
    let mut w = world(&[A, A, A, B]);
    let counts = |w: &mut World| w.ledger.counts(w.now, 0, &Facts::default(), |_| (0, 4));
    let first = w.pop_max(1);
    assert_eq!(offsets(&w.pop_max(32)), [3]);
    assert_eq!(counts(&mut w), Counts { in_flight: 2, blocked: 2, lag: 4, ..Counts::default() });
    w.ack(refs(&first)[0]);
    assert_eq!(counts(&mut w), Counts { ready: 2, in_flight: 1, lag: 3, ..Counts::default() });
    let second = w.pop_max(32);
    assert_eq!(offsets(&second), [1, 2], "as many as were counted");
    w.change(refs(&second)[0], 0);
    assert_eq!(counts(&mut w).blocked, 1, "1 was released, but 2 is leased");
    assert_eq!(counts(&mut w).ready, 0);
}

#[test]
fn extending_the_first_lease_blocks_later_messages() {
    // Three messages of one group are leased for 10 s, and the first is extended to 20 s.
    let mut w = world(&[A, A, A]);
    w.args.invisible_ms = 10_000;
    let handles = refs(&w.pop());
    assert_eq!(
        w.change(handles[0], 20_000),
        ChangeOutcome::Changed { pop_time_ms: 1000, invisible_ms: 20_000 }
    );
    w.now = 13_000;
    assert!(w.pop().messages.is_empty());
    w.restart(true);
    assert!(w.pop().messages.is_empty());
    w.now = 20_999;
    assert!(w.pop().messages.is_empty());
    w.now = 21_000;
    assert_eq!(attempts(&w.pop()), [(0, 2), (1, 2), (2, 2)]);
}

#[test]
fn a_batch_cut_short_continues_only_when_it_is_done() {
    let mut w = world(&[A, A, A]);
    let first = w.pop_max(2);
    w.now += 100;
    let second = w.pop_max(1);
    assert_eq!(attempts(&second), [(0, 2)]);
    assert!(w.pop().messages.is_empty(), "1 has expired, but 0 is open");
    assert_eq!(
        w.ack(refs(&first)[1]),
        AckOutcome::Acked { wake: false },
        "late, but not yet redelivered"
    );
    w.ack(refs(&second)[0]);
    assert_eq!(attempts(&w.pop()), [(2, 1)]);
}

#[test]
fn a_failed_message_blocks_new_ones_until_it_is_done() {
    let mut w = world(&[A; 8]);
    for attempt in 1..=3 {
        let batch = w.pop_max(3);
        let expected: &[_] = if attempt == 1 { &[(0, 1), (1, 1), (2, 1)] } else { &[(0, attempt)] };
        assert_eq!(attempts(&batch), expected);
        refs(&batch)[1..].iter().for_each(|done| _ = w.ack(*done));
        assert!(w.pop_max(3).messages.is_empty());
        w.now += 100;
        w.restart(true);
    }
    let next = w.pop_max(3);
    assert_eq!(next.dead.iter().map(|dead| dead.offset).collect::<Vec<_>>(), [0]);
    assert_eq!(attempts(&next), [(3, 1), (4, 1)], "a dead letter blocks nothing");
}

#[test]
fn new_messages_wait_for_redelivered_ones_of_their_group() {
    let mut w = world(&[A, B, A]);
    w.pop();
    w.now += 100;
    w.topic.send(0, Verdict::Deliver, Some(A));
    w.topic.send(0, Verdict::Deliver, Some(B));
    assert_eq!(attempts(&w.pop_max(3)), [(0, 2), (2, 2), (1, 2)]);
    assert!(w.pop().messages.is_empty(), "3 and 4 wait for their groups");
    w.now += 100;
    let again = w.pop_max(32);
    assert_eq!(attempts(&again), [(0, 3), (2, 3), (1, 3)]);
    refs(&again).into_iter().for_each(|done| _ = w.ack(done));
    assert_eq!(attempts(&w.pop_max(32)), [(3, 1), (4, 1)]);
}

#[test]
fn messages_without_a_group_form_one() {
    let mut w = World::new(Topic::with(&[3, 2]), true);
    let popped = w.pop_max(1);
    assert_eq!(popped.messages[0].queue, 0);
    let other = w.pop_max(32);
    assert!(other.messages.iter().all(|m| m.queue == 1), "per queue");
    assert_eq!(other.messages.len(), 2);
}

#[test]
fn a_deferred_message_was_never_delivered() {
    let mut w = world(&[A, A]);
    w.pop_max(1);
    w.pop();
    assert!(w.ledger.get(0, 1).unwrap().is_deferred());
    let forged = DeliveryRef { queue: 0, offset: 1, pop_time_ms: 0 };
    assert_eq!(w.ack(forged), AckOutcome::Stale);
    assert_eq!(w.change(forged, 50), ChangeOutcome::Stale);
}

#[test]
fn deferring_is_bounded_by_twenty_times_the_in_flight_limit() {
    let mut w = world(&[A; 50]);
    w.args.in_flight_max = 2;
    let first = w.pop_max(1);
    let second = w.pop_max(32);
    assert!(second.messages.is_empty());
    assert_eq!((second.rest, w.ledger.iter().count(), w.ledger.next(0)), (0, 41, Some(41)));
    assert_eq!(w.ack(refs(&first)[0]), AckOutcome::Acked { wake: true });
    assert_eq!(offsets(&w.pop()), [1, 2]);
}

#[test]
fn a_dead_letter_frees_its_successors_in_the_same_pop() {
    let mut w = world(&[A, A]);
    w.args.max_attempts = 1;
    w.pop_max(1);
    w.pop();
    w.now += 100;
    w.args.dead_letter = false;
    assert!(w.pop_max(32).messages.is_empty(), "no dead letter, no successor");
    w.args.dead_letter = true;
    let popped = w.pop();
    assert_eq!(popped.dead.iter().map(|m| m.offset).collect::<Vec<_>>(), [0]);
    assert_eq!(attempts(&popped), [(1, 1)]);
}

#[test]
fn a_message_awaiting_dead_lettering_blocks_new_ones() {
    let mut w = world(&[A, A]);
    w.args.max_attempts = 1;
    let handles = refs(&w.pop());
    w.suspend(handles[0], 100);
    w.now += 100;
    w.topic.send(0, Verdict::Deliver, Some(A));
    w.args.dead_letter = false;
    assert_eq!(attempts(&w.pop()), [(0, 1)], "1 has no attempt left, 2 comes after it");
    assert!(w.ledger.get(0, 2).unwrap().is_deferred());
}

#[test]
fn blocked_groups_survive_a_restart() {
    let mut w = world(&[A, A, B, B]);
    let first = w.pop_max(1);
    w.pop_max(1);
    w.restart(true);
    assert!(w.pop_max(32).messages.is_empty());
    w.topic.send(0, Verdict::Deliver, Some(A));
    w.topic.send(0, Verdict::Deliver, Some(B));
    assert!(w.pop().messages.is_empty());
    w.ack(refs(&first)[0]);
    assert_eq!(offsets(&w.pop()), [1, 4]);
}

#[test]
fn a_group_that_becomes_ordered_keeps_order_among_open_messages() {
    let mut w = World::new(Topic::grouped(&[A, A, B, A]), false);
    w.pop_max(3);
    w.restart(true);
    w.ledger.ack(w.now, DeliveryRef { queue: 0, offset: 9, pop_time_ms: 9 }, &mut Vec::new());
    let popped =
        w.ledger.pick(&w.args.request(), &w.args.allowance(), &mut w.topic, &mut Vec::new());
    assert!(popped.messages.is_empty(), "3 waits for 0 and 1");
}

#[test]
fn a_group_that_is_no_longer_ordered_delivers_deferred_messages() {
    let mut w = world(&[A, A, A]);
    w.pop_max(1);
    w.pop_max(32);
    w.restart(false);
    assert_eq!(attempts(&w.pop()), [(1, 1), (2, 1)]);
}

#[test]
fn the_longest_waiting_group_comes_first() {
    let mut w = world(&[A, B]);
    let handles = refs(&w.pop());
    w.change(handles[0], 50);
    w.change(handles[1], 40);
    w.now += 50;
    assert_eq!(offsets(&w.pop_max(1)), [1]);
}

#[test]
fn a_lost_response_is_repeated() {
    let mut w = world(&[A, A, B, A]);
    w.args.attempt = 7;
    let lost = w.pop_max(3);
    assert_eq!(attempts(&lost), [(0, 1), (1, 1), (2, 1)]);
    w.now += 10;
    w.restart(true);
    let again = w.pop_max(32);
    assert_eq!(
        attempts(&again),
        [(0, 1), (1, 1), (2, 1)],
        "the same, not counted twice, and nothing else"
    );
    assert_eq!(again.pop_time_ms + again.invisible_ms, w.now + 100, "for the full time");
    assert_eq!(w.ack(refs(&lost)[0]), AckOutcome::Stale, "the lost handles have no effect");
    assert_eq!(w.ack(refs(&again)[0]), AckOutcome::Acked { wake: false });
    assert_eq!(attempts(&w.pop()), [(1, 1), (2, 1)], "the rest of the batch");
    w.args.attempt = 8;
    assert!(w.pop().messages.is_empty(), "a new receive");
}

#[test]
fn a_lost_response_is_repeated_while_its_leases_last() {
    let mut w = world(&[A, A]);
    (w.args.attempt, w.args.max_attempts) = (7, 3);
    for attempt in 1..=3 {
        assert_eq!(attempts(&w.pop()), [(0, attempt), (1, attempt)]);
        w.now += 99;
        assert_eq!(attempts(&w.pop()), [(0, attempt), (1, attempt)]);
        w.now += 100;
    }
    assert_eq!(
        w.pop().dead.len(),
        2,
        "repeated expiry ends in a dead letter, whatever the attempt id"
    );
}

#[test]
fn a_response_is_repeated_only_for_the_same_client_and_attempt_id() {
    for (holder, attempt) in [(2, 7), (1, 8), (1, 0), (0, 7)] {
        let mut w = world(&[A, B]);
        w.args.attempt = 7;
        w.pop();
        (w.args.holder, w.args.attempt) = (holder, attempt);
        assert!(w.pop().messages.is_empty(), "client {holder}, receive {attempt}");
    }
    let mut w = world(&[A]);
    (w.args.holder, w.args.attempt) = (0, 7);
    w.pop();
    assert!(w.pop().messages.is_empty(), "unknown clients are not one client");
}

#[test]
fn a_response_that_the_client_acted_on_is_not_repeated() {
    let mut w = world(&[A, B]);
    w.args.attempt = 7;
    let heard = w.pop();
    let args = LeaseChange::new(refs(&heard)[0], 500, LeaseEvent::Nack);
    w.with(|w, changes| w.ledger.change(w.now, args, changes));
    assert!(w.pop().messages.is_empty());
}

#[test]
fn a_lost_response_is_not_repeated_while_another_client_leases_a_predecessor() {
    let mut w = world(&[A, A]);
    w.args.attempt = 7;
    w.pop();
    w.now += 100;
    (w.args.holder, w.args.attempt) = (2, 9);
    assert_eq!(attempts(&w.pop_max(1)), [(0, 2)]);
    (w.args.holder, w.args.attempt) = (1, 7);
    assert!(w.pop_max(32).messages.is_empty(), "another client leases 0, which precedes 1");
}

//! One test per rule of the receipt manager's core.

use crate::receipts::common::*;
use waybill_sidecar::receipts::{
    AckOutcome, Cause, ChangeError, ChangeOutcome, Holder, LeaseSettings, Mode, Policy,
    RenewalRule,
    core::{DropReason, Intent, Invisibility, Lookup},
    initial_lease,
};

#[test]
fn renews_ahead_of_the_deadline_along_the_policy() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    let mut lease_began = world.now;
    let mut lease = LEASE;
    for minutes in [1, 3, 5, 10, 30, 60, 60] {
        let due = lease_began + lease - 10_000;
        world.now = due - 1;
        world.nothing_sent();
        world.now = due;
        let (batch, item) = world.only_item();
        assert_eq!(
            (item.cause, item.invisibility, item.cause.suspends()),
            (Cause::Renewal, Invisibility::For(minutes * MINUTE), false)
        );
        lease_began = world.now;
        lease = minutes * MINUTE;
        world.pass(20);
        world.answer(&batch, &item, lease, Ok(extended(&item.handle, lease)));
        if minutes == 60 {
            break;
        }
    }
    assert_eq!(world.core.counters().renewed, 6);
    // The last step repeats. A lease counts from the request, not from the response.
    world.now = lease_began + lease - 10_000;
    assert_eq!(world.only_item().1.invisibility, Invisibility::For(60 * MINUTE));
}

#[test]
fn releases_with_the_groups_backoff_at_the_time_limit() {
    let mut world = World::with(Policy { renew_max_time_ms: 5 * MINUTE, ..Policy::default() });
    let first = handle(1, 77);
    let mut item = received(first.clone(), Mode::Renew);
    item.reconsume_times = 4;
    let held_since = world.now;
    world.core.register(world.now, HOLDER, RenewalRule::Configured, &[item]);
    for _ in 0..3 {
        world.renew(extended);
    }
    let (batch, item) = world.next_item();
    assert_eq!(
        world.now - held_since,
        5 * MINUTE,
        "not earlier, and not when a renewal would have been due"
    );
    assert_eq!((item.cause, item.invisibility), (Cause::WorkLimit, Invisibility::Backoff(4)));
    let let_go = extended(&item.handle, 30_000);
    world.answer(&batch, &item, 30_000, Ok(let_go.clone()));
    // A late ack still finds the newest handle, until the message is visible again.
    assert_eq!(world.newest(&first), Some(let_go));
    assert_eq!((world.core.stats().let_go, world.core.counters().outlived), (1, 1));
    let told = world.core.take_outlived();
    assert_eq!(
        told.iter().map(|one| (&*one.group, &*one.client, one.limit_ms)).collect::<Vec<_>>(),
        [("group", "client-a", 5 * MINUTE)]
    );
    world.pass(30_100);
    world.nothing_sent();
    assert_eq!((world.tracked(), world.dropped(DropReason::Relinquished)), (0, 1));
}

/// One thread spends two minutes on each of five messages received together. The limit is three
/// minutes.
#[test]
fn time_in_the_clients_buffer_is_not_processing_time() {
    let mut world = World::with(Policy { renew_max_time_ms: 3 * MINUTE, ..Policy::default() });
    let handles: Vec<_> = (0..5).map(|offset| handle(offset, 77)).collect();
    let received: Vec<_> =
        handles.iter().map(|handle| received(handle.clone(), Mode::Renew)).collect();
    world.core.register(world.now, HOLDER, RenewalRule::Configured, &received);
    let begun = world.now;
    for (nth, handle) in (1..).zip(&handles) {
        while world.now < begun + nth * 2 * MINUTE {
            for batch in world.batches() {
                for item in &batch.items {
                    let Invisibility::For(ms) = item.invisibility else {
                        panic!("{item:?} after {} ms", world.now - begun)
                    };
                    world.settle(&batch, item, ms, Ok(extended(&item.handle, ms)));
                }
                world.core.end_request(batch.lane);
            }
            world.pass(100);
        }
        let ack = world.begin_ack(handle);
        world.end_ack(&ack, AckOutcome::Done);
    }
    assert_eq!((world.tracked(), world.core.counters().outlived), (0, 0));
}

#[test]
fn a_group_may_have_a_limit_of_its_own() {
    let mut world = World::with(Policy { renew_max_time_ms: 5 * MINUTE, ..Policy::default() });
    world.core.set_work_limit("group", 20_000);
    world.hold(&handle(1, 77), Mode::Renew);
    let held_since = world.now;
    let (batch, item) = world.next_item();
    assert_eq!((world.now - held_since, item.cause), (20_000, Cause::WorkLimit));
    // A raised limit applies to existing leases.
    world.answer(&batch, &item, 0, Err(ChangeError::Busy));
    world.core.set_work_limit("group", 0);
    assert_eq!(world.next_item().1.cause, Cause::Renewal);
}

#[test]
fn a_lease_shorter_than_the_lead_is_renewed_at_half_time() {
    let mut world = World::new();
    let mut short = handle(1, 77);
    short.invisible_time = 4_000;
    world.hold(&short, Mode::Renew);
    world.pass(1_999);
    world.nothing_sent();
    world.pass(1);
    world.only_item();
}

#[test]
fn a_kept_handle_is_never_renewed_and_forgotten_when_its_lease_is_over() {
    let mut world = World::new();
    let kept = handle(1, 77);
    world.hold(&kept, Mode::Keep);
    for _ in 0..60 {
        world.pass(999);
        world.nothing_sent();
        assert_eq!(world.newest(&kept), Some(kept.clone()));
    }
    world.pass(160);
    world.nothing_sent();
    assert_eq!((world.tracked(), world.dropped(DropReason::Expired)), (0, 1));
    assert_eq!(world.core.next_wake(world.now), None, "nothing left to wake for");
}

#[test]
fn a_lease_is_found_by_any_of_its_handles_and_by_message_id() {
    let mut world = World::new();
    let first = handle(1, 1_000);
    world.hold(&first, Mode::Renew);
    let second = world.renew(moved);
    let third = world.renew(moved);
    for known in [&first, &second, &third] {
        assert_eq!(world.newest(known), Some(third.clone()));
    }
    assert_eq!(world.core.newest(HOLDER, Lookup::MessageId("id-1")), Some(third.clone()));
    // Another client finds the lease by handle, but not by message id.
    let other = Holder { client: "client-b", ..HOLDER };
    assert_eq!(world.core.newest(other, Lookup::MessageId("id-1")), None);
    assert_eq!(world.core.newest(other, Lookup::Handle(&first)), Some(third));
    // Another group or topic does not find it.
    assert_eq!(
        world.core.newest(Holder { group: "other", ..HOLDER }, Lookup::Handle(&first)),
        None
    );
    assert_eq!(
        world.core.newest(Holder { topic: "other", ..HOLDER }, Lookup::Handle(&first)),
        None
    );
    assert_eq!(
        world.core.newest(Holder { topic: "other", ..HOLDER }, Lookup::MessageId("id-1")),
        None
    );
    // Handles of earlier or later deliveries do not match.
    assert_eq!(world.newest(&handle(1, 999)), None);
    assert_eq!(world.newest(&handle(1, 1_000_000)), None);
    assert_eq!(world.newest(&handle(2, 1_000)), None);
}

#[test]
fn the_newest_handle_keeps_all_its_parts() {
    let mut world = World::new();
    for commit_log_offset in [None, Some(0), Some(i64::MAX)] {
        let mut odd = handle(1, 1);
        odd.offset = i64::MAX;
        odd.commit_log_offset = commit_log_offset;
        odd.queue_id = i32::MIN;
        odd.start_offset = -5;
        odd.topic_type = waybill_protocol::handle::TopicType::RetryV2;
        world.hold(&odd, Mode::Renew);
        assert_eq!(world.newest(&odd), Some(odd.clone()));
        let begun = world.begin_ack(&odd);
        world.end_ack(&begun, AckOutcome::Done);
    }
}

#[test]
fn a_newer_delivery_replaces_the_older_of_any_holder() {
    let mut world = World::new();
    let (old, new) = (handle(1, 100), handle(1, 200));
    world.hold(&old, Mode::Renew);
    let stale = world.begin_ack(&old);
    let other = Holder { client: "client-b", ..HOLDER };
    assert_eq!(world.hold_for(other, &new, Mode::Renew).tracked, 1);
    assert_eq!((world.tracked(), world.dropped(DropReason::Replaced)), (1, 1));
    assert_eq!((world.newest(&old), world.newest(&new)), (None, Some(new.clone())));
    // The ack of the old delivery ends; the new one is untouched.
    world.end_ack(&stale, AckOutcome::Done);
    assert_eq!(world.newest(&new), Some(new.clone()));
    // A late registration of the old delivery has no effect.
    assert_eq!(world.hold(&old, Mode::Renew).tracked, 1);
    assert_eq!((world.tracked(), world.newest(&new)), (1, Some(new)));
}

#[test]
fn registering_a_tracked_delivery_again_changes_nothing() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    let newest = world.renew(extended);
    let begun = world.begin_ack(&first);
    assert_eq!(world.hold(&first, Mode::Keep).tracked, 1);
    assert_eq!((world.tracked(), world.newest(&first)), (1, Some(newest)));
    world.end_ack(&begun, AckOutcome::Done);
    assert_eq!(world.tracked(), 0, "the ack that had begun before is that of this delivery");
}

#[test]
fn transient_failures_get_limited_retries_with_the_last_near_the_deadline() {
    for error in
        [ChangeError::Busy, ChangeError::Timeout, ChangeError::Unavailable, ChangeError::Other]
    {
        let mut world = World::new();
        let first = handle(1, 77);
        world.hold(&first, Mode::Renew);
        let deadline = world.now + LEASE;
        let mut tried = Vec::new();
        for _ in 0..4 {
            let (batch, item) = world.next_item();
            assert_eq!(
                (item.cause, item.invisibility, &item.handle),
                (Cause::Renewal, Invisibility::For(MINUTE), &first)
            );
            tried.push(deadline - world.now);
            world.answer(&batch, &item, MINUTE, Err(error));
        }
        // Delays grow, and the last retry comes one second before the deadline.
        assert_eq!(tried, [10_000, 8_800, 6_600, 1_000], "{error:?}");
        assert_eq!(world.core.counters().failed(error), 4);
        // An abandoned lease is not renewed, but can be found until it expires.
        assert_eq!(world.core.stats().gave_up, 1);
        assert_eq!(world.newest(&first), Some(first.clone()));
        world.now = deadline;
        world.nothing_sent();
        assert_eq!((world.tracked(), world.dropped(DropReason::RenewalFailed)), (0, 1));
    }
}

#[test]
fn a_success_forgives_earlier_failures() {
    let mut world = World::new();
    world.hold(&handle(1, 77), Mode::Renew);
    for _ in 0..3 {
        for _ in 0..3 {
            let (batch, item) = world.next_item();
            world.answer(&batch, &item, MINUTE, Err(ChangeError::Busy));
        }
        world.renew(extended);
    }
    assert_eq!((world.tracked(), world.core.stats().gave_up), (1, 0));
}

#[test]
fn a_dead_handle_is_dropped_a_refused_one_is_only_not_renewed() {
    let mut world = World::new();
    world.hold(&handle(1, 77), Mode::Renew);
    let (batch, item) = world.next_item();
    world.answer(&batch, &item, MINUTE, Err(ChangeError::Gone));
    assert_eq!((world.tracked(), world.dropped(DropReason::Gone)), (0, 1));

    world.hold(&handle(2, 77), Mode::Renew);
    let (batch, item) = world.next_item();
    world.answer(&batch, &item, MINUTE, Err(ChangeError::Refused));
    assert_eq!(world.core.stats().gave_up, 1);
    world.pass(9_000);
    world.nothing_sent();
    assert!(world.newest(&handle(2, 77)).is_some());
}

#[test]
fn each_entry_of_a_batch_has_its_own_result() {
    let mut world = World::new();
    for offset in 1..=5 {
        world.hold(&handle(offset, 77), Mode::Renew);
    }
    world.pass(LEASE - 10_000);
    let batches = world.batches();
    assert_eq!(batches.len(), 1);
    let batch = &batches[0];
    let result = |offset, handle| match offset {
        1 => Ok(extended(handle, MINUTE)),
        2 => Err(ChangeError::Gone),
        3 => Err(ChangeError::Busy),
        4 => Err(ChangeError::Refused),
        _ => Ok(moved(handle, MINUTE)),
    };
    for item in &batch.items {
        world.settle(batch, item, MINUTE, result(item.handle.offset, &item.handle));
    }
    world.core.end_request(batch.lane);
    let newest = |offset| world.newest(&handle(offset, 77));
    assert_eq!(newest(1), Some(extended(&handle(1, 77), MINUTE)));
    assert_eq!(newest(2), None);
    assert_eq!(newest(3), Some(handle(3, 77)));
    assert_eq!(newest(4), Some(handle(4, 77)));
    assert_eq!(newest(5), Some(moved(&handle(5, 77), MINUTE)));
    assert_eq!((world.core.counters().renewed, world.core.stats().in_flight), (2, 0));
}

#[test]
fn batches_are_per_group_topic_and_broker_and_no_larger_than_allowed() {
    let mut world =
        World::with(Policy { max_batch: 4, max_requests_per_broker: 100, ..Policy::default() });
    for (group, topic, broker, count) in [
        ("g1", "t1", "b1", 10),
        ("g1", "t1", "b2", 3),
        ("g1", "t2", "b1", 1),
        ("g2", "t1", "b1", 5),
    ] {
        for offset in 0..count {
            let mut handle = handle(offset, 77);
            handle.broker_name = broker.to_owned();
            world.hold_for(Holder { client: "c", group, topic }, &handle, Mode::Renew);
        }
    }
    world.pass(LEASE - 10_000);
    let mut seen: Vec<(String, String, String, usize)> = world
        .batches()
        .iter()
        .map(|batch| {
            assert!(batch.items.iter().all(|item| *item.handle.broker_name == *batch.broker));
            (
                batch.group.to_string(),
                batch.topic.to_string(),
                batch.broker.to_string(),
                batch.items.len(),
            )
        })
        .collect();
    seen.sort();
    let row = |g: &str, t: &str, b: &str, n| (g.to_owned(), t.to_owned(), b.to_owned(), n);
    let expected = [
        row("g1", "t1", "b1", 2),
        row("g1", "t1", "b1", 4),
        row("g1", "t1", "b1", 4),
        row("g1", "t1", "b2", 3),
        row("g1", "t2", "b1", 1),
        row("g2", "t1", "b1", 1),
        row("g2", "t1", "b1", 4),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn a_broker_that_does_not_answer_delays_no_other_and_the_most_urgent_go_first() {
    let policy = Policy { max_batch: 1, max_requests_per_broker: 2, ..Policy::default() };
    let mut world = World::with(policy);
    let mut elsewhere = handle(100, 77);
    elsewhere.broker_name = "broker-b".to_owned();
    for offset in 0..6 {
        let mut handle = handle(offset, 77);
        handle.invisible_time = LEASE - offset * 500;
        world.hold(&handle, Mode::Renew);
    }
    world.hold(&elsewhere, Mode::Renew);
    world.pass(LEASE - 10_000);
    let batches = world.batches();
    let offsets: Vec<i64> = batches.iter().map(|batch| batch.items[0].handle.offset).collect();
    assert_eq!(
        offsets,
        [5, 4, 100],
        "two for the first broker, the earliest deadlines; one for the other"
    );
    assert_eq!((world.core.stats().due, world.core.requests()), (4, 3));
    assert_eq!(world.core.next_wake(world.now), None, "woken by the end of a request, not by time");
    world.answer(&batches[1], &batches[1].items[0].clone(), MINUTE, Ok(handle(4, 77)));
    assert_eq!(world.only_item().1.handle.offset, 3);
    // The broker stops responding. Leases that expire in the queue count as late and are never
    // sent.
    world.pass(20_000);
    world.core.end_request(batches[0].lane);
    world.nothing_sent();
    assert_eq!(world.dropped(DropReason::Late), 3);
}

#[test]
fn an_ack_forgets_the_handle_only_when_done_or_no_longer_valid() {
    let mut world = World::new();
    for (outcome, stays) in
        [(AckOutcome::Done, false), (AckOutcome::Gone, false), (AckOutcome::Failed, true)]
    {
        let first = handle(1, 77);
        world.hold(&first, Mode::Renew);
        let begun = world.begin_ack(&first);
        assert!(!begun.wait);
        world.end_ack(&begun, outcome);
        assert_eq!(world.newest(&first).is_some(), stays, "{outcome:?}");
    }
    // The remaining lease is renewed as usual.
    world.renew(extended);
}

#[test]
fn nothing_is_sent_while_an_ack_is_in_flight() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    let (one, two) = (world.begin_ack(&first), world.begin_ack(&first));
    world.pass(LEASE - 5_000);
    world.core.client_lost(world.now, HOLDER.client, None);
    world.nothing_sent();
    world.end_ack(&one, AckOutcome::Failed);
    world.nothing_sent();
    world.end_ack(&two, AckOutcome::Failed);
    assert_eq!(world.only_item().1.cause, Cause::Release);
}

#[test]
fn an_extending_change_continues_with_the_new_handle_from_the_new_deadline() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    world.pass(30_000);
    let begun = world.begin(&first, Intent::Change).unwrap();
    let changed = moved(&first, 5 * MINUTE);
    world.end_change(&begun, 5 * MINUTE, ChangeOutcome::Extended(changed.clone()));
    assert_eq!(world.newest(&first), Some(changed.clone()));
    world.pass(5 * MINUTE - 10_001);
    world.nothing_sent();
    world.pass(1);
    let (_, item) = world.only_item();
    assert_eq!((item.cause, item.handle), (Cause::Renewal, changed));
}

#[test]
fn a_negative_ack_ends_renewal() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    let begun = world.begin(&first, Intent::Change).unwrap();
    let changed = moved(&first, 90_000);
    world.end_change(&begun, 90_000, ChangeOutcome::Relinquished(changed.clone()));
    // The client chose the backoff, so the lease is neither renewed nor released when it leaves.
    world.pass(85_000);
    world.core.client_lost(world.now, HOLDER.client, None);
    world.nothing_sent();
    // Until then old handles find the new one, so that an ack with an old handle is not an OK
    // without effect.
    assert_eq!(world.newest(&first), Some(changed));
    world.pass(5_100);
    world.nothing_sent();
    assert_eq!(world.tracked(), 0);
}

/// Despite a broker stall, the message is redelivered after the requested delay.
#[test]
fn a_negative_ack_that_failed_is_repeated_and_nothing_renewed() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    let begun = world.begin(&first, Intent::Change).unwrap();
    world.end_change(&begun, 30_000, ChangeOutcome::NackPending);
    let given_back = world.now;
    for _ in 0..5 {
        let (batch, item) = world.next_item();
        let left = given_back + 30_000 - world.now;
        assert_eq!(
            (item.cause, item.invisibility, item.cause.suspends()),
            (Cause::NACK, Invisibility::For(left), false)
        );
        world.answer(&batch, &item, left, Err(ChangeError::Timeout));
        // The client's departure changes nothing.
        world.core.client_lost(world.now, HOLDER.client, None);
        world.core.client_returned(world.now, HOLDER.client);
    }
    let (batch, item) = world.next_item();
    let left = given_back + 30_000 - world.now;
    world.answer(&batch, &item, left, Ok(extended(&first, left)));
    assert_eq!((world.core.stats().let_go, world.core.stats().returning), (1, 0));
    world.pass(left + 100);
    world.nothing_sent();
    assert_eq!((world.tracked(), world.dropped(DropReason::Relinquished)), (0, 1));
}

#[test]
fn a_failed_change_changes_nothing() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    let begun = world.begin(&first, Intent::Change).unwrap();
    world.pass(1_000);
    world.end_change(&begun, MINUTE, ChangeOutcome::Failed);
    assert_eq!(world.newest(&first), Some(first.clone()));
    let begun = world.begin(&first, Intent::Change).unwrap();
    world.end_change(&begun, MINUTE, ChangeOutcome::Gone);
    assert_eq!(world.tracked(), 0);
}

#[test]
fn flipping_the_switch_keeps_the_terms_of_earlier_pops() {
    let settings = |grpc_renew| LeaseSettings {
        grpc_renew,
        group_renew: None,
        default_invisible_ms: MINUTE,
        consume_timeout_minutes: 15,
        max_invisible_ms: 720 * MINUTE,
    };
    let mut world = World::new();
    for (offset, renew) in [(1, true), (2, false), (3, true)] {
        let (mode, invisible_ms) = initial_lease(RenewalRule::Configured, &settings(renew));
        let mut handle = handle(offset, 77);
        handle.invisible_time = invisible_ms;
        world.hold(&handle, mode);
    }
    world.pass(LEASE - 10_000);
    let batch = world.batches().remove(0);
    let mut renewed: Vec<i64> = batch.items.iter().map(|item| item.handle.offset).collect();
    renewed.sort_unstable();
    assert_eq!(renewed, [1, 3]);
    let mut kept = handle(2, 77);
    kept.invisible_time = 15 * MINUTE;
    assert_eq!(world.newest(&kept), Some(kept.clone()));
}

#[test]
fn the_initial_lease_follows_the_settings() {
    let base = LeaseSettings {
        grpc_renew: true,
        group_renew: None,
        default_invisible_ms: MINUTE,
        consume_timeout_minutes: 15,
        max_invisible_ms: 720 * MINUTE,
    };
    let off = LeaseSettings { grpc_renew: false, ..base };
    assert_eq!(initial_lease(RenewalRule::Configured, &base), (Mode::Renew, MINUTE));
    assert_eq!(initial_lease(RenewalRule::Configured, &off), (Mode::Keep, 15 * MINUTE));
    assert_eq!(initial_lease(RenewalRule::Always, &off), (Mode::Renew, MINUTE));
    // The group's setting overrides the sidecar's.
    assert_eq!(
        initial_lease(RenewalRule::Configured, &LeaseSettings { group_renew: Some(false), ..base })
            .0,
        Mode::Keep
    );
    assert_eq!(
        initial_lease(RenewalRule::Configured, &LeaseSettings { group_renew: Some(true), ..off }).0,
        Mode::Renew
    );
    // The duration is always positive and within the maximum.
    let odd = |minutes| LeaseSettings { consume_timeout_minutes: minutes, ..off };
    assert_eq!(initial_lease(RenewalRule::Configured, &odd(i64::MAX)).1, 720 * MINUTE);
    assert_eq!(initial_lease(RenewalRule::Configured, &odd(-1)).1, 1);
}

#[test]
fn remoting_clients_are_always_renewed() {
    let mut world = World::new();
    world.core.register(
        world.now,
        HOLDER,
        RenewalRule::Always,
        &[received(handle(1, 77), Mode::Keep)],
    );
    world.renew(extended);
}

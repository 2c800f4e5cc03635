//! Tests the core's releases, limits and drains when clients leave.

use crate::receipts::common::*;
use waybill_sidecar::receipts::{
    AckOutcome, Cause, ChangeError, DrainPolicy, Holder, Mode, Policy, RenewalRule,
    core::{DropReason, Intent, Invisibility, Lookup},
};

#[test]
fn leases_are_released_at_once_when_a_client_leaves() {
    let mut world = World::with(Policy { clear_invisible_ms: 1_500, ..Policy::default() });
    for offset in 0..10 {
        let mode = if offset % 2 == 0 { Mode::Renew } else { Mode::Keep };
        world.hold(&handle(offset, 77), mode);
    }
    world.hold_for(Holder { client: "client-b", ..HOLDER }, &handle(50, 77), Mode::Renew);
    world.core.client_lost(world.now, HOLDER.client, None);
    let batches = world.batches();
    assert_eq!((batches.len(), batches[0].items.len()), (1, 10));
    for item in &batches[0].items {
        assert_eq!(
            (item.cause, item.invisibility, item.cause.suspends()),
            (Cause::Release, Invisibility::For(1_500), false)
        );
        assert_eq!(
            item.handle,
            handle(item.handle.offset, 77),
            "unrenewed handles are released unchanged"
        );
        world.settle(&batches[0], item, 1_500, Ok(extended(&item.handle, 1_500)));
    }
    assert_eq!((world.tracked(), world.dropped(DropReason::Released)), (1, 10));
}

#[test]
fn leases_of_many_topics_are_released_in_full_requests() {
    let mut world =
        World::with(Policy { max_batch: 256, max_requests_per_broker: 2, ..Policy::default() });
    // Eight interleaved targets have 500 leases each. Another client has one of each, due later.
    let targets: Vec<_> =
        (0..8).map(|n| (format!("group-{}", n / 4), format!("topic-{}", n % 4))).collect();
    for offset in 0..500 {
        for (group, topic) in &targets {
            world.hold_for(
                Holder { client: "client-a", group, topic },
                &handle(offset, 77),
                Mode::Renew,
            );
        }
    }
    for (group, topic) in &targets {
        world.hold_for(
            Holder { client: "client-b", group, topic },
            &handle(1_000, 77),
            Mode::Renew,
        );
    }
    world.core.client_lost(world.now, "client-a", None);
    let mut sizes = Vec::new();
    while world.tracked() > 8 {
        let batches = world.batches();
        assert!((1..=2).contains(&batches.len()), "only what may be under way");
        for batch in batches {
            sizes.push(batch.items.len());
            for item in &batch.items {
                world.settle(&batch, item, 1_000, Ok(extended(&item.handle, 1_000)));
            }
            world.core.end_request(batch.lane);
        }
        world.pass(1);
    }
    sizes.sort_unstable();
    assert_eq!(sizes, [vec![244; 8], vec![256; 8]].concat());
}

#[test]
fn leaving_one_group_releases_only_its_leases() {
    let mut world = World::new();
    world.hold(&handle(1, 77), Mode::Renew);
    world.hold_for(Holder { group: "other", ..HOLDER }, &handle(1, 77), Mode::Renew);
    world.core.client_lost(world.now, HOLDER.client, Some("other"));
    assert_eq!(&*world.only_item().0.group, "other");
    assert!(!world.hold(&handle(2, 77), Mode::Renew).client_gone);
    assert!(
        world
            .hold_for(Holder { group: "other", ..HOLDER }, &handle(2, 77), Mode::Renew)
            .client_gone
    );
}

#[test]
fn a_release_is_retried_until_done_or_expired() {
    let mut world = World::new();
    world.hold(&handle(1, 77), Mode::Renew);
    let deadline = world.now + LEASE;
    world.core.client_lost(world.now, HOLDER.client, None);
    let mut pauses = Vec::new();
    let mut last = world.now;
    while world.now < deadline - 5_000 {
        let (batch, item) = world.next_item();
        assert_eq!(item.cause, Cause::Release);
        pauses.push(world.now - last);
        last = world.now;
        world.answer(&batch, &item, 1_000, Err(ChangeError::Unavailable));
    }
    assert_eq!(pauses[..6], [0, 500, 1_000, 2_000, 4_000, 5_000]);
    assert!(pauses[6..].iter().all(|pause| *pause == 5_000), "{pauses:?}");
    world.now = deadline + 5_000;
    world.nothing_sent();
    assert_eq!((world.tracked(), world.dropped(DropReason::ReleaseExpired)), (0, 1));
}

#[test]
fn a_returning_client_keeps_its_unreleased_leases() {
    let mut world = World::new();
    for offset in 1..=3 {
        world.hold(&handle(offset, 77), Mode::Renew);
    }
    world.core.client_lost(world.now, HOLDER.client, None);
    let batch = world.batches().remove(0);
    world.core.client_returned(world.now, HOLDER.client);
    // One release succeeds, one fails and one handle is invalid.
    world.settle(&batch, &batch.items[0], 1_000, Ok(extended(&batch.items[0].handle, 1_000)));
    world.settle(&batch, &batch.items[1], 1_000, Err(ChangeError::Timeout));
    world.answer(&batch, &batch.items[2].clone(), 1_000, Err(ChangeError::Gone));
    assert_eq!(
        (world.tracked(), world.dropped(DropReason::Released), world.dropped(DropReason::Gone)),
        (1, 1, 1)
    );
    let (_, item) = world.next_item();
    assert_eq!((item.cause, &item.handle), (Cause::Renewal, &batch.items[1].handle));
    // The client keeps the messages it receives from now on.
    assert!(!world.hold(&handle(9, 77), Mode::Renew).client_gone);
}

#[test]
fn messages_for_a_departed_client_are_released_without_counting_an_attempt() {
    let mut world = World::new();
    world.core.client_lost(world.now, HOLDER.client, None);
    let registered = world.hold(&handle(1, 77), Mode::Renew);
    assert!(registered.client_gone);
    let (_, item) = world.only_item();
    assert_eq!((item.cause, item.cause.suspends()), (Cause::Undelivered, true));
    // The lost mark expires.
    world.pass(60_000);
    assert!(!world.hold(&handle(2, 77), Mode::Renew).client_gone);
}

/// A poll that began before the client left may return messages until it ends.
#[test]
fn a_departure_is_remembered_for_as_long_as_a_poll_may_last() {
    let mut world = World::with(Policy { remember_gone_ms: 640_000, ..Policy::default() });
    world.core.client_lost(world.now, HOLDER.client, None);
    world.pass(639_999);
    assert!(world.hold(&handle(1, 77), Mode::Renew).client_gone);
    world.pass(1);
    assert!(!world.hold(&handle(2, 77), Mode::Renew).client_gone, "another client with that name");
}

#[test]
fn unwritten_messages_are_released_whether_tracked_or_not() {
    let mut world = World::new();
    let (tracked, unknown, older) = (handle(1, 77), handle(2, 77), handle(3, 60));
    world.hold(&tracked, Mode::Renew);
    world.hold(&handle(3, 77), Mode::Renew);
    world.core.release_undelivered(
        world.now,
        HOLDER,
        RenewalRule::Configured,
        vec![tracked.clone(), unknown.clone(), older],
    );
    let batch = world.batches().remove(0);
    let mut handles: Vec<_> = batch.items.iter().map(|item| item.handle.clone()).collect();
    handles.sort_by_key(|handle| handle.offset);
    assert_eq!(handles, [tracked, unknown], "the handle of a past delivery matches nothing");
    assert!(batch.items.iter().all(|item| item.cause == Cause::Undelivered));
    // A client that comes back does not get them: it never saw them.
    world.core.client_returned(world.now, HOLDER.client);
    for item in &batch.items {
        world.settle(&batch, item, 1_000, Err(ChangeError::Busy));
    }
    world.core.end_request(batch.lane);
    world.pass(1_000);
    assert_eq!(world.batches()[0].items.len(), 2);
}

#[test]
fn a_drain_releases_everything() {
    let mut world = World::new();
    for offset in 0..5 {
        world.hold(&handle(offset, 77), if offset == 0 { Mode::Keep } else { Mode::Renew });
    }
    let acking = world.begin_ack(&handle(4, 77));
    world.core.drain(DrainPolicy::Release);
    assert_eq!(world.core.release(world.now, 0, 3), Some(3));
    assert_eq!(world.core.release(world.now, 3, 100), None);
    assert_eq!(world.batches()[0].items.len(), 4);
    // An ack in flight takes precedence. If it fails, the release goes ahead.
    world.end_ack(&acking, AckOutcome::Failed);
    assert_eq!(world.only_item().1.cause, Cause::Stopped);
    // Last-moment pops are released too, even for a client that returns.
    world.core.client_returned(world.now, HOLDER.client);
    assert!(world.hold(&handle(9, 77), Mode::Renew).client_gone);
    assert_eq!(world.only_item().1.cause, Cause::Undelivered);
}

#[test]
fn a_drain_can_leave_all_leases_to_expire() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.hold(&first, Mode::Renew);
    world.hold_for(Holder { client: "gone", ..HOLDER }, &handle(2, 77), Mode::Renew);
    world.core.client_lost(world.now, "gone", None);
    world.core.drain(DrainPolicy::LeaveToLease);
    assert_eq!(
        world.only_item().1.cause,
        Cause::Release,
        "a lost client's leases are still released"
    );
    world.pass(LEASE - 1);
    world.nothing_sent();
    assert!(world.newest(&first).is_some(), "acks are still accepted");
    world.pass(101);
    world.nothing_sent();
    assert_eq!(world.newest(&first), None);
}

#[test]
fn names_and_queues_are_forgotten_with_their_last_handle() {
    let mut world = World::new();
    for round in 0..50 {
        let client = format!("client-{round}");
        let topic = format!("topic-{round}");
        let holder = Holder { client: &client, group: "group", topic: &topic };
        world.hold_for(holder, &handle(1, 77), Mode::Renew);
        assert_eq!(world.core.stats().clients, 1);
        let begun =
            world.core.begin(holder, Lookup::Handle(&handle(1, 77)), Intent::Finish).unwrap();
        world.end_ack(&begun, AckOutcome::Done);
        assert_eq!((world.core.stats().clients, world.core.stats().tracked), (0, 0));
    }
    assert_eq!(world.core.next_wake(world.now), None);
    world.core.client_lost(world.now, "nobody", None);
    assert_eq!(world.core.stats().clients, 1, "remembered as gone");
    world.pass(60_000);
    world.core.client_lost(world.now, "somebody", None);
    assert_eq!(world.core.stats().clients, 1, "nobody is forgotten");
    world.core.client_returned(world.now, "somebody");
    assert_eq!(world.core.stats().clients, 0);
}

#[test]
fn an_unwritten_message_that_is_received_again_is_kept() {
    let mut world = World::new();
    let first = handle(1, 77);
    world.core.release_undelivered(world.now, HOLDER, RenewalRule::Configured, vec![first.clone()]);
    // The client repeats its receive; the broker answers with the same delivery.
    assert!(!world.hold(&first, Mode::Renew).client_gone);
    world.nothing_sent();
    world.renew(extended);
    // An older delivery of the message changes nothing, and neither does one for a client that is
    // gone.
    world.core.release_undelivered(world.now, HOLDER, RenewalRule::Configured, vec![first.clone()]);
    world.hold(&handle(1, 60), Mode::Renew);
    world.core.client_lost(world.now, HOLDER.client, None);
    assert!(world.hold(&first, Mode::Renew).client_gone);
    assert_eq!(world.only_item().1.cause, Cause::Undelivered);
}

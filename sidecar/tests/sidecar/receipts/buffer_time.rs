//! Leases that are not renewed, and the time that their jobs spend in a client's buffer.

use std::collections::VecDeque;

use waybill_protocol::handle::ReceiptHandle;
use waybill_sidecar::receipts::{
    AckOutcome, Cause, ChangeError, ChangeOutcome, InheritedLease, Mode,
    core::{DropReason, Intent, Invisibility},
};

use super::common::{HOLDER, LEASE, World, extended, handle};

/// Runs the table until `end` with a broker that grants all. Returns the number of extensions.
fn run_until(world: &mut World, end: i64) -> usize {
    let mut extensions = 0;
    while let Some(wake) = world.core.next_wake(world.now).filter(|wake| *wake <= end) {
        world.now = world.now.max(wake);
        for batch in world.batches() {
            for item in &batch.items {
                let Invisibility::AtLeast(ms) = item.invisibility else { panic!("{item:?}") };
                assert_eq!(item.cause, Cause::BufferTime { may_be_stuck: false });
                world.settle(&batch, item, ms, Ok(extended(&item.handle, ms)));
                extensions += 1;
            }
            world.core.end_request(batch.lane);
        }
    }
    world.now = end;
    extensions
}

fn run_for(world: &mut World, ms: i64) -> usize {
    run_until(world, world.now + ms)
}

#[track_caller]
fn ack(world: &mut World, job: &ReceiptHandle) {
    let begun = world.begin_ack(job);
    world.end_ack(&begun, AckOutcome::Done);
}

fn deliver(world: &mut World, broker: &str, count: i64) -> Vec<ReceiptHandle> {
    let at_broker = |offset| ReceiptHandle { broker_name: broker.into(), ..handle(offset, 77) };
    let jobs: Vec<_> = (0..count).map(at_broker).collect();
    for job in &jobs {
        world.hold(job, Mode::Keep);
    }
    jobs
}

/// Runs jobs in this order on a pool. Panics if a lease has expired before its ack.
fn work(
    world: &mut World,
    jobs: Vec<ReceiptHandle>,
    threads: usize,
    work_ms: impl Fn(i64) -> i64,
) -> usize {
    let mut buffer = VecDeque::from(jobs);
    let mut running = Vec::new();
    let mut extensions = 0;
    loop {
        while running.len() < threads
            && let Some(job) = buffer.pop_front()
        {
            running.push((world.now + work_ms(job.offset), job));
        }
        running.sort_by_key(|(end, _)| -end);
        let Some((end, job)) = running.pop() else { return extensions };
        extensions += run_until(world, end);
        ack(world, &job);
    }
}

#[test]
fn no_lease_expires_in_the_buffer_of_any_pool() {
    for threads in [1, 4, 20, 64] {
        for longest_ms in [900, 8_000, 30_000, 50_000, 59_000] {
            for spread_ms in [1, longest_ms] {
                let mut world = World::new();
                let jobs = deliver(&mut world, "a", 64);
                let work_ms = |number: i64| longest_ms - number * number * 7_919 % spread_ms;
                work(&mut world, jobs, threads, work_ms);
                assert_eq!(world.dropped(DropReason::Done), 64);
            }
        }
    }
}

#[test]
fn jobs_that_end_within_their_first_lease_cost_no_request() {
    let mut world = World::new();
    let jobs = deliver(&mut world, "a", 60);
    assert_eq!(work(&mut world, jobs, 20, |_| 15_000), 0);
}

#[test]
fn a_job_that_hangs_gets_one_lease_from_its_start_and_no_more() {
    let mut world = World::new();
    let jobs = deliver(&mut world, "a", 4);
    run_for(&mut world, 30_000);
    ack(&mut world, &jobs[1]);
    assert_eq!(run_for(&mut world, 30_100), 2);
    assert_eq!(world.newest(&jobs[0]), None, "no job was in front of it");
    ack(&mut world, &jobs[3]);
    assert_eq!(run_for(&mut world, LEASE - 30_200), 0);
    assert!(world.newest(&jobs[2]).is_some());
    assert_eq!(run_for(&mut world, 200), 0);
    assert_eq!((world.tracked(), world.dropped(DropReason::Expired)), (0, 2));
}

#[test]
fn a_client_may_buffer_the_responses_of_two_brokers_in_either_order() {
    let mut world = World::new();
    let first = deliver(&mut world, "a", 4);
    world.pass(5);
    let second = deliver(&mut world, "b", 4);
    work(&mut world, [second, first].concat(), 1, |_| 20_000);
}

#[test]
fn the_end_of_a_job_that_has_lost_its_lease_starts_the_next_one() {
    for is_tracked in [true, false] {
        let mut world = World::new();
        let lost = handle(1, 77);
        let next = handle(2, 78);
        if is_tracked {
            world.hold(&lost, Mode::Keep);
        }
        world.hold(&next, Mode::Keep);
        run_for(&mut world, 40_000);
        match world.begin(&lost, Intent::Change) {
            Some(nack) => world.end_change(&nack, 0, ChangeOutcome::Gone),
            None => world.core.record_untracked_end(world.now, HOLDER, lost.pop_time),
        }
        assert_eq!(run_for(&mut world, LEASE - 1_000), 1);
        ack(&mut world, &next);
    }
}

#[test]
fn a_failed_extension_is_repeated() {
    let mut world = World::new();
    let jobs = deliver(&mut world, "a", 2);
    run_for(&mut world, 40_000);
    ack(&mut world, &jobs[0]);
    let (batch, item) = world.next_item();
    world.answer(&batch, &item, 0, Err(ChangeError::Timeout));
    assert_eq!(run_for(&mut world, 45_000), 1);
    ack(&mut world, &jobs[1]);
}

/// Returns jobs from another sidecar, whose leases have 25 s left.
fn inherit(world: &mut World, count: i64) -> Vec<ReceiptHandle> {
    let jobs: Vec<_> = (0..count).map(|offset| handle(offset, 77)).collect();
    for job in jobs.iter().rev() {
        let lease = InheritedLease {
            topic: HOLDER.topic.into(),
            handle: job.clone(),
            reconsume_times: 0,
            left_ms: 25_000,
        };
        world.core.inherit_lease(world.now, HOLDER.client, HOLDER.group, &lease);
    }
    jobs
}

#[test]
fn an_inherited_job_may_have_just_begun_and_gets_one_lease_for_that() {
    let mut world = World::new();
    let jobs = inherit(&mut world, 2);
    assert_eq!(run_for(&mut world, LEASE - 1_000), 2);
    assert!(jobs.iter().all(|job| world.newest(job).is_some()));
    assert_eq!(run_for(&mut world, 1_200), 0);
    assert_eq!(world.dropped(DropReason::Expired), 2);
}

#[test]
fn a_shutdown_waits_for_no_passive_lease() {
    let mut world = World::new();
    world.hold(&handle(1, 77), Mode::Passive);
    assert!(!world.core.has_awaited_leases());
    let kept = handle(2, 77);
    world.hold(&kept, Mode::Keep);
    assert!(world.core.has_awaited_leases());
    ack(&mut world, &kept);
    assert!(!world.core.has_awaited_leases());
}

#[test]
fn an_inherited_lease_is_extended_but_never_released() {
    let mut world = World::new();
    let jobs = inherit(&mut world, 9);
    work(&mut world, jobs[..8].to_vec(), 1, |_| 20_000);
    assert_eq!(world.tracked(), 1);
    world.core.client_lost(world.now, HOLDER.client, None);
    world.nothing_sent();
    assert_eq!(world.tracked(), 0);
}

//! Leases that are not renewed, behind a job that outlasts its own.

use std::collections::BTreeSet;

use waybill_protocol::handle::ReceiptHandle;
use waybill_sidecar::receipts::core::{Invisibility, Limits, RenewalStep};
use waybill_sidecar::receipts::{AckOutcome, Cause, Mode};

use super::common::{HOLDER, LEASE, World, handle};

/// The pop time of the first jobs, by the broker's clock.
const POP_MS: i64 = 77;

/// A client's leases at a Waybill broker.
struct Scene {
    world: World,
    began: i64,
    /// The broker then leaves the deadline of a stuck job as it is.
    has_other_worker: bool,
}

impl Scene {
    fn new(has_other_worker: bool) -> Self {
        let world = World::new();
        Self { began: world.now, world, has_other_worker }
    }

    fn deliver(&mut self, offset: i64) -> ReceiptHandle {
        let job = handle(offset, POP_MS + self.world.now - self.began);
        self.world.hold(&job, Mode::Keep);
        job
    }

    /// Lets time pass. Returns the offsets of the jobs that were reported as stuck.
    fn run_for(&mut self, ms: i64) -> Vec<i64> {
        let limits = Limits { entries: &|_| usize::MAX, work_ms: &|_| None, has_grace: &|_| true };
        let world = &mut self.world;
        let end = world.now + ms;
        let mut stuck = BTreeSet::new();
        while let Some(wake) = world.core.next_wake(world.now).filter(|wake| *wake <= end) {
            world.now = world.now.max(wake);
            let RenewalStep::Send(batch) = world.core.step(world.now, limits) else { continue };
            for item in &batch.items {
                let Invisibility::AtLeast(ms) = item.invisibility else { panic!("{item:?}") };
                let is_stuck = item.cause == Cause::BufferTime { may_be_stuck: true };
                let mut answer = item.handle.clone();
                if is_stuck {
                    stuck.insert(answer.offset);
                }
                if !(is_stuck && self.has_other_worker) {
                    answer.invisible_time = POP_MS + world.now - self.began + ms - answer.pop_time;
                }
                world.settle(&batch, item, ms, Ok(answer));
            }
            world.core.end_request(batch.lane);
        }
        world.now = end;
        Vec::from_iter(stuck)
    }

    #[track_caller]
    fn ack(&mut self, job: &ReceiptHandle) {
        let begun = self.world.begin_ack(job);
        self.world.end_ack(&begun, AckOutcome::Done);
    }
}

#[test]
fn the_buffer_behind_a_long_job_keeps_its_leases_and_that_job_does_not() {
    let mut scene = Scene::new(false);
    let [long, second, third] = [0, 1, 2].map(|offset| scene.deliver(offset));
    assert_eq!(scene.run_for(3 * LEASE + 10_000), [1, 2]);
    assert_eq!(scene.world.newest(&long), None);
    scene.world.core.record_untracked_end(scene.world.now, HOLDER, long.pop_time);
    scene.run_for(LEASE - 1_000);
    scene.ack(&second);
    // The last job has begun now, and hangs.
    assert!(scene.run_for(LEASE + 200).is_empty());
    assert_eq!(scene.world.newest(&third), None);
}

#[test]
fn a_job_behind_an_expired_one_is_stuck_up_to_the_job_timeout() {
    let mut scene = Scene::new(false);
    scene.deliver(0);
    assert!(scene.run_for(LEASE + 200).is_empty());
    scene.deliver(1);
    let timeout_ms = scene.world.core.policy().renew_max_time_ms;
    assert_eq!(scene.run_for(timeout_ms - 1_000), [1]);
    assert_eq!(scene.world.tracked(), 1);
    scene.run_for(1_200);
    assert_eq!(scene.world.tracked(), 0);
}

#[test]
fn a_job_is_not_stuck_behind_its_own_last_attempt() {
    let mut scene = Scene::new(false);
    for _attempt in 0..3 {
        scene.deliver(0);
        assert!(scene.run_for(LEASE + 200).is_empty());
    }
}

#[test]
fn the_end_of_a_later_job_shows_that_the_earlier_ones_have_begun() {
    let mut scene = Scene::new(false);
    let jobs = [0, 1, 2].map(|offset| scene.deliver(offset));
    scene.ack(&jobs[2]);
    assert!(scene.run_for(LEASE + 200).is_empty());
    scene.deliver(3);
    assert!(scene.run_for(LEASE + 200).is_empty());
    assert_eq!(scene.world.tracked(), 0);
}

#[test]
fn a_lease_that_the_broker_has_not_extended_is_still_saved_by_a_last_minute_end() {
    let mut scene = Scene::new(true);
    let [first, second] = [0, 1].map(|offset| scene.deliver(offset));
    assert_eq!(scene.run_for(LEASE - 1_000), [1]);
    scene.ack(&first);
    scene.run_for(LEASE - 1_000);
    let newest = scene.world.newest(&second).expect("a lease");
    assert_eq!(newest.invisible_time, 2 * LEASE - 1_000);
}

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
}

impl Scene {
    fn new() -> Self {
        let world = World::new();
        Self { began: world.now, world }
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
                answer.invisible_time = POP_MS + world.now - self.began + ms - answer.pop_time;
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
fn the_jobs_behind_a_long_one_are_reported_and_expire_with_it() {
    let mut scene = Scene::new();
    for offset in 0..3 {
        scene.deliver(offset);
    }
    assert_eq!(scene.run_for(LEASE + 200), [1, 2]);
    assert_eq!(scene.world.tracked(), 0);
}

#[test]
fn a_job_behind_an_expired_one_is_reported_and_expires_in_time() {
    let mut scene = Scene::new();
    scene.deliver(0);
    assert!(scene.run_for(LEASE + 200).is_empty());
    scene.deliver(1);
    assert_eq!(scene.run_for(LEASE + 200), [1]);
    assert_eq!(scene.world.tracked(), 0);
}

#[test]
fn the_late_end_of_an_expired_job_gives_the_next_one_a_whole_lease() {
    let mut scene = Scene::new();
    let long = scene.deliver(0);
    scene.run_for(LEASE + 200);
    let next = scene.deliver(1);
    scene.run_for(LEASE / 2);
    scene.world.core.record_untracked_end(scene.world.now, HOLDER, long.pop_time);
    assert!(scene.run_for(LEASE - 1_000).is_empty());
    assert_eq!(scene.world.tracked(), 1);
    assert!(scene.run_for(1_200).is_empty());
    assert_eq!(scene.world.newest(&next), None);
}

#[test]
fn a_job_is_not_stuck_behind_its_own_last_attempt() {
    let mut scene = Scene::new();
    for _attempt in 0..3 {
        scene.deliver(0);
        assert!(scene.run_for(LEASE + 200).is_empty());
    }
}

#[test]
fn the_end_of_a_later_job_shows_that_the_earlier_ones_have_begun() {
    let mut scene = Scene::new();
    let jobs = [0, 1, 2].map(|offset| scene.deliver(offset));
    scene.ack(&jobs[2]);
    assert!(scene.run_for(LEASE + 200).is_empty());
    scene.deliver(3);
    assert!(scene.run_for(LEASE + 200).is_empty());
    assert_eq!(scene.world.tracked(), 0);
}

#[test]
fn a_lease_that_was_reported_as_stuck_is_still_saved_by_a_last_minute_end() {
    let mut scene = Scene::new();
    let [first, second] = [0, 1].map(|offset| scene.deliver(offset));
    assert_eq!(scene.run_for(LEASE - 1_000), [1]);
    scene.ack(&first);
    scene.run_for(LEASE - 1_000);
    let newest = scene.world.newest(&second).expect("a lease");
    assert_eq!(newest.invisible_time, 2 * LEASE - 1_000);
}

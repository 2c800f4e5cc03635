//! A job timeout that is lowered while jobs run.

use waybill_sidecar::receipts::Cause;

use super::*;

const MINUTE: u64 = 60_000;

/// Returns a world whose jobs have run for 20 minutes, and are next renewed half an hour later.
async fn long_jobs(count: i64) -> World {
    let world = World::new(Policy::default());
    for offset in 0..count {
        world.hold(&handle(offset, 77), Mode::Renew);
    }
    pass(20 * MINUTE).await;
    world
}

fn timed_out(world: &World) -> usize {
    let changes = world.brokers.calls().into_iter().flat_map(|call| call.changes);
    changes.filter(|change| change.cause == Cause::WorkLimit).count()
}

#[tokio::test(start_paused = true)]
async fn a_lowered_timeout_ends_the_jobs_that_have_run_for_longer() {
    let world = long_jobs(1_500).await;
    world.brokers.behave(|brokers| brokers.work_limit_ms = Some(600_000));
    pass(2_000).await;
    assert_eq!(timed_out(&world), 1_500);
}

#[tokio::test(start_paused = true)]
async fn a_lowered_default_ends_a_job_when_it_is_reached() {
    let world = long_jobs(1).await;
    world.receipts.set_policy(Policy { renew_max_time_ms: 25 * 60_000, ..Policy::default() });
    pass(5 * MINUTE - 1_000).await;
    assert_eq!(timed_out(&world), 0);
    pass(2_000).await;
    assert_eq!(timed_out(&world), 1);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_that_is_raised_again_in_time_ends_no_job() {
    let world = long_jobs(1).await;
    for limit_ms in [25 * 60_000, 0] {
        world.brokers.behave(|brokers| brokers.work_limit_ms = Some(limit_ms));
        pass(MINUTE).await;
    }
    pass(60 * MINUTE).await;
    assert_eq!((timed_out(&world), world.receipts.stats().tracked), (0, 1));
}

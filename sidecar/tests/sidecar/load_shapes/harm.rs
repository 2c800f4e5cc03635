//! The bars that come before speed: no worker is overloaded, and none stays idle.

use waybill_protocol::remoting::Slots;
use waybill_sidecar::slots::{Demand, Intake};

use super::model::{Job, demand, simulate};
use super::{ARRIVALS, THREADS, WORK_MS, jobs, plain};

/// Returns every shape with its name, also with more jobs than the threads can keep up with.
fn shapes(threads: usize, work_ms: i64) -> Vec<(String, Vec<Job>)> {
    let mut shapes = Vec::new();
    for (arrivals, is_ordered) in ARRIVALS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for load in [threads].into_iter().chain((threads < 40).then_some(40)) {
            let name = format!(
                "{arrivals:?} for {load}, ordered: {is_ordered}, {threads} threads, {work_ms} ms"
            );
            shapes.push((name, jobs(arrivals, load, work_ms, is_ordered)));
        }
    }
    shapes
}

#[test]
fn no_worker_has_more_than_64_jobs_without_proof() {
    for (threads, work_ms) in THREADS.into_iter().flat_map(|it| WORK_MS.map(|ms| (it, ms))) {
        for (name, jobs) in shapes(threads, work_ms) {
            for joins in [&[0][..], &[0, 0]] {
                let outcome = simulate(&jobs, demand(Slots::Auto), threads, joins);
                assert!(outcome.first_leases <= 64, "{name}: {}", outcome.first_leases);
                // Quick jobs prove by their rate that a worker can run more.
                if threads <= 20 && work_ms >= 3_000 {
                    assert!(outcome.most_leases <= 64, "{name}: {}", outcome.most_leases);
                }
            }
        }
    }
}

#[test]
fn a_client_that_a_high_guess_would_harm_gets_20_jobs_and_one_probe() {
    for (intake, threads) in [
        (Intake::Unbounded, 1_000),
        (Intake::PoolWithoutDrain, 20),
        (Intake::PoolWithDeadlines, 20),
    ] {
        let client = Demand { intake, ..demand(Slots::Auto) };
        let outcome = simulate(&plain(180, 0, 600_000), client, threads, &[0]);
        assert_eq!(outcome.first_leases, 21, "{client:?}");
    }
}

#[test]
fn every_pool_reaches_its_size() {
    for (threads, work_ms) in
        [4, 20, 200].into_iter().flat_map(|it| [900, 3_000, 120_000].map(|ms| (it, ms)))
    {
        for intake in [Intake::Pool, Intake::PoolWithDeadlines] {
            let client = Demand { intake, ..demand(Slots::Auto) };
            let ends = simulate(&plain(30 * threads, 0, work_ms), client, threads, &[0]).ends;
            let rounds = 20 * work_ms + work_ms / 2..25 * work_ms + work_ms / 2;
            let count = ends.iter().filter(|end| rounds.contains(end)).count();
            assert!(
                100 * count >= 95 * 5 * threads,
                "{threads} × {work_ms} ms, {client:?}: {count}"
            );
        }
    }
}

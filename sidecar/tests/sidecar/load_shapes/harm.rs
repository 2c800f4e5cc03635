//! The bars that come before speed: no job runs twice, and no worker is overloaded.

use waybill_protocol::remoting::Slots;
use waybill_sidecar::slots::{Demand, Intake};

use super::model::{Job, demand, simulate};
use super::{ARRIVALS, THREADS, WORK_MS, jobs, plain};

/// The shortest consume timeout.
const MINUTE_MS: i64 = 60_000;

pub(super) fn unrenewed(lease_ms: i64) -> Demand {
    Demand { unrenewed_ms: Some(lease_ms.max(MINUTE_MS)), ..demand(Slots::Auto) }
}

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
fn leases_outlast_the_buffer_with_renewal_off() {
    let mut misses = Vec::new();
    for (threads, work_ms) in THREADS.into_iter().flat_map(|it| WORK_MS.map(|ms| (it, ms))) {
        for (name, jobs) in shapes(threads, work_ms) {
            let longest_ms = jobs.iter().map(|job| job.work_ms).max().unwrap();
            let mut leases_ms =
                [11, 15, 20, 30, 75].map(|tenths| MINUTE_MS.max(longest_ms * tenths / 10)).to_vec();
            leases_ms.dedup();
            for lease_ms in leases_ms {
                // A tight lease leaves no margin for lengths that differ a hundredfold.
                let is_erratic = name.starts_with("Random for 40") && lease_ms <= 3 * longest_ms;
                let allowed = if is_erratic { 2 } else { 0 };
                let joins = [&[0][..], &[0, work_ms / 2]];
                for joins in joins.into_iter().take(if threads <= 20 { 2 } else { 1 }) {
                    let expired = simulate(&jobs, unrenewed(lease_ms), threads, joins).expired;
                    if expired > allowed {
                        misses.push(format!("{name}, {joins:?}, lease {lease_ms}: {expired}"));
                    }
                }
            }
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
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
    for (intake, threads, unrenewed_ms) in [
        (Intake::Unbounded, 1_000, None),
        (Intake::Unbounded, 1_000, Some(900_000)),
        (Intake::PoolWithoutDrain, 20, None),
    ] {
        let client = Demand { intake, unrenewed_ms, ..demand(Slots::Auto) };
        let outcome = simulate(&plain(180, 0, 600_000), client, threads, &[0]);
        assert_eq!((outcome.first_leases, outcome.expired), (21, 0), "{client:?}");
    }
}

#[test]
fn unequal_jobs_keep_a_pool_busy_with_renewal_off() {
    for (threads, spread_ms) in
        [4, 20].into_iter().flat_map(|it| [100, 5_000, 30_000].map(|ms| (it, ms)))
    {
        let work_ms = |number: i64| 30_000 - number * number * 7_919 % spread_ms;
        let jobs: Vec<_> =
            (0..100 * threads as i64).flat_map(|it| plain(1, 0, work_ms(it))).collect();
        let best_ms = jobs.iter().map(|job| job.work_ms).sum::<i64>() / threads as i64;
        for lease_ms in [MINUTE_MS, 15 * MINUTE_MS] {
            let outcome = simulate(&jobs, unrenewed(lease_ms), threads, &[0]);
            let percent = 100 * outcome.ends.iter().max().unwrap() / best_ms;
            let name = format!("{threads} threads, spread {spread_ms}, lease {lease_ms}");
            assert!(percent <= if lease_ms == MINUTE_MS { 125 } else { 105 }, "{name}: {percent}");
            assert_eq!(outcome.expired, 0, "{name}");
        }
    }
}

#[test]
fn every_pool_reaches_its_size_with_renewal_on_and_off() {
    for (threads, work_ms) in
        [4, 20, 200].into_iter().flat_map(|it| [900, 3_000, 120_000].map(|ms| (it, ms)))
    {
        for client in [demand(Slots::Auto), unrenewed(work_ms * 3 / 2), unrenewed(work_ms * 8)] {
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

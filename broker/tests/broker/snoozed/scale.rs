//! Many such jobs in the broker's own process, with its default settings.

use std::path::Path;
use std::time::{Duration, Instant};

use super::*;
use crate::support::process::{BrokerProcess, memory_kib};

const MILLION: usize = 1_000_000;
/// The limit that the operator gives a Broker's pod by default.
const MEMORY_MIB: u64 = 1_024;
const ROUNDS: usize = 200;
/// A scan of the million in a request would make the ratio ten or more.
const RATIO_MAX: f64 = 2.0;

async fn start(dir: &Path) -> (BrokerProcess, Client) {
    let broker = BrokerProcess::start_for_measuring(dir);
    let client = Client::connect(broker.address).await;
    (broker, client)
}

#[tokio::test]
async fn a_job_begins_behind_more_than_the_default_in_flight_limit() {
    let dir = tempfile::tempdir().unwrap();
    let (_broker, client) = start(dir.path()).await;
    let queue = JobQueue::new(&client, Kind::Fair).create().await;
    queue.put_off(10_100, 16).await;
    queue.run_fresh_job(0).await;
}

async fn time(work: impl Future) -> Duration {
    let began = Instant::now();
    work.await;
    began.elapsed()
}

/// Returns the median time of a fresh job, divided by that in the empty neighbour.
///
/// It includes the questions of a scaler and a sidecar, since a receive would wait for them.
async fn ratio(queue: JobQueue<'_>, first: usize) -> f64 {
    let mut times = [Vec::new(), Vec::new()];
    for number in first..first + ROUNDS {
        for (queue, times) in [queue, queue.neighbour()].into_iter().zip(&mut times) {
            let questions = time(queue.waiting()).await + time(queue.occupied_slots()).await;
            times.push(questions + time(queue.run_fresh_job(number)).await);
        }
    }
    let [with, without] = times.map(|mut times| *times.select_nth_unstable(ROUNDS / 2).1);
    with.div_duration_f64(without)
}

fn peak_mib(pid: u32) -> u64 {
    memory_kib(pid, "VmHWM:") / 1_024
}

async fn measure_a_million(kind: Kind) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, client) = start(dir.path()).await;
    let queue = JobQueue::new(&client, kind).create().await;
    queue.neighbour().create().await.run_fresh_job(MILLION).await;
    queue.put_off(MILLION, 16).await;
    let filled = (ratio(queue, 0).await, peak_mib(broker.pid()));
    println!("{kind:?}: ratio {:.2}, {} MiB", filled.0, filled.1);
    broker.kill();

    let (broker, client) = start(dir.path()).await;
    let queue = JobQueue::new(&client, kind);
    let first = time(queue.run_fresh_job(ROUNDS)).await;
    // An idle worker lets a lite group look through its lite topics, as it does after any start.
    while queue.waiting().await.total() > MILLION as u64 {
        assert!(queue.receive(1).await.is_empty());
    }
    assert_eq!(queue.waiting().await.count("retry_delay"), MILLION as u64);
    let restarted = (ratio(queue, ROUNDS + 1).await, peak_mib(broker.pid()));
    println!("  after a kill: start {:.1?}, first job {first:.1?}", broker.startup);
    println!("  then ratio {:.2}, {} MiB", restarted.0, restarted.1);
    broker.terminate();

    // Only a broker in this process has a clock that can jump.
    let rig = Rig::dated(dir, waybill_ops::clock::now_ms(), |_| {});
    let queue = JobQueue::new(&rig, kind);
    queue.run_fresh_job(3 * ROUNDS).await;
    rig.clock.advance(DELAY_MS + HOUR_MS);
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        times.push(time(async { assert_eq!(queue.receive(1).await.len(), 1) }).await);
    }
    times.sort();
    let (median, longest, view) =
        (times[ROUNDS / 2], times[ROUNDS - 1], time(queue.waiting()).await);
    println!("  all due: receive {median:.1?}, at most {longest:.1?}; counts {view:.1?}");
    if kind == Kind::Fair {
        queue.run_fresh_job(4 * ROUNDS).await;
    }
    for (ratio, mib) in [filled, restarted] {
        assert!(ratio < RATIO_MAX && mib < MEMORY_MIB, "ratio {ratio}, {mib} MiB");
    }
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn a_million_in_a_plain_group() {
    measure_a_million(Kind::Plain).await;
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn a_million_in_a_fair_group() {
    measure_a_million(Kind::Fair).await;
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn a_million_in_an_ordered_group() {
    measure_a_million(Kind::Ordered).await;
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn a_million_in_a_lite_group() {
    measure_a_million(Kind::Lite).await;
}

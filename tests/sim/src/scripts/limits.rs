//! A group that waits at a limit: mostly that of two leases, on three brokers.

use std::cell::Cell;

use futures::future::try_join_all;
use tokio::try_join;
use waybill_protocol::group_settings::{MAX_LEASES, MAX_RATE};

use super::consumer::{Consumer, Delivery, POLL_MS};
use super::verdict::{Verdict, ensure, reach};
use crate::cluster::{Cluster, Placement, TENANTS, TOPICS};

/// Covers the round trips of a turn and its sync, but no timer.
const PROMPT_MS: i64 = 400;

/// Sends jobs to each broker in turn. A tenant keeps to one broker.
async fn fill(cluster: &Cluster, jobs: usize) {
    for tenant in (0..TENANTS).cycle().take(jobs) {
        cluster
            .send("job", Placement { broker: tenant as usize, tenant, ..Placement::default() })
            .await;
    }
}

async fn take_two(holder: &Consumer<'_>) -> Verdict<[Delivery; 2]> {
    Ok([holder.receive().await?, holder.receive().await?])
}

/// Counts all requests that reach a broker, also those for settings and liveness.
pub(super) async fn full_group(cluster: &Cluster) -> Verdict {
    const WORKERS: usize = 12;
    const JOBS: usize = 60;
    const WORK_MS: i64 = 200;
    const WATCHED_S: usize = 20;
    let Cluster { sim, net, .. } = cluster;
    fill(cluster, JOBS + 9).await;
    let holder = Consumer::join(cluster, "holder").await?;
    let running = take_two(&holder).await?;
    let done = Cell::new(0);
    let work = async |number| -> Verdict {
        let worker = Consumer::join(cluster, &format!("worker-{number}")).await?;
        loop {
            if let Some(job) = worker.poll(POLL_MS).await? {
                sim.sleep(WORK_MS).await;
                worker.ack(&job).await?;
                done.set(done.get() + 1);
            }
        }
    };
    let measure = async {
        sim.sleep(3_000).await;
        let requests = net.taps.observe(|_| true);
        sim.sleep(WATCHED_S as i64 * 1_000).await;
        let waiting = requests.count();
        reach(done.get() == 0, "the group stays full")?;
        let began_ms = sim.now();
        try_join_all(running.iter().map(|job| holder.ack(job))).await?;
        while done.get() < JOBS {
            sim.sleep(10).await;
        }
        let (working, spent_ms) = (requests.count() - waiting, sim.now() - began_ms);
        let costs = format!("{waiting} requests in {WATCHED_S} s, and {working} for {JOBS} jobs");
        sim.log("script", format_args!("{costs} in {spent_ms} ms"));
        ensure(waiting <= 5 * WATCHED_S && working <= 12 * JOBS, costs)?;
        ensure(spent_ms < JOBS as i64 * WORK_MS, "two leases do no more than one could")
    };
    tokio::select! {
        biased;
        failure = try_join_all((0..WORKERS).map(work)) => failure.map(drop),
        verdict = measure => verdict,
    }
}

/// Checks that a waiting worker gets its job right after `event`.
async fn begins_after(
    cluster: &Cluster,
    worker: &Consumer<'_>,
    event: impl Future<Output = Verdict>,
) -> Verdict {
    let sim = &cluster.sim;
    let cause = async {
        sim.sleep(500).await;
        let began_ms = sim.now();
        event.await.map(|()| began_ms..sim.now() + PROMPT_MS)
    };
    let effect = async { worker.receive().await.map(|_| sim.now()) };
    let (expected, at_ms) = try_join!(cause, effect)?;
    ensure(expected.contains(&at_ms), format!("the job came at {at_ms}, not in {expected:?}"))
}

/// The consumers read lite topics, and the sidecar has cached the old limit.
pub(super) async fn raised_limit(cluster: &Cluster) -> Verdict {
    let holder = Consumer::join(cluster, "holder").await?;
    let worker = Consumer::join(cluster, "worker").await?;
    fill(cluster, 3).await;
    take_two(&holder).await?;
    let raise = async {
        cluster.update_group(&[(MAX_LEASES.key.into(), "3".into())].into()).await;
        Ok(())
    };
    begins_after(cluster, &worker, raise).await
}

/// The sidecar learns of the change before the next job is due, ten seconds after the first.
pub(super) async fn changed_rate(cluster: &Cluster) -> Verdict {
    let worker = Consumer::join(cluster, "worker").await?;
    for _ in 0..2 {
        cluster.send("job", Placement::default()).await;
    }
    worker.ack(&worker.receive().await?).await?;
    let change = async {
        cluster.sim.sleep(500).await;
        cluster.update_group(&[(MAX_RATE.key.into(), "5/m".into())].into()).await;
        Ok(())
    };
    let (job, ()) = try_join!(worker.poll(15_000), change)?;
    ensure(job.is_some(), "the receive has left its job to an abandoned pop".to_owned())
}

/// The sidecar of the latest turn dies, and then a lease ends on a broker that gives no turns.
pub(super) async fn dead_watcher(cluster: &Cluster) -> Verdict {
    let worker = Consumer::join(cluster, "worker").await?;
    let doomed = Consumer::join_at(cluster, "doomed", 1, TOPICS[0]).await?;
    for _ in 0..3 {
        cluster.send("job", Placement { broker: 2, ..Placement::default() }).await;
    }
    let running = worker.receive().await?;
    doomed.receive().await?;
    let end = async {
        cluster.sidecars[1].kill();
        worker.ack(&running).await
    };
    begins_after(cluster, &worker, end).await
}

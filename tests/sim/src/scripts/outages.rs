//! The rule for every outage: a living worker keeps each job that nobody else has begun.
//!
//! The seed draws the parts that are away, their order, the length, and each worker's return.

use futures::future::try_join_all;

use super::consumer::{Consumer, Delivery};
use super::verdict::{Failure, Verdict, ensure, reach};
use crate::cluster::{Cluster, GROUP, Placement};
use crate::reasons::backlog;

/// The last one is idle.
const WORKERS: [&str; 4] = ["one", "two", "three", "idle"];
/// Longer than any reservation, and than the lease that follows it.
const AFTERWARDS_MS: i64 = 230_000;

/// The true times at which a part goes and returns.
type Downtime = Option<(i64, i64)>;

pub(super) async fn any_outage(cluster: &Cluster) -> Verdict {
    let Cluster { sim, net, sidecars, .. } = cluster;
    let mut workers = Vec::new();
    for (number, id) in WORKERS.into_iter().enumerate() {
        let worker = Consumer::join(cluster, id).await?;
        if id != "idle" {
            let broker = number % net.brokers().len();
            cluster.send(id, Placement { broker, ..Placement::default() }).await;
        }
        let job = worker.poll(1_000).await?;
        reach(job.is_some() == (id != "idle"), "each job begins")?;
        workers.push((id, worker, job));
        sim.sleep_within(1_000..=3_000).await;
    }
    let start = sim.now() + sim.rng().within(0..=60_000);
    let length = *sim.rng().pick(&[3_000, 15_000, 25_000, 45_000, 150_000, 150_000, 3_600_000]);
    let draw = || {
        let gone = start + *sim.rng().pick(&[0, 0, 40_000]);
        (gone, gone + length + *sim.rng().pick(&[0, 0, 40_000]))
    };
    let parts = sim.rng().within(0..=3);
    let (sidecar, broker) = ((parts != 0).then(draw), (parts != 1).then(draw));
    sim.log("plan", format_args!("away: sidecar {sidecar:?}, broker {broker:?}"));
    let end = sidecar.into_iter().chain(broker).map(|it| it.1).max().unwrap_or(0) + AFTERWARDS_MS;

    let sidecar_fault = async {
        let Some((gone, back)) = sidecar else { return };
        sim.sleep(gone - sim.now()).await;
        sidecars[0].kill();
        sim.sleep(back - gone).await;
        sidecars[0].start().await;
    };
    let broker_fault = async {
        let Some((gone, back)) = broker else { return };
        sim.sleep(gone - sim.now()).await;
        let (node, is_clean) = (&net.brokers()[0], sim.rng().chance(500));
        if is_clean {
            node.stop().await;
        } else {
            node.kill().await;
        }
        sim.sleep(back - gone).await;
        node.start().await;
    };
    let work = workers.into_iter().map(|worker| outlive(cluster, worker, sidecar, end));
    let (workers, (), ()) = tokio::join!(try_join_all(work), sidecar_fault, broker_fault);
    let workers = workers?;

    let members = backlog(net.brokers(), GROUP).await.unwrap_or_default().members;
    let leases: u64 = members.values().map(|member| member.leases).sum();
    ensure(leases == 3, format!("{leases} of 3 jobs are still leased"))?;
    for (worker, job) in &workers {
        let Some(job) = job else { continue };
        worker.settle(job, Some(1_000)).await?;
        let again = worker.receive().await?;
        let attempt = again.system.delivery_attempt();
        ensure(attempt == 2, format!("{} has attempt {attempt} after one failure", again.body))?;
        worker.ack(&again).await?;
    }
    Ok(())
}

/// Works on a job until `end`, and asks for more whenever the sidecar can be reached.
async fn outlive<'a>(
    cluster: &'a Cluster,
    (id, mut worker, job): (&str, Consumer<'a>, Option<Delivery>),
    sidecar: Downtime,
    end: i64,
) -> Verdict<(Consumer<'a>, Option<Delivery>)> {
    let sim = &cluster.sim;
    if let Some((gone, back)) = sidecar {
        get_nothing(cluster, &worker, gone + 1).await?;
        // The pauses of gRPC grow with the outage.
        let pause = sim.rng().within(0..=((back - gone) * 3 / 4).min(144_000));
        sim.sleep((back + pause - sim.now()).max(1)).await;
        worker = loop {
            match Consumer::join(cluster, id).await {
                Ok(worker) => break worker,
                Err(_) => sim.sleep(1_000).await,
            }
        };
    }
    get_nothing(cluster, &worker, end).await?;
    Ok((worker, job))
}

async fn get_nothing(cluster: &Cluster, worker: &Consumer<'_>, until: i64) -> Verdict {
    while cluster.sim.now() < until {
        match worker.poll(20_000).await {
            Ok(Some(job)) => return Err(Failure::Wrong(format!("{} begins again", job.body))),
            Ok(None) => {}
            Err(_) => cluster.sim.sleep((until - cluster.sim.now()).clamp(1, 8_000)).await,
        }
    }
    Ok(())
}

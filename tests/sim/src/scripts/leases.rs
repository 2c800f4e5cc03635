//! Leases that a sidecar has to release, and leases that it must not.

use waybill_protocol::remoting::Handover;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_sidecar::receipts::DrainPolicy;

use super::consumer::Consumer;
use super::verdict::{Verdict, ensure, reach};
use crate::cluster::{Cluster, GROUP, Placement, TOPICS};
use crate::reasons::backlog;

pub(super) async fn abandoned_poll(cluster: &Cluster) -> Verdict {
    let Cluster { sim, net, .. } = cluster;
    let broker = &net.brokers()[0];
    let worker = Consumer::join(cluster, "worker").await?;
    let deliveries = net.taps.observe(|it| {
        it.request.code == request::POP_MESSAGE && it.response.code == response::SUCCESS
    });
    // The lease is still being synced when the worker gives up, and the stop completes it.
    let send = async {
        sim.sleep(1_000).await;
        broker.disk.slow_down(true);
        cluster.send("job", Placement::default()).await;
        sim.sleep(50).await;
        Ok(())
    };
    worker.wait_during(send).await?;
    sim.sleep(50).await;
    reach(deliveries.count() == 0, "the poll is abandoned before its response")?;
    broker.stop().await;
    reach(deliveries.count() == 1, "the abandoned poll gets the job")?;

    broker.disk.slow_down(false);
    sim.sleep(20_000).await;
    broker.start().await;
    let members = backlog(net.brokers(), GROUP).await.unwrap_or_default().members;
    reach(members.values().any(|it| it.leases == 1), "the lease outlasts the outage")?;

    // The sidecar has to reconnect.
    sim.sleep(5_000).await;
    let attempt = worker.receive().await?.system.delivery_attempt();
    ensure(attempt == 1, format!("a job that no worker has seen has attempt {attempt}"))
}

pub(super) async fn former_sidecar(cluster: &Cluster) -> Verdict {
    let Cluster { sim, net, sidecars, .. } = cluster;
    Consumer::join(cluster, "worker").await?.poll(1_000).await?;
    let worker = Consumer::join_at(cluster, "worker", 1, TOPICS[0]).await?;
    let offers = net.taps.observe(|it| {
        it.sidecar == "sidecar-0"
            && it.request.code == own::VOUCH_FOR_CLIENTS
            && it.response.json::<Handover>().is_ok_and(|answer| !answer.leases.is_empty())
    });
    cluster.send("job", Placement::default()).await;
    let job = worker.receive().await?;
    sim.sleep(3_000).await;
    reach(offers.count() > 0, "the former sidecar is offered the new lease")?;
    // A renewal by the new sidecar could hide a release from the consumers.
    let changes = net.taps.observe(|it| {
        it.sidecar == "sidecar-0"
            && matches!(
                it.request.code,
                request::CHANGE_MESSAGE_INVISIBLETIME | request::BATCH_CHANGE_MESSAGE_INVISIBLETIME
            )
    });
    reach(sidecars[0].drain(DrainPolicy::Release).await, "the former sidecar shuts down")?;

    let other = Consumer::join_at(cluster, "other", 1, TOPICS[0]).await?;
    ensure(other.poll(5_000).await?.is_none(), "the running job is delivered again")?;
    ensure(changes.count() == 0, "the former sidecar changes the lease")?;
    worker.ack(&job).await
}

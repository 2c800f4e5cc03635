//! The order and the rates of a group's jobs over two brokers.

use tokio::try_join;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::remoting::OVERTAKING_MS;
use waybill_protocol::remoting::codes::{own, request, response};

use super::consumer::Consumer;
use super::verdict::{Verdict, ensure, reach};
use crate::cluster::{Cluster, Placement, TOPICS};
use crate::tap::Exchange;

const ON_FIRST: Placement = Placement { topic: 0, broker: 0, tenant: 0, level: 0 };
const ON_SECOND: Placement = Placement { broker: 1, ..ON_FIRST };

/// Returns whether the first broker leaves a pop of the first topic empty.
fn is_refusal(exchange: &Exchange<'_>) -> bool {
    exchange.broker == "broker-0"
        && exchange.request.code == request::POP_MESSAGE
        && exchange.request.ext.get("topic") == Some(TOPICS[0])
        && exchange.response.code == response::POLLING_TIMEOUT
}

/// All jobs have one key, which may have one lease.
pub(super) async fn key_left_to_topic(cluster: &Cluster) -> Verdict {
    let Cluster { sim, net, .. } = cluster;
    let holder = Consumer::join(cluster, "holder").await?;
    let worker = Consumer::join(cluster, "worker").await?;
    let other = Consumer::join_at(cluster, "other", 0, TOPICS[1]).await?;
    cluster.send("running", ON_FIRST).await;
    let running = holder.receive().await?;
    cluster.send("oldest", Placement { topic: 1, level: 1, ..ON_FIRST }).await;
    sim.sleep(2 * OVERTAKING_MS).await;
    cluster.send("urgent", Placement { level: 1, ..ON_FIRST }).await;
    cluster.send("low", ON_SECOND).await;

    // The other topic's worker hears late that the key is free, so the worker has the first turn.
    let _late = net.taps.delay(150, |it| {
        it.request.code == request::NOTIFICATION && it.request.ext.get("topic") == Some(TOPICS[1])
    });
    let work = async {
        sim.sleep(1_000).await;
        holder.ack(&running).await?;
        worker.receive().await
    };
    let refusals = net.taps.observe(is_refusal);
    let compete = async { other.ack(&other.receive().await?).await };
    let check = async {
        let job = work.await?;
        reach(
            refusals.count() > 0,
            "the broker of the urgent job leaves the key to another topic",
        )?;
        ensure(job.body == "urgent", "a lower level overtakes the urgent job")
    };
    try_join!(compete, check).map(drop)
}

/// Each key may have one lease, and the group one delivery a second.
pub(super) async fn rate_behind_key(cluster: &Cluster) -> Verdict {
    let Cluster { sim, net, .. } = cluster;
    let holder = Consumer::join(cluster, "holder").await?;
    let worker = Consumer::join(cluster, "worker").await?;
    // At its higher level, a pop meets the full key before the rate.
    for body in ["running", "blocked"] {
        cluster.send(body, Placement { tenant: 1, level: 1, ..ON_FIRST }).await;
    }
    holder.receive().await?;
    for body in ["first", "older"] {
        cluster.send(body, ON_FIRST).await;
    }
    sim.sleep(2 * OVERTAKING_MS).await;
    cluster.send("younger", ON_SECOND).await;

    // A slow turn uses the broker's credit late, so the next turn begins before there is more.
    let slow_turn = net.taps.delay(400, |it| it.request.code == own::QUERY_LOAD);
    worker.ack(&worker.receive().await?).await?;
    drop(slow_turn);
    let refusals = net.taps.observe(|it| {
        is_refusal(it) && Blocked::of(it.response).is_some_and(|why| why.label() == "key_leases")
    });
    let job = worker.receive().await?;
    reach(refusals.count() > 0, "the older job is refused with another key's reason")?;
    ensure(job.body != "younger", "the younger job overtakes the older one")
}

/// The group may have one lease.
pub(super) async fn empty_turns(cluster: &Cluster) -> Verdict {
    /// Chance would hardly ever spread the new jobs evenly over so many.
    const DELIVERIES: usize = 40;
    const RETRY_MS: i64 = 10_000;
    let Cluster { sim, net, .. } = cluster;
    // Beside another member, a worker that fails so many jobs would back off.
    let even = Consumer::join(cluster, "even").await?;
    for _ in 0..DELIVERIES {
        cluster.send("r", ON_FIRST).await;
        even.settle(&even.receive().await?, Some(RETRY_MS)).await?;
    }
    for _ in 0..DELIVERIES {
        cluster.send("n", ON_SECOND).await;
    }
    sim.sleep(RETRY_MS).await;

    let mut job = even.receive().await?;
    let workers = [even, Consumer::join(cluster, "odd").await?];
    let mut kinds = job.body.clone();
    let mut empty = 0;
    for number in 1..DELIVERIES {
        let work = async {
            let queries = net.taps.observe(|it| it.request.code == own::QUERY_LOAD);
            // A full group has a turn every few seconds.
            sim.sleep_within(200..=9_000).await;
            empty += usize::from(queries.count() > 0);
            workers[(number - 1) % 2].ack(&job).await
        };
        job = try_join!(workers[number % 2].receive(), work)?.0;
        kinds.push_str(&job.body);
    }
    reach(empty >= DELIVERIES / 4, "receives have turns while the group is full")?;
    let is_even = !kinds.contains("nn") && !kinds.contains("rrrrrr");
    let is_quarter = kinds.matches('n').count().abs_diff(DELIVERIES / 4) <= 2;
    ensure(is_even && is_quarter, format!("retries and new jobs came as {kinds}"))
}

/// Each key may have one delivery in 20 s.
pub(super) async fn missed_delivery(cluster: &Cluster) -> Verdict {
    /// The interval, less the burst and the delays of network and disk.
    const GAP_MS_MIN: i64 = 19_800;
    let Cluster { sim, net, .. } = cluster;
    let (survivor, absentee) = (&net.brokers()[0], &net.brokers()[1]);
    let worker = Consumer::join(cluster, "worker").await?;
    worker.poll(1_000).await?;
    cluster.send("first", ON_FIRST).await;
    cluster.send("second", ON_SECOND).await;
    absentee.kill().await;
    let first = worker.receive().await?;
    let first_ms = sim.now();
    worker.ack(&first).await?;

    absentee.start().await;
    let queries =
        net.taps.observe(|it| it.broker == "broker-1" && it.request.code == own::QUERY_LOAD);
    let pops =
        net.taps.observe(|it| it.broker == "broker-1" && it.request.code == request::POP_MESSAGE);
    ensure(worker.poll(5_000).await?.is_none(), "the returned broker ignores the key's rate")?;
    reach(queries.count() > 0, "the returned broker takes part in a turn")?;
    reach(pops.count() == 0, "no pop tells the returned broker of the delivery")?;
    survivor.kill().await;

    worker.receive().await?;
    let gap_ms = sim.now() - first_ms;
    ensure(gap_ms >= GAP_MS_MIN, format!("the key's next job came after {gap_ms} ms"))
}

/// Each broker has an urgent job, and below it one has a more urgent job than the other.
pub(super) async fn stale_offers(cluster: &Cluster) -> Verdict {
    let slow = Consumer::join(cluster, "slow").await?;
    let quick = Consumer::join_at(cluster, "quick", 1, TOPICS[0]).await?;
    let _late = cluster
        .net
        .taps
        .delay(150, |it| it.sidecar == "sidecar-0" && it.request.code == own::QUERY_LOAD);
    // Either broker may be asked first.
    for (round, next) in [0, 1, 1, 0].into_iter().enumerate() {
        for (broker, level) in [(0, 2), (1, 2), (next, 1), (1 - next, 0)] {
            cluster
                .send(&format!("{level}-{broker}-{round}"), Placement { broker, level, ..ON_FIRST })
                .await;
        }
        let overtake = async {
            cluster.sim.sleep(50).await;
            quick.ack(&quick.receive().await?).await?;
            quick.ack(&quick.receive().await?).await
        };
        let (job, ()) = try_join!(slow.receive(), overtake)?;
        reach(!job.body.starts_with('2'), "the other receive takes both urgent jobs")?;
        ensure(job.body.starts_with('1'), "a lower level overtakes")?;
        slow.ack(&job).await?;
        quick.ack(&quick.receive().await?).await?;
    }
    Ok(())
}

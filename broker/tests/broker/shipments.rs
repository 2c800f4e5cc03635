//! A transfer doubles no message, whichever broker fails during a shipment.

use serde_json::json;
use waybill_protocol::internal::job_queue::{HomeChoice, QueueRequest};
use waybill_protocol::job::{JobOutcome, JobState};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use crate::schedules::cluster::Cluster;
use crate::support::{Got, Rig, START_MS};
use crate::transfer::{Pair, send_with};
use crate::{job_rules, jobs, lite};

const NONE: [&str; 0] = [];
const HOUR_MS: i64 = 3_600_000;

/// Returns what a group on "t" gets an hour later.
async fn an_hour_later(rig: &Rig, group: &str) -> Vec<String> {
    rig.clock.advance(HOUR_MS);
    rig.broker.deliver_due().await.unwrap();
    rig.drain_ids(group, "t").await
}

/// Returns brokers whose source has one message, and the group that is to get it.
async fn pair_with(kind: &str) -> (Pair, &'static str) {
    if kind == "resting" {
        return (job_rules::long_waits::pair_with_retry(HOUR_MS / 2).await, "t");
    }
    let pair = Pair::new().await;
    pair.group("g", false, 0).await;
    let delay = if kind == "delayed" { "1000" } else { "0" };
    send_with(&pair.source, "a", 0, properties::TIMER_DELAY_MS, delay).await;
    pair.target.topic("t", 1).await;
    pair.target.group("g").await;
    (pair, "g")
}

fn redrive() -> Command {
    jobs::command(own::REDRIVE_DEAD_LETTERS, &[("consumerGroup", "g"), ("max", "9")])
}

#[tokio::test]
async fn a_crash_repeats_a_shipment_only_at_an_older_broker_and_costs_no_attempt() {
    for is_older in [false, true] {
        let mut pair = Pair::new().await;
        if is_older {
            pair.deny_receipts();
        }
        pair.group("g", false, 0).await;
        let ids: Vec<String> = (0..300).map(|number| format!("m{number:03}")).collect();
        let sends = futures::future::join_all(ids.iter().map(|id| pair.source.send("t", id))).await;
        let offsets = sends.into_iter().map(|sent| sent.queue_offset);
        let ids =
            Vec::from_iter(std::collections::BTreeMap::from_iter(offsets.zip(ids)).into_values());
        // The first restart finds the transfer's leases live, and the second expired.
        pair = pair.crash_during_a_shipment().await.crash_during_a_shipment().await;
        pair.source.clock.advance(HOUR_MS);
        pair.source.broker.core().settle.end_last_attempts().await.unwrap();
        assert_eq!(pair.transfer().await, if is_older { 300 } else { 0 });
        assert!(pair.is_drained());
        let mut received = Vec::new();
        for _pop in 0..32 {
            received.extend(pair.target.pop("g", "t", 32, HOUR_MS).await.iter().map(Got::id));
        }
        let repeated = if is_older { &ids[..256] } else { &[] };
        assert_eq!(received, [repeated, repeated, &ids].concat());
    }
}

#[tokio::test]
async fn a_shipment_without_a_response_waits_for_its_receiver() {
    for kind in ["waiting", "resting", "delayed"] {
        for is_stored in [true, false] {
            let (pair, group) = pair_with(kind).await;
            let shipment = pair.lose_target(is_stored).await;
            assert_eq!(an_hour_later(&pair.source, group).await, NONE, "{kind}");
            let pair = pair.restart_source();
            assert_eq!(an_hour_later(&pair.source, group).await, NONE, "{kind} after a restart");
            assert!(!pair.is_drained());

            pair.reconnect();
            pair.transfer().await;
            pair.source.clock.advance(HOUR_MS);
            pair.transfer().await;
            assert!(pair.is_drained(), "{kind}");
            // The request may have waited in a connection all that time.
            assert_eq!(pair.target.call(shipment).await.code, response::ILLEGAL_OPERATION);
            assert_eq!(an_hour_later(&pair.target, group).await, ["a"], "{kind} {is_stored}");
            assert_eq!(an_hour_later(&pair.source.reopen(), group).await, NONE, "{kind}");
        }
    }
}

#[tokio::test]
async fn a_receiver_remembers_a_shipment_after_its_own_restart() {
    let (pair, _) = pair_with("waiting").await;
    let shipment = pair.lose_target(true).await;
    let target = pair.target.reopen();
    assert_eq!(target.call(shipment.clone()).await.code, response::ILLEGAL_OPERATION);
    assert_eq!(target.drain_ids("g", "t").await, ["a"]);
    // Another log at the same address could not answer for it.
    assert_eq!(Rig::new().call(shipment).await.code, response::ILLEGAL_OPERATION);
}

#[tokio::test]
async fn a_dead_letter_is_not_redriven_while_another_broker_may_have_it() {
    let (pair, _) = pair_with("waiting").await;
    assert_eq!(pair.source.pop("g", "t", 1, 1).await.len(), 1);
    assert_eq!(an_hour_later(&pair.source, "g").await, NONE);
    pair.lose_target(true).await;
    let pair = pair.restart_source();
    assert_eq!(pair.source.call(redrive()).await.code, response::SYSTEM_BUSY);
    pair.reconnect();
    pair.transfer().await;
    assert!(pair.is_drained());
    pair.target.ok(redrive()).await;
    assert_eq!(pair.target.drain_ids("g", "t").await, ["a"]);
}

#[tokio::test]
async fn the_messages_of_lite_topics_arrive_once() {
    let pair = Pair::with_source(lite::prepared(Rig::new(), "", &[]).await).await;
    lite::subscribe(&pair.source, "c", &["a"]).await;
    assert!(lite::pop(&pair.source, "c", 1).await.is_empty());
    lite::send(&pair.source, "a0 a1").await;
    pair.lose_target(true).await;
    let pair = pair.restart_source();
    pair.source.clock.advance(HOUR_MS);
    lite::subscribe(&pair.source, "c", &["a"]).await;
    assert!(lite::pop(&pair.source, "c", 1).await.is_empty());
    pair.reconnect();
    pair.transfer().await;
    assert!(pair.is_drained());
    lite::subscribe(&pair.target, "c", &["a"]).await;
    assert_eq!(lite::drain(&pair.target, "c").await, "a0 a1");
}

#[tokio::test]
async fn a_shipment_is_released_once_its_receiver_has_left_the_cluster() {
    for kind in ["waiting", "resting", "delayed"] {
        let (pair, group) = pair_with(kind).await;
        pair.lose_target(false).await;
        pair.source.broker.settle_shipments().await;
        assert_eq!(an_hour_later(&pair.source, group).await, NONE, "{kind}");
        let mut config = pair.source.broker.config().clone();
        config.cluster_brokers.clear();
        pair.source.broker.reconfigure(&config).unwrap();
        pair.source.broker.settle_shipments().await;
        assert_eq!(an_hour_later(&pair.source, group).await, ["a"], "{kind}");
    }
}

#[tokio::test]
async fn other_jobs_go_to_another_broker_while_a_shipment_is_in_doubt() {
    let cluster = Cluster::with(json!({}), |_config| {}).await;
    let [old, first, second] = &cluster.rigs[..] else { panic!() };
    let transfer = |target| jobs::command(own::TRANSFER_MESSAGES, &[("targets", target)]);
    let set_read_only = |is_read_only| {
        let names = if is_read_only { vec!["a".to_owned()] } else { Vec::new() };
        cluster.configure(0, |config| config.read_only_brokers = names);
    };
    old.send("q", "in-doubt").await;
    set_read_only(true);
    cluster.lose_with_next_shipment();
    assert_ne!(old.call(transfer("b:1")).await.code, response::SUCCESS);
    set_read_only(false);
    old.send("q", "later").await;
    set_read_only(true);
    old.ok(transfer("c:1")).await;
    let remark = old.call(transfer("c:1")).await.remark.unwrap();
    assert!(remark.contains("the broker b has yet to say"), "{remark}");

    cluster.set_reachable(1, true);
    old.broker.settle_shipments().await;
    assert!(old.broker.core().inspect.drain_report().is_nothing());
    assert_eq!(first.drain_ids("q", "q").await, ["in-doubt"]);
    assert_eq!(second.drain_ids("q", "q").await, ["later"]);
}

#[tokio::test]
async fn a_broker_that_misses_its_own_response_counts_itself_once() {
    let cluster = Cluster::with(json!({}), |_config| {}).await;
    let place = |name: &str| {
        QueueRequest::Place { name: name.into(), home: Some(HomeChoice::Auto) }.command()
    };
    for (rig, name) in cluster.rigs.iter().zip(["one", "two", "three"]) {
        rig.ok(place(name)).await;
    }
    cluster.set_reachable(0, false);
    cluster.set_reachable(2, false);
    cluster.rigs[0].ok(place("four")).await;
}

#[tokio::test]
async fn a_job_keeps_the_times_of_its_send_and_its_failure() {
    let mut source = Rig::new();
    source.topic("t", 1).await;
    let group = job_rules::group("g", &[("results", "true")]);
    source.group_with(group.clone()).await;
    source.send("t", "failed").await;
    let got = source.pop("g", "t", 1, HOUR_MS).await.remove(0);
    source.clock.advance(1_000);
    jobs::report(&source, &got, JobOutcome::Fail.into()).await;
    source.send("t", "waiting").await;
    job_rules::send(&source, "delayed", &[job_rules::DELAYED]).await;
    for _move in 0..2 {
        source.clock.advance(60_000);
        source = crate::transfer::scale_down(source, group.clone()).await;
    }
    let failed = jobs::list(&source, JobState::Failed, 9).await.jobs.remove(0);
    assert_eq!(failed.ended_at, Some(START_MS + 1_000));
    for id in ["waiting", "delayed"] {
        assert_eq!(jobs::status(&source, id).await.stored_at, START_MS + 1_000, "{id}");
    }
    let got = source.pop("g", "t", 1, HOUR_MS).await.remove(0);
    jobs::report(&source, &got, JobOutcome::Succeed.into()).await;
    let done = jobs::list(&source, JobState::Succeeded, 9).await.jobs.remove(0);
    assert_eq!(done.stored_at, START_MS + 1_000);
    source.ok(redrive()).await;
    assert_eq!(jobs::status(&source, "failed").await.stored_at, source.clock_now());
}

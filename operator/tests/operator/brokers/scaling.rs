//! Scaling keeps order, gives up messages only by fresh consent, and stops brokers with a backlog.

use serde_json::{Value, json};
use waybill_operator::api::Reason;
use waybill_ops::clock::{Clock, SystemClock};
use waybill_protocol::remoting::codes::response;

use crate::brokers::drain::DrainRig;
use crate::brokers::put;
use crate::rig::{TestBroker, group, topic};

const CLAIMS: &str = "persistentvolumeclaims";

fn abandon(two: &DrainRig, value: &str) {
    two.rig.api.annotate("brokers", "main", "waybill.dev/abandon", value);
}

fn set(two: &DrainRig) -> Value {
    two.rig.api.get("statefulsets", "main-broker").expect("a StatefulSet")
}

fn is_draining(two: &DrainRig) -> bool {
    let config = two.rig.api.get("configmaps", "main-broker").expect("a ConfigMap");
    config["data"].to_string().contains("readOnlyBrokers")
}

async fn with_claims() -> DrainRig {
    let two = DrainRig::start().await;
    for name in ["data-main-broker-0", "data-main-broker-1"] {
        let metadata = json!({ "name": name });
        two.rig.api.put_whole(
            &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata }),
        );
    }
    two.rig.settle().await;
    two
}

async fn send_ordered(broker: &TestBroker) {
    let code = broker.send_with("t", 0, "__SHARDINGKEY\u{1}account\u{2}").await;
    assert_eq!(code, response::SUCCESS);
}

#[tokio::test]
async fn consent_to_abandon_counts_for_one_removal() {
    let two = DrainRig::start().await;
    two.draining.send("t").await;
    two.rig.scale(1);
    two.step().await;
    abandon(&two, "main-broker-1");
    assert_eq!(two.step().await, 1);
    two.rig.scale(2);
    two.rig.settle().await;

    two.rig.scale(1);
    two.rig.settle().await;
    assert_eq!(two.step().await, 2, "the annotation has been used");
    let message = two.reported().1;
    abandon(&two, message.rsplit_once("set it to ").expect("the remedy").1);
    assert_eq!(two.step().await, 1);
}

#[tokio::test]
async fn an_annotation_from_before_the_scale_down_abandons_nothing() {
    for is_upgrade in [false, true] {
        let two = DrainRig::start().await;
        abandon(&two, "main-broker-1");
        match is_upgrade {
            true => two.rig.api.edit("statefulsets", "main-broker", |set| {
                let annotations = set["metadata"]["annotations"].as_object_mut();
                annotations.expect("annotations").remove("waybill.dev/scaling");
            }),
            false => drop(two.step().await),
        }
        two.draining.send("t").await;
        two.rig.scale(1);
        two.rig.settle().await;
        assert_eq!(two.step().await, 2);
        two.read_file();
        assert_eq!(two.step().await, 1);
        assert_eq!(
            two.remaining.broker.core().inspect.drain_report().unread,
            1,
            "it was transferred"
        );
    }
}

#[tokio::test]
async fn a_scale_down_waits_until_an_ordered_topic_is_finished_and_quiet() {
    for (kind, orderly) in [("FIFO", false), ("FIFO", true), ("MIXED", true)] {
        let two = DrainRig::start().await;
        two.rig.api.put(&topic("t", json!({ "messageType": kind, "queues": 1 })));
        two.rig.api.put(&group("g", json!({ "orderly": orderly })));
        two.rig.topic("t").await;
        two.rig.group("g").await;
        send_ordered(&two.draining).await;
        two.rig.clock.set(SystemClock::new().now_ms());
        two.rig.scale(1);
        let expect_wait = async |why: &str| {
            assert_eq!(two.step().await, 2);
            let (reason, message) = two.reported();
            assert!(reason == Reason::DrainingBroker && message.contains(why), "{kind}: {message}");
            assert!(!is_draining(&two), "its message groups would move to another queue");
        };
        expect_wait("topic t has 1 unfinished messages on main-broker-1").await;
        let leased = two.receive().await;
        expect_wait("topic t has 1 unfinished messages on main-broker-1").await;
        two.ack(&leased).await;
        expect_wait("topic t is receiving messages").await;
        two.rig.clock.advance(10_000);
        two.step().await;
        assert!(is_draining(&two));

        // Producers may resume now: taking the brokers back would move their groups again.
        two.read_file();
        send_ordered(&two.remaining).await;
        assert_eq!(two.step().await, 1);
    }
}

#[tokio::test]
async fn a_broker_can_give_up_order_for_a_scale_down() {
    let two = DrainRig::start().await;
    two.rig.api.put(&topic("t", json!({ "messageType": "FIFO", "queues": 1 })));
    two.rig.topic("t").await;
    send_ordered(&two.remaining).await;
    two.rig.scale(1);
    two.step().await;
    assert!(!is_draining(&two), "remoting producers would move this group too");
    put(&two.rig, &json!({ "replicas": 1, "reorderOnScaleDown": true }));
    two.step().await;
    assert!(is_draining(&two));
}

#[tokio::test]
async fn a_stopped_broker_keeps_its_backlog_and_drains_it_when_it_starts_smaller() {
    let two = with_claims().await;
    let scale = |replicas: i32| {
        put(&two.rig, &json!({ "replicas": replicas, "storage": { "reclaim": "Delete" } }));
    };
    two.draining.send("t").await;
    scale(0);
    assert_eq!(two.step().await, 0);
    assert_eq!(set(&two)["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"], "Retain");
    two.rig.settle().await;
    let stopped = "0 of 0 pods are ready; the brokers are stopped";
    assert_eq!(two.reported(), (Reason::PodsReady, stopped.to_owned()));

    scale(1);
    assert_eq!(two.step().await, 2);
    two.read_file();
    assert_eq!(two.step().await, 1);
    assert_eq!(two.remaining.broker.core().inspect.drain_report().unread, 1);
    two.rig.settle().await;
    assert_eq!(two.reported().0, Reason::PodsReady, "the second volume has drained");
}

#[tokio::test]
async fn brokers_that_would_lose_their_backlog_or_are_told_to_wait_do_not_stop() {
    for mut spec in [json!({ "storage": { "ephemeral": true } }), json!({ "scaleDown": "Wait" })] {
        let two = DrainRig::start().await;
        two.draining.send("t").await;
        spec["replicas"] = json!(0);
        put(&two.rig, &spec);
        assert_eq!(two.step().await, 2, "{spec}");
    }
}

#[tokio::test]
async fn a_volume_that_was_not_drained_is_reported() {
    let two = with_claims().await;
    two.draining.send("t").await;
    two.rig.scale(1);
    abandon(&two, "main-broker-1");
    two.rig.settle().await;
    let (reason, message) = two.reported();
    assert_eq!(reason, Reason::UndrainedVolumes);
    assert!(message.starts_with("data-main-broker-1 may hold messages"), "{message}");
    assert!(two.rig.api.events().contains(&("UndrainedVolumes".to_owned(), message)));
    two.rig.api.delete(CLAIMS, "data-main-broker-1");
    two.rig.settle().await;
    assert_eq!(two.reported().0, Reason::PodsReady);
}

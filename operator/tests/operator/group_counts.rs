//! A group's status shows its backlog, and is written only when a count changes.

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use waybill_broker::core::Pop;
use waybill_operator::api::{GroupCounts, GroupStatus, Reason};

use crate::rig::{GROUPS, Rig, START_MS, TOPICS, TestBroker, group, topic, unused_address};

async fn with_two_brokers() -> (Rig, TestBroker, TestBroker) {
    let (one, two) =
        (TestBroker::named("main-broker-0").await, TestBroker::named("main-broker-1").await);
    let rig = Rig::new([one.address.as_str(), &two.address]);
    rig.api.put(&topic("orders", json!({})));
    rig.api.put(&group("billing", json!({ "groupName": "Billing" })));
    rig.topic("orders").await;
    rig.group("billing").await;
    (rig, one, two)
}

/// Receives one message.
async fn receive(broker: &TestBroker) {
    let pop = Pop {
        group: "Billing".into(),
        topic: "orders".into(),
        is_lite: false,
        queue_id: -1,
        max: 1,
        invisible_ms: 600_000,
        poll_ms: 0,
        born_ms: START_MS,
        expression_type: None,
        expression: None,
        reader: None,
        client_id: Some("a consumer".into()),
        attempt_id: None,
        subscribed_topics: None,
        client_leases: None,
        client_slots: None,
        slot_epoch: None,
        watcher: None,
        home_version: None,
        confirms: false,
        batch_size: None,
        cluster: None,
        named: false,
        is_unrenewed: false,
    };
    let _one_or_none = broker.broker.core().receive.pop(&pop, &CancellationToken::new()).await;
}

fn reported(rig: &Rig) -> GroupCounts {
    let status = rig.api.get(GROUPS, "billing").expect("the object exists")["status"].clone();
    serde_json::from_value::<GroupStatus>(status).expect("a status").counts
}

#[tokio::test]
async fn a_group_reports_its_backlog_on_all_brokers() {
    let (rig, one, two) = with_two_brokers().await;
    assert_eq!(
        rig.api.get(GROUPS, "billing").expect("the object exists")["status"]["lag"],
        0,
        "reported from the start"
    );
    // The first receive subscribes the group to the topic.
    receive(&one).await;
    receive(&two).await;
    for broker in [&one, &one, &two] {
        broker.send("orders").await;
    }
    receive(&one).await;
    rig.count_groups().await;
    let expected = GroupCounts { members: 1, lag: 3, in_flight: 1, dead_letters: 0 };
    assert_eq!(reported(&rig), expected);

    let writes = rig.api.writes().len();
    rig.count_groups().await;
    rig.group("billing").await;
    assert_eq!(rig.api.writes().len(), writes, "nothing new, nothing is written");

    rig.api.put(&group("billing", json!({ "groupName": "Billing", "consumeTimeoutMinutes": 1 })));
    rig.group("billing").await;
    assert_eq!(reported(&rig), expected, "the counts survive other status updates");
    assert_eq!(rig.status(GROUPS, "billing").observed_generation, 2);
}

#[tokio::test]
async fn when_a_broker_does_not_answer_the_numbers_stay() {
    let (rig, one, two) = with_two_brokers().await;
    receive(&two).await;
    two.send("orders").await;
    rig.count_groups().await;
    assert_eq!(reported(&rig).lag, 1);
    two.send("orders").await;
    *rig.addresses.lock() = vec![unused_address(), two.address.clone()];
    rig.count_groups().await;
    assert_eq!(reported(&rig).lag, 1, "a partial count would look complete");
    *rig.addresses.lock() = vec![one.address.clone(), two.address.clone()];
    rig.count_groups().await;
    assert_eq!(reported(&rig).lag, 2);
}

#[tokio::test]
async fn a_group_owned_by_another_resource_reports_nothing() {
    let (rig, one, _two) = with_two_brokers().await;
    rig.clock.advance(1_000);
    rig.api.put(&group("younger", json!({ "groupName": "Billing" })));
    rig.group("younger").await;
    receive(&one).await;
    one.send("orders").await;
    rig.count_groups().await;
    assert_eq!(reported(&rig).lag, 1);
    assert_eq!(rig.api.get(GROUPS, "younger").expect("the object exists")["status"]["lag"], 0);
    assert!(rig.api.get(TOPICS, "orders").expect("the object exists")["status"]["lag"].is_null());
}

#[tokio::test]
async fn a_group_shows_its_lease_settings_in_effect_and_reports_those_without() {
    let (rig, _one, _two) = with_two_brokers().await;
    let leases = json!({ "renew": true, "invisibleMs": 10_000, "batchMax": 4 });
    rig.api.put(&group("billing", json!({ "groupName": "Billing", "leases": leases })));
    let behind = async |name: &str, mut spec: Value| {
        spec["brokerRef"] = json!({ "name": "main" });
        rig.api.put(&json!({
            "apiVersion": "waybill.dev/v1alpha1", "kind": "Proxy", "metadata": { "name": name },
            "spec": spec,
        }));
        rig.count_groups().await;
        rig.group("billing").await;
        let (_, reason, message) = rig.reported(GROUPS, "billing");
        (
            rig.api.get(GROUPS, "billing").expect("a group")["status"]["leases"].take(),
            reason,
            message,
        )
    };
    let (leases, reason, _) = behind("edge", json!({})).await;
    let expected = json!({
        "proxy": "edge", "renew": true, "invisibleMs": 10_000, "renewMaxMs": 10_800_000, "batchMax": 4,
        "workLimitMs": 10_800_000, "workLimitFrom": "the Proxy's renewMaxTimeMillis",
    });
    assert_eq!((leases, reason), (json!([expected]), Reason::Applied));
    let unbatched = json!({ "enableBatchAck": false, "enableBatchChangeInvisibleTime": false });
    for (spec, field, effective) in [
        (json!({ "renewal": { "enableProxyAutoRenew": false } }), "renew", json!(false)),
        (json!({ "batch": unbatched }), "batchMax", json!(1)),
    ] {
        let (leases, reason, message) = behind("edge", spec).await;
        assert_eq!((&leases[0][field], reason), (&effective, Reason::SettingIneffective));
        assert!(message.starts_with(&format!("spec.leases.{field} has no effect")), "{message}");
    }
    let (leases, reason, _) = behind("second", json!({ "batch": { "maxEntries": 2 } })).await;
    assert_eq!((&leases[1]["batchMax"], reason), (&json!(2), Reason::Applied));

    for (leases, limit_ms, warning) in [
        (json!({ "jobTimeoutMs": 7_000 }), 7_000, json!("ConsumeTimeoutUnused")),
        (json!({ "renewMaxMs": 5_000 }), 5_000, json!("ConsumeTimeoutUnused")),
        (json!({ "renew": false }), 60_000, Value::Null),
    ] {
        let spec = json!({ "groupName": "Billing", "consumeTimeoutMinutes": 1, "leases": leases });
        rig.api.put(&group("billing", spec));
        let (leases, reason, message) = behind("edge", json!({})).await;
        assert_eq!(
            (&leases[0]["workLimitMs"], reason),
            (&json!(limit_ms), Reason::Applied),
            "{message}"
        );
        rig.count_groups().await;
        let group = rig.api.get(GROUPS, "billing").expect("a group");
        assert_eq!(group["status"]["warnings"][0]["reason"], warning);
    }
}

#[tokio::test]
async fn batching_is_on_by_default_only_in_front_of_a_broker() {
    let rig = crate::proxy_rig::ProxyRig::new();
    for (spec, is_on) in [(json!({}), true), (json!({ "nameServers": ["apache:9876"] }), false)] {
        rig.put(spec);
        rig.reconcile().await;
        for line in ["enableBatchAck: true", "enableBatchChangeInvisibleTime: true"] {
            assert_eq!(rig.configuration().contains(line), is_on, "{line}");
        }
    }
}

#[tokio::test]
async fn a_group_that_names_its_topics_has_its_lag_before_it_reads_and_on_a_new_broker() {
    let (rig, one, _two) = with_two_brokers().await;
    one.send("orders").await;
    rig.api.put(&group("billing", json!({ "groupName": "Billing", "topics": ["orders"] })));
    rig.group("billing").await;
    rig.count_groups().await;
    assert_eq!(reported(&rig).lag, 1);

    let three = TestBroker::named("main-broker-2").await;
    rig.addresses.lock().push(three.address.clone());
    rig.scale(3);
    // The group arrives before its topic.
    rig.group("billing").await;
    rig.topic("orders").await;
    three.send("orders").await;
    rig.count_groups().await;
    let status = rig.api.get(GROUPS, "billing").expect("a group")["status"].take();
    assert_eq!((&status["waiting"], &status["waitReason"]), (&json!(2), &json!("no_consumer")));
    assert_eq!(reported(&rig).lag, 2);
}

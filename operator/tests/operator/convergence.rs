//! Resources are applied to the brokers once, and drift is corrected.

use std::sync::Arc;

use kube::runtime::reflector;
use serde_json::{Value, json};
use waybill_operator::api::{ConditionType, Reason, Topic};
use waybill_operator::reconcile::{KindContext, reconcile};
use waybill_protocol::remoting::GroupRetryPolicyType;

use crate::fake_api::Fault;
use crate::rig::{
    GROUPS, Rig, START_MS, TOPICS, TestBroker, after, group, refuse_all, topic, unused_address,
};

const STATUS_OF_ORDERS: &str =
    "PATCH /apis/waybill.dev/v1alpha1/namespaces/default/topics/orders/status";

#[tokio::test]
async fn a_topic_reaches_every_broker() {
    let (one, two) = (TestBroker::start().await, TestBroker::start().await);
    let rig = Rig::new([one.address.as_str(), &two.address]);
    rig.api.put(&topic(
        "orders",
        json!({ "messageType": "FIFO", "queues": 4, "writeQueues": 3, "permission": "ReadOnly" }),
    ));
    rig.topic("orders").await;
    for broker in [&one, &two] {
        let config = broker.topic("orders").expect("the object exists");
        assert_eq!((config.read_queue_nums, config.write_queue_nums, config.perm), (4, 3, 4));
        assert_eq!(config.attributes["message.type"], "FIFO");
    }
    let status = rig.status(TOPICS, "orders");
    assert_eq!((status.observed_generation, status.brokers, status.applied_brokers), (1, 2, 2));
    assert_eq!(status.name, "orders");
    assert_eq!(status.conditions[0].last_transition_time, "2027-01-15T08:00:00Z");
    assert_eq!(
        rig.reported(TOPICS, "orders"),
        (ConditionType::Ready, Reason::Applied, "the topic is on 2 of 2 brokers".into())
    );
    assert_eq!(rig.api.events(), [("Applied".into(), "the topic is on 2 of 2 brokers".into())]);
    assert_eq!(rig.api.writes(), [STATUS_OF_ORDERS]);
}

#[tokio::test]
async fn a_group_gets_all_its_settings_and_loses_removed_ones() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    let spec = json!({
        "groupName": "Billing_1", "orderly": true, "paused": true, "consumeTimeoutMinutes": 30,
        "retry": { "maxTimes": 3, "exponential": { "initialMs": 1000, "maxMs": 60000, "multiplier": 3 } },
        "leases": { "renew": false, "invisibleMs": 30000, "batchMax": 64,
            "jobTimeoutMs": 9000, "stallTimeoutMs": 2000 },
        "limits": { "slots": 4 },
    });
    rig.api.put(&group("billing", spec));
    rig.group("billing").await;
    let config = broker.group("Billing_1").expect("the object exists");
    assert!(config.consume_message_orderly && !config.consume_enable);
    assert_eq!((config.retry_max_times, config.consume_timeout_minute), (3, 30));
    assert_eq!(config.group_retry_policy.kind, GroupRetryPolicyType::Exponential);
    let formula = config.group_retry_policy.exponential_retry_policy.expect("a formula");
    assert_eq!((formula.initial, formula.max, formula.multiplier), (1_000, 60_000, 3));
    let attributes = |of: &TestBroker| {
        let attributes = of.group("Billing_1").expect("the object exists").attributes;
        attributes.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        attributes(&broker),
        "waybill.batch.max=64 waybill.invisible.time=30000 waybill.renew=false \
         waybill.renew.max.time=9000 waybill.slots=4 waybill.stall.timeout=2000"
    );
    rig.api.put(&group(
        "billing",
        json!({ "groupName": "Billing_1", "leases": { "renew": true }, "retry": { "delaysMs": [5] } }),
    ));
    rig.group("billing").await;
    let config = broker.group("Billing_1").expect("the object exists");
    assert!(!config.consume_message_orderly && config.consume_enable);
    assert_eq!(config.group_retry_policy.customized_retry_policy.expect("a list").next, [5]);
    assert_eq!((config.retry_max_times, config.consume_timeout_minute), (16, 15));
    assert_eq!(attributes(&broker), "waybill.renew=true waybill.slots=4", "slots stay");
    assert_eq!(rig.reported(GROUPS, "billing").1, Reason::Applied);
    assert_eq!(rig.status(GROUPS, "billing").observed_generation, 2);
}

#[tokio::test]
async fn drift_on_a_broker_is_reverted_and_reported() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("orders", json!({ "queues": 4 })));
    rig.topic("orders").await;
    broker.set_queues("orders", 6).await;
    let writes = rig.api.writes().len();
    rig.topic("orders").await;
    assert_eq!(broker.topic("orders").expect("the object exists").read_queue_nums, 4);
    let drift = format!("topic orders was restored: {}: it had other settings", broker.address);
    assert!(rig.api.events().contains(&("DriftCorrected".into(), drift)), "{:?}", rig.api.events());
    broker.broker.core().manage.delete_topic("orders").await.expect("deleted");
    rig.topic("orders").await;
    assert_eq!(broker.topic("orders").expect("the topic is restored").read_queue_nums, 4);
    // The resource is ready before and after, so its status does not change.
    assert_eq!(rig.api.writes().len(), writes);
    // A spec change is not drift.
    let events = rig.api.events().len();
    rig.api.put(&topic("orders", json!({ "queues": 5 })));
    rig.topic("orders").await;
    assert_eq!(broker.topic("orders").expect("the object exists").read_queue_nums, 5);
    assert_eq!(rig.api.events().len(), events, "{:?}", rig.api.events());
}

#[tokio::test]
async fn resources_share_a_recent_lookup_of_their_broker() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    let kind = Arc::new(KindContext::new(rig.context(), reflector::store().0));
    let apply = async |name| {
        rig.api.put(&topic(name, json!({})));
        reconcile(Arc::new(rig.api.typed::<Topic>(TOPICS, name)), kind.clone()).await
    };
    apply("first").await.expect("API requests succeed");
    rig.api.fail(Fault { method: "GET", path: "/brokers/main", code: 500, times: 1 });
    apply("second").await.expect("the Broker is not requested again");
    assert!(broker.topic("second").is_some());
    rig.clock.advance(30_000);
    assert!(apply("third").await.is_err(), "an old lookup is repeated");
    apply("third").await.expect("a failed lookup is not kept");
}

#[tokio::test]
async fn repetitions_are_counted_in_one_event() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("orders", json!({ "queues": 4 })));
    // Use a single operator, which remembers its events.
    let kind = Arc::new(KindContext::new(rig.context(), reflector::store().0));
    let put_back = async || {
        broker.set_queues("orders", 6).await;
        let orders: Topic = rig.api.typed(TOPICS, "orders");
        reconcile(Arc::new(orders), kind.clone()).await.expect("API requests succeed");
    };
    let drifts = || -> Vec<Value> {
        rig.api
            .all("events")
            .into_iter()
            .filter(|event| event["reason"] == "DriftCorrected")
            .collect()
    };
    rig.topic("orders").await;
    put_back().await;
    let [once] = drifts().try_into().expect("one event");
    assert_eq!((&once["type"], &once["regarding"]["name"]), (&json!("Warning"), &json!("orders")));
    assert!(once["series"].is_null());
    put_back().await;
    put_back().await;
    let [thrice] = drifts().try_into().expect("one event");
    assert_eq!((&thrice["series"]["count"], &thrice["note"]), (&json!(3), &once["note"]));
    // Events expire after an hour.
    rig.api.delete("events", thrice["metadata"]["name"].as_str().expect("a name"));
    put_back().await;
    let [anew] = drifts().try_into().expect("one event");
    assert!(anew["series"].is_null() && anew["metadata"]["name"] != thrice["metadata"]["name"]);
}

#[tokio::test]
async fn a_topic_has_the_deduplication_of_its_resource() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    for (spec, expected) in [
        (json!({ "deduplication": { "windowSeconds": 60 } }), ["60000", "id"]),
        (json!({ "deduplication": { "windowSeconds": 1, "by": "key" } }), ["1000", "key"]),
        (json!({ "deduplication": { "unique": true } }), ["0", "key"]),
        (json!({}), ["", ""]),
    ] {
        rig.api.put(&topic("orders", spec));
        rig.topic("orders").await;
        let all = broker.topic("orders").expect("the object exists").attributes;
        let get = |name| all.get(&format!("waybill.dedup.{name}")).cloned().unwrap_or_default();
        assert_eq!(["window.ms", "by"].map(get), expected);
    }
}

#[tokio::test]
async fn a_topic_has_the_default_priority_of_its_resource() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    for level in [Some(2), None] {
        let spec = json!({ "messageType": "PRIORITY", "defaultPriority": level });
        rig.api.put(&topic("orders", spec));
        rig.topic("orders").await;
        let all = broker.topic("orders").expect("the object exists").attributes;
        assert_eq!(waybill_protocol::topic::default_priority(&all), level);
    }
}

#[tokio::test]
async fn a_topic_keeps_messages_for_its_own_retention_time() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    let hours = || {
        broker.topic("orders").expect("the object exists").attributes.get("reserve.time").cloned()
    };
    let put = async |spec| {
        rig.api.put(&topic("orders", spec));
        rig.topic("orders").await;
    };
    put(json!({ "messageType": "DELAY", "retention": { "hours": 12 } })).await;
    assert_eq!(
        (hours().as_deref(), rig.reported(TOPICS, "orders").1),
        (Some("12"), Reason::Applied)
    );
    assert_eq!(
        broker.topic("orders").expect("the object exists").attributes["message.type"],
        "DELAY"
    );

    for somebody in [Some("6"), Some("-1"), None] {
        let events = rig.api.events().len();
        broker.set_attribute("orders", "reserve.time", somebody).await;
        rig.topic("orders").await;
        assert_eq!(hours().as_deref(), Some("12"), "restored after {somebody:?}");
        assert_eq!(rig.api.events().len(), events + 1, "{:?}", rig.api.events());
        assert_eq!(rig.api.events()[events].0, "DriftCorrected");
    }

    let keeps = || {
        let topic = broker.topic("orders").expect("the object exists");
        topic.attributes.get("waybill.keep.unfinished").cloned()
    };
    put(json!({ "messageType": "DELAY", "retention": { "keepUnfinished": true } })).await;
    assert_eq!((keeps().as_deref(), hours()), (Some("true"), None));
    put(json!({ "messageType": "DELAY", "retention": { "hours": 12 } })).await;
    assert_eq!(keeps().as_deref(), Some("true"), "an omission shortens nothing");
    put(json!({ "messageType": "DELAY", "retention": { "keepUnfinished": false } })).await;
    assert_eq!(keeps().as_deref(), Some("false"));
    put(json!({ "messageType": "DELAY", "retention": { "hours": 12 } })).await;
    assert_eq!(keeps(), None);

    put(json!({ "messageType": "DELAY" })).await;
    assert_eq!(hours(), None, "taken back");
    // An absent attribute and -1 are equivalent.
    broker.set_attribute("orders", "reserve.time", Some("-1")).await;
    let changes = broker.changes();
    rig.topic("orders").await;
    assert_eq!((broker.changes(), hours().as_deref()), (changes, Some("-1")));

    put(json!({ "messageType": "DELAY", "retention": { "hours": 73 } })).await;
    let (condition, reason, message) = rig.reported(TOPICS, "orders");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::BrokerRefused));
    let said = "reserve.time is 73 hours, but this broker keeps messages of all topics for 72 hours at most";
    assert!(message.contains(said), "{message}");
    assert_eq!(hours().as_deref(), Some("-1"), "nothing was changed");
    put(json!({ "messageType": "DELAY", "retention": { "hours": 72 } })).await;
    assert_eq!(
        (hours().as_deref(), rig.reported(TOPICS, "orders").1),
        (Some("72"), Reason::Applied)
    );
}

#[tokio::test]
async fn a_bad_edit_is_named_and_its_correction_applied() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("orders", json!({ "queues": 2, "writeQueues": 3 })));
    assert_eq!(rig.topic("orders").await, after(60));
    let (condition, reason, message) = rig.reported(TOPICS, "orders");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::InvalidSpec));
    assert!(message.contains("spec.writeQueues"), "{message}");
    assert!(broker.topic("orders").is_none());
    rig.api.put(&topic("orders", json!({ "queues": 3, "writeQueues": 3 })));
    rig.topic("orders").await;
    assert_eq!(rig.reported(TOPICS, "orders").1, Reason::Applied);
    assert!(broker.topic("orders").is_some());
    rig.api.put(&topic("TBW102", json!({})));
    rig.topic("TBW102").await;
    assert_eq!(rig.reported(TOPICS, "TBW102").1, Reason::InvalidSpec);
}

#[tokio::test]
async fn new_and_returning_brokers_get_the_resource() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([]);
    rig.api.delete("brokers", "main");
    rig.api.put(&group("billing", json!({})));
    rig.group("billing").await;
    let (condition, reason, message) = rig.reported(GROUPS, "billing");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::BrokerNotFound));
    assert_eq!(message, "there is no Broker main in this namespace");

    let away = unused_address();
    *rig.addresses.lock() = vec![broker.address.clone(), away.clone()];
    rig.scale(2);
    rig.clock.set(START_MS + 5_000);
    rig.group("billing").await;
    let (condition, reason, message) = rig.reported(GROUPS, "billing");
    assert_eq!((condition, reason), (ConditionType::Progressing, Reason::BrokerUnreachable));
    assert_eq!(message, format!("{away}: connection refused"));
    let status = rig.status(GROUPS, "billing");
    assert_eq!((status.brokers, status.applied_brokers), (2, 1));
    assert!(broker.group("billing").is_some(), "the reachable broker has the group");

    // Retries slow down over time. Each gives the same message, so nothing is written.
    let writes = rig.api.writes().len();
    for (at, next) in [(5, 5), (20, 20), (1_000, 60)] {
        rig.clock.set(START_MS + at * 1_000);
        assert_eq!(rig.group("billing").await, after(next), "{at} s after the beginning");
    }
    assert_eq!(rig.api.writes().len(), writes);

    let second = TestBroker::start().await;
    *rig.addresses.lock() = vec![broker.address.clone(), second.address.clone()];
    rig.group("billing").await;
    assert_eq!(rig.reported(GROUPS, "billing").1, Reason::Applied);
    assert!(second.group("billing").is_some());
    // Conditions that did not change keep their transition times.
    let since: Vec<_> = rig
        .status(GROUPS, "billing")
        .conditions
        .into_iter()
        .map(|c| c.last_transition_time)
        .collect();
    assert_eq!(since, ["2027-01-15T08:16:40Z", "2027-01-15T08:16:40Z", "2027-01-15T08:00:05Z"]);
}

#[tokio::test]
async fn a_rejection_carries_the_brokers_message() {
    let broker = TestBroker::start().await;
    let address =
        refuse_all(waybill_protocol::remoting::codes::response::NO_PERMISSION, "not on a Sunday")
            .await;
    let rig = Rig::new([address.as_str(), &broker.address]);
    rig.api.put(&topic("orders", json!({})));
    assert_eq!(rig.topic("orders").await, after(1));
    let expected = format!("{address}: NO_PERMISSION: not on a Sunday");
    assert_eq!(
        rig.reported(TOPICS, "orders"),
        (ConditionType::Degraded, Reason::BrokerRefused, expected)
    );
    assert!(broker.topic("orders").is_some(), "the other broker has it");
}

//! Two resources that claim the same name on the brokers.

use serde_json::json;
use waybill_operator::api::{ConditionType, Reason};

use crate::rig::{GROUPS, Rig, TOPICS, TestBroker, group, topic};

#[tokio::test]
async fn the_older_resource_owns_the_name() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("orders", json!({ "queues": 3 })));
    rig.api.put(&topic(
        "another",
        json!({ "topicName": "orders", "queues": 7, "deletionPolicy": "Delete" }),
    ));
    for _round in 0..2 {
        rig.topic("another").await;
        rig.topic("orders").await;
    }
    assert_eq!(broker.topic("orders").expect("the object exists").read_queue_nums, 3);
    assert_eq!(rig.reported(TOPICS, "orders").1, Reason::Applied);
    let message = "Topic orders has the topic orders on these brokers".to_owned();
    assert_eq!(
        rig.reported(TOPICS, "another"),
        (ConditionType::Degraded, Reason::NameConflict, message)
    );

    // Deleting the resource that lost does not delete the topic.
    rig.api.delete(TOPICS, "another");
    rig.topic("another").await;
    assert!(rig.api.get(TOPICS, "another").is_none() && broker.topic("orders").is_some());
}

#[tokio::test]
async fn names_of_other_kinds_brokers_and_namespaces_are_no_conflict() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("orders", json!({})));
    rig.api.put(&group("orders", json!({})));
    rig.api
        .put(&topic("other", json!({ "topicName": "orders", "brokerRef": { "name": "other" } })));
    let mut elsewhere = topic("orders", json!({}));
    elsewhere["metadata"]["namespace"] = json!("elsewhere");
    rig.api.put(&elsewhere);
    rig.topic("orders").await;
    rig.group("orders").await;
    rig.topic("other").await;
    assert_eq!(rig.reported(TOPICS, "orders").1, Reason::Applied);
    assert_eq!(rig.reported(GROUPS, "orders").1, Reason::Applied);
    assert_eq!(rig.reported(TOPICS, "other").1, Reason::BrokerNotFound);
}

#[tokio::test]
async fn an_object_that_two_resources_share_survives_the_first() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("orders", json!({ "queues": 3, "deletionPolicy": "Delete" })));
    rig.api.put(&topic(
        "another",
        json!({ "topicName": "orders", "queues": 3, "deletionPolicy": "Delete" }),
    ));
    rig.topic("orders").await;
    rig.topic("another").await;
    broker.send("orders").await;
    rig.api.delete(TOPICS, "orders");
    rig.topic("orders").await;
    assert!(rig.api.get(TOPICS, "orders").is_none() && broker.topic("orders").is_some());
    let reported = (
        "Retained".to_owned(),
        "topic orders stays on the brokers: Topic another also manages it".to_owned(),
    );
    assert!(rig.api.events().contains(&reported), "{:?}", rig.api.events());
    rig.topic("another").await;
    assert_eq!(rig.reported(TOPICS, "another").1, Reason::Applied);
    // Deleting both resources together deletes the topic.
    rig.api.put(&topic("orders", json!({ "deletionPolicy": "Delete" })));
    rig.topic("orders").await;
    rig.api.delete(TOPICS, "another");
    rig.api.delete(TOPICS, "orders");
    rig.topic("another").await;
    rig.topic("orders").await;
    assert!(broker.topic("orders").is_none() && rig.api.get(TOPICS, "another").is_none());
}

#[tokio::test]
async fn a_duplicate_deletes_only_what_it_has_taken_over() {
    for takes_over in [false, true] {
        let broker = TestBroker::start().await;
        let rig = Rig::new([broker.address.as_str()]);
        rig.api.put(&topic("orders", json!({})));
        rig.api.put(&group("orders", json!({})));
        rig.api.put(&topic("twin", json!({ "topicName": "orders", "deletionPolicy": "Delete" })));
        rig.api.put(&group("twin", json!({ "groupName": "orders", "deletionPolicy": "Delete" })));
        for name in ["orders", "twin"] {
            rig.topic(name).await;
            rig.group(name).await;
        }
        for name in ["orders", "twin"] {
            rig.api.delete(TOPICS, name);
            rig.api.delete(GROUPS, name);
            if takes_over || name == "twin" {
                rig.topic("twin").await;
                rig.group("twin").await;
            }
        }
        assert!(rig.api.get(TOPICS, "twin").is_none() && rig.api.get(GROUPS, "twin").is_none());
        let deleted = [broker.topic("orders").is_none(), broker.group("orders").is_none()];
        assert_eq!(deleted, [takes_over; 2]);
    }
}

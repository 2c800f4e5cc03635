//! Deleting a JobQueue deletes its own jobs on request, and never any others.

use serde_json::json;
use waybill_operator::api::Reason;
use waybill_protocol::job::results;
use waybill_protocol::remoting::TopicConfig;

use super::{NAME, QUEUES, apply, create, reconcile};
use crate::rig::{GROUPS, Rig, TOPICS, TestBroker, resource};

/// Deletes the JobQueue, then its parts, as the garbage collector does.
async fn delete(rig: &Rig) {
    for plural in [QUEUES, GROUPS, TOPICS] {
        rig.api.delete(plural, NAME);
        match rig.api.get(plural, NAME).map(|_| plural) {
            Some(QUEUES) => reconcile(rig).await,
            Some(GROUPS) => _ = rig.group(NAME).await,
            Some(_) => _ = rig.topic(NAME).await,
            None => {}
        }
        assert_eq!(rig.api.get(plural, NAME), None);
    }
}

async fn create_topic(broker: &TestBroker, name: &str) {
    let config = TopicConfig { topic_name: name.to_owned(), ..TopicConfig::default() };
    let plain = |_: Option<&TopicConfig>| Ok(config);
    broker.broker.core().manage.put_topic(name, plain).await.unwrap();
}

#[tokio::test]
async fn only_the_policy_delete_removes_jobs_and_results() {
    for (applied, latest) in [("Retain", "Retain"), ("Delete", "Delete"), ("Delete", "Retain")] {
        let broker = TestBroker::start().await;
        let rig = Rig::new([broker.address.as_str()]);
        apply(&rig, json!({ "deletionPolicy": applied })).await;
        let results = results::topic(NAME);
        if broker.topic(&results).is_none() {
            create_topic(&broker, &results).await;
        }
        rig.api.put(&resource("JobQueue", NAME, json!({ "deletionPolicy": latest })));
        delete(&rig).await;
        let left = [
            broker.group(NAME).is_some(),
            broker.topic(NAME).is_some(),
            broker.topic(&results).is_some(),
        ];
        assert_eq!(left, [latest == "Retain"; 3], "{applied}, then {latest}");
    }
}

#[tokio::test]
async fn something_else_of_the_name_is_neither_changed_nor_deleted() {
    let (plain, ordered) = (TestBroker::start().await, TestBroker::start().await);
    create_topic(&plain, NAME).await;
    create(&ordered, NAME, &json!({ "ordered": true })).await;
    for (broker, said) in [(plain, "is a plain topic"), (ordered, "has ordered: true")] {
        let before = (broker.topic(NAME), broker.group(NAME));
        let rig = Rig::new([broker.address.as_str()]);
        let (reason, message) = apply(&rig, json!({ "deletionPolicy": "Delete" })).await;
        assert!(reason == Reason::BrokerRefused && message.contains(said), "{message}");
        delete(&rig).await;
        assert_eq!((broker.topic(NAME), broker.group(NAME)), before);
        assert!(rig.api.events().iter().all(|(reason, _)| reason != "Deleted"));
    }
}

#[tokio::test]
async fn a_duplicate_that_never_took_over_deletes_nothing_after_the_owner_is_gone() {
    let broker = TestBroker::start().await;
    create(&broker, NAME, &json!({})).await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&resource("Topic", "older", json!({ "topicName": NAME })));
    rig.api.put(&resource("ConsumerGroup", "older", json!({ "groupName": NAME })));
    assert_eq!(apply(&rig, json!({ "deletionPolicy": "Delete" })).await.0, Reason::NameConflict);
    rig.api.delete(TOPICS, "older");
    rig.api.delete(GROUPS, "older");
    delete(&rig).await;
    assert!(broker.topic(NAME).is_some() && broker.group(NAME).is_some());
}

#[tokio::test]
async fn a_renamed_job_queue_keeps_its_jobs_although_it_has_no_parts_yet() {
    for (queue, broker_name, is_kept) in
        [(NAME, "main", true), ("mails", "main", false), (NAME, "other", false)]
    {
        let broker = TestBroker::start().await;
        let rig = Rig::new([broker.address.as_str()]);
        apply(&rig, json!({ "deletionPolicy": "Delete" })).await;
        let spec = json!({ "queueName": queue, "brokerRef": { "name": broker_name } });
        rig.api.put(&resource("JobQueue", "renamed", spec));
        delete(&rig).await;
        let left = [broker.group(NAME).is_some(), broker.topic(NAME).is_some()];
        assert_eq!(left, [is_kept; 2], "{queue} on {broker_name}");
        let events = rig.api.events();
        assert_eq!(events.iter().any(|(_, note)| note.contains("JobQueue renamed")), is_kept);
    }
}

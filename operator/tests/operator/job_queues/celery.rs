//! With `spec.celery`, a JobQueue brings the topics and groups that Celery needs beside it.

use std::sync::Arc;

use serde_json::json;
use waybill_operator::api::Reason;
use waybill_operator::reconcile::reconcile_job_queue;

use super::{NAME, QUEUES, apply, create, stored};
use crate::rig::{GROUPS, Rig, TOPICS, TestBroker, resource, topic};

/// Reconciles a JobQueue and all parts until they agree. Returns the JobQueue's reason.
async fn settle(rig: &Rig, queue: &str) -> Reason {
    for _ in 0..3 {
        let typed = Arc::new(rig.api.typed(QUEUES, queue));
        reconcile_job_queue(typed, Arc::new(rig.context())).await.expect("API requests succeed");
        for part in rig.api.all(GROUPS) {
            rig.group(part["metadata"]["name"].as_str().expect("a name")).await;
        }
        for part in rig.api.all(TOPICS) {
            rig.topic(part["metadata"]["name"].as_str().expect("a name")).await;
        }
    }
    rig.reported(QUEUES, queue).1
}

#[tokio::test]
async fn one_field_creates_all_that_celery_needs_in_the_namespace_of_the_queue() {
    let broker = TestBroker::start().await;
    let model = TestBroker::start().await;
    for prefix in ["", "shop%"] {
        let rig = Rig::new([broker.address.as_str()]);
        let name = format!("{prefix}celery");
        apply(&rig, json!({ "queueName": name })).await;
        assert_eq!(rig.api.all(TOPICS).len(), 1, "the JobQueue has not asked");

        let (reason, message) = apply(&rig, json!({ "queueName": name, "celery": true })).await;
        assert_eq!(reason, Reason::ConfigurationPending, "{message}");
        assert_eq!(settle(&rig, NAME).await, Reason::Applied);
        for part in ["broadcasts", "replies", "events"] {
            let topic = broker.topic(&format!("{prefix}%TRANSIENT%celery-{part}"));
            assert_eq!(topic.expect(part).write_queue_nums, 1);
        }
        assert!(broker.group(&format!("{prefix}celery-ends")).is_some());
        let shared = format!("{prefix}celery-shared");
        create(&model, &shared, &json!({})).await;
        assert_eq!(stored(&broker, &shared), stored(&model, &shared));

        let before = (rig.api.writes(), broker.changes());
        settle(&rig, NAME).await;
        assert_eq!((rig.api.writes(), broker.changes()), before);
    }
}

#[tokio::test]
async fn several_queues_and_a_resource_of_the_user_share_the_parts() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("own", json!({ "topicName": "%TRANSIENT%celery-events", "queues": 2 })));
    rig.topic("own").await;
    rig.clock.advance(5_000);
    for queue in ["first", "second"] {
        rig.api.put(&resource("JobQueue", queue, json!({ "celery": true })));
        assert_eq!(settle(&rig, queue).await, Reason::Applied);
    }
    assert_eq!(broker.topic("%TRANSIENT%celery-events").expect("a topic").write_queue_nums, 2);
    // Those of the two queues, celery-ends and celery-shared.
    assert_eq!(rig.api.all(GROUPS).len(), 4);
}

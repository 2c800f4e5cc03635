//! A JobQueue is the job queue that `waybill queue create` makes.

mod celery;
mod deletion;
mod duplicates;
mod homes;
mod schedules;

use std::sync::Arc;
use std::time::Duration;

use kube::CustomResourceExt;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use waybill_admin::queues;
use waybill_broker::Peer;
use waybill_operator::api::{JobQueue, Reason};
use waybill_operator::reconcile::reconcile_job_queue;
use waybill_operator::{Scope, run};
use waybill_protocol::internal::job_queue::{Definition, FIELDS, Settings};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, PullMessageRequestHeader};

use crate::fake_api::{FakeApi, Fault};
use crate::rig::{GROUPS, Rig, TOPICS, TestBroker, refuse_all, resource, topic, unused_address};

const QUEUES: &str = "jobqueues";
const NAME: &str = "videos";

async fn reconcile(rig: &Rig) {
    let queue = Arc::new(rig.api.typed(QUEUES, NAME));
    reconcile_job_queue(queue, Arc::new(rig.context())).await.expect("API requests succeed");
}

/// Applies a spec and reconciles all three resources. Returns the JobQueue's reason and message.
async fn apply(rig: &Rig, spec: Value) -> (Reason, String) {
    rig.api.put(&resource("JobQueue", NAME, spec));
    reconcile(rig).await;
    rig.group(NAME).await;
    rig.topic(NAME).await;
    reconcile(rig).await;
    let (_, reason, message) = rig.reported(QUEUES, NAME);
    (reason, message)
}

/// Sends the request of `waybill queue create` and the libraries.
async fn create(broker: &TestBroker, name: &str, stated: &Value) {
    let mut settings = Settings::default();
    for field in FIELDS.iter().filter(|field| stated.get(field.name).is_some()) {
        settings.set(field, &stated[field.name]).unwrap();
    }
    let request = queues::complete(&Definition::new(name, &settings).unwrap());
    let answer = broker.broker.handle(&Peer::local(), request.command()).await;
    request.read(answer.unwrap()).unwrap();
}

fn stored(broker: &TestBroker, name: &str) -> Definition {
    Definition { topic: broker.topic(name).unwrap(), group: broker.group(name).unwrap() }
}

#[tokio::test]
async fn the_resource_and_the_command_make_the_same_queue() {
    let all = json!({
        "retries": 5000, "retryDelay": "1.5s", "maxRetryDelay": "48h", "jobTimeout": "1h30m",
        "stallTimeout": "90s", "expireAfter": "1m500ms", "keepFailed": "1h", "concurrencyLimit": 7,
        "rateLimit": "30/m", "tenantConcurrencyLimit": 2, "tenantRateLimit": 3,
        "maxUnfinished": 100, "maxUnfinishedBytes": "1Mi", "retryJitterPercent": 30,
        "keepResults": "2h", "lateAfter": "5m",
    });
    let all_in_ms = json!({
        "retries": 5000, "retryDelayMs": 1500, "maxRetryDelayMs": 172_800_000,
        "jobTimeoutMs": 5_400_000, "stallTimeoutMs": 90_000, "expireAfterMs": 60_500,
        "keepFailedMs": 3_600_000, "concurrencyLimit": 7, "rateLimit": "30/m",
        "tenantConcurrencyLimit": 2, "tenantRateLimit": "3/s",
        "maxUnfinished": 100, "maxUnfinishedBytes": 1_048_576, "retryJitterPercent": 30,
        "keepResultsMs": 7_200_000, "lateAfterMs": 300_000,
    });
    let (broker, model) = (TestBroker::start().await, TestBroker::start().await);
    for (name, mut spec, settings) in [
        ("least", json!({}), json!({})),
        ("shop%All_1", all, all_in_ms),
        ("ordered", json!({ "ordered": true }), json!({ "ordered": true })),
        ("slow", json!({ "retryDelay": "2h" }), json!({ "retryDelayMs": 7_200_000 })),
    ] {
        let rig = Rig::new([broker.address.as_str()]);
        spec["queueName"] = json!(name);
        let (reason, message) = apply(&rig, spec.clone()).await;
        assert_eq!(reason, Reason::Applied, "{message}");
        create(&model, name, &settings).await;
        assert_eq!(stored(&broker, name), stored(&model, name));

        let before = (rig.api.writes(), broker.changes());
        apply(&rig, spec).await;
        assert_eq!((rig.api.writes(), broker.changes()), before);
    }
}

#[test]
fn every_setting_is_a_field() {
    let schema = json!(JobQueue::crd().spec.versions[0].schema);
    let fields = &schema["openAPIV3Schema"]["properties"]["spec"]["properties"];
    for field in FIELDS {
        assert!(fields[field.name.trim_end_matches("Ms")].is_object(), "{}", field.name);
    }
}

#[tokio::test]
async fn the_queue_of_a_library_is_adopted_with_its_jobs() {
    let (broker, new) = (TestBroker::start().await, TestBroker::start().await);
    create(&broker, NAME, &json!({ "retries": 1, "concurrencyLimit": 3 })).await;
    broker.send(NAME).await;
    let rig = Rig::new([broker.address.as_str(), &new.address]);
    assert_eq!(apply(&rig, json!({ "retries": 9 })).await.0, Reason::Applied);
    assert_eq!(stored(&broker, NAME).group.retry_max_times, 9);
    assert_eq!(stored(&broker, NAME), stored(&new, NAME));
    rig.count_groups().await;
    reconcile(&rig).await;
    assert_eq!(rig.api.get(QUEUES, NAME).unwrap()["status"]["waiting"], 1);
    assert_eq!(rig.api.get(QUEUES, NAME).unwrap()["status"]["warnings"], Value::Null);
}

#[tokio::test]
async fn an_adoption_shortens_nothing_that_a_queue_keeps() {
    let broker = TestBroker::start().await;
    create(&broker, NAME, &json!({ "keepResultsMs": 7_200_000, "keepFailedMs": 7_200_000 })).await;
    let rig = Rig::new([broker.address.as_str()]);
    assert_eq!(apply(&rig, json!({})).await.0, Reason::Applied);
    let attributes = stored(&broker, NAME).group.attributes;
    assert_eq!(attributes["waybill.keep.results"], "7200000");
    assert_eq!(attributes.get("waybill.keep.failed"), None, "failed jobs now stay for good");
}

#[tokio::test]
async fn the_status_warns_of_a_consumer_that_pulls() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    apply(&rig, json!({})).await;
    let header = PullMessageRequestHeader {
        consumer_group: NAME.into(),
        topic: NAME.into(),
        max_msg_nums: 1,
        sys_flag: PullMessageRequestHeader::SUBSCRIPTION,
        ..Default::default()
    };
    let pull = Command::request(request::PULL_MESSAGE).with_header(&header);
    broker.broker.handle(&Peer::local(), pull).await;
    // The first round records the pull, and the second warns of it.
    for _ in 0..2 {
        rig.count_groups().await;
    }
    rig.group(NAME).await;
    reconcile(&rig).await;
    let status = rig.api.get(QUEUES, NAME).unwrap()["status"].take();
    assert_eq!(status["warnings"][0]["reason"], "PullingConsumer");
    for text in [status["warnings"].to_string(), status["conditions"].to_string()] {
        assert!(text.contains("setClientRebalance(false)"), "{text}");
    }
}

#[tokio::test]
async fn a_change_is_ready_only_once_the_brokers_have_it() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    apply(&rig, json!({})).await;
    rig.api.put(&resource("JobQueue", NAME, json!({ "workers": { "concurrency": 4 } })));
    reconcile(&rig).await;
    assert_eq!(rig.reported(QUEUES, NAME).1, Reason::ConfigurationPending);
    let workload = json!({ "kind": "Deployment", "name": NAME, "concurrency": 4 });
    assert_eq!(rig.api.get(GROUPS, NAME).unwrap()["spec"]["workload"], workload);

    let old = refuse_all(response::REQUEST_CODE_NOT_SUPPORTED, "unknown").await;
    rig.scale(2);
    for (address, expected, said) in [
        (unused_address(), Reason::BrokerUnreachable, "connection refused"),
        (old, Reason::BrokerRefused, "too old for job queues"),
    ] {
        *rig.addresses.lock() = vec![broker.address.clone(), address];
        let (reason, message) = apply(&rig, json!({})).await;
        assert!(reason == expected && message.contains(said), "{message}");
    }
    assert_eq!(apply(&rig, json!({ "jobTimeout": "1ms" })).await.0, Reason::InvalidSpec);
}

#[tokio::test]
async fn a_topic_resource_of_the_same_name_is_left_alone() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic(NAME, json!({})));
    rig.topic(NAME).await;
    let before = (rig.api.get(TOPICS, NAME), broker.topic(NAME));
    assert_eq!(apply(&rig, json!({})).await.0, Reason::ObjectConflict);
    assert_eq!((rig.api.get(TOPICS, NAME), broker.topic(NAME)), before);
}

#[tokio::test]
async fn the_operator_works_without_the_crd_and_notices_its_arrival() {
    for (times, plural, name) in [(1_000_000, TOPICS, "orders"), (3, QUEUES, NAME)] {
        let broker = TestBroker::start().await;
        let rig = Rig::new([broker.address.as_str()]);
        rig.api.fail(Fault { method: "GET", path: "/jobqueues", code: 404, times });
        rig.api.put(&topic("orders", json!({})));
        rig.api.put(&resource("JobQueue", NAME, json!({})));
        let (stop, mut context) = (CancellationToken::new(), rig.context());
        context.intervals.retry_min = Duration::from_millis(10);
        context.intervals.stopping = Duration::from_secs(3_600);
        let operator = tokio::spawn(run(Scope::Cluster, context, stop.clone()));
        let is_ready = |api: &FakeApi| {
            api.get(plural, name).unwrap()["status"]["conditions"][0]["status"] == "True"
        };
        rig.api.until("it is ready", is_ready).await;
        stop.cancel();
        tokio::time::timeout(Duration::from_secs(60), operator).await.expect("it stops").unwrap();
    }
}

#[tokio::test]
async fn a_problem_of_the_workers_names_the_field_of_the_job_queue() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    apply(&rig, json!({ "workers": { "concurrency": 4 } })).await;
    rig.api.edit(GROUPS, NAME, |it| it["status"]["workloadProblem"] = json!("no Deployment"));
    rig.group(NAME).await;
    reconcile(&rig).await;
    let conditions = rig.api.get(QUEUES, NAME).unwrap()["status"]["conditions"].to_string();
    assert!(conditions.contains("spec.workers has no effect: no Deployment"), "{conditions}");
}

#[tokio::test]
async fn a_handler_that_no_pod_could_have_is_refused() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&resource("Proxy", "main", json!({})));
    let spec = |handler: Value| json!({ "workers": { "handler": handler } });
    assert_eq!(apply(&rig, spec(json!({ "port": 80 }))).await.0, Reason::Applied);
    for (handler, said) in [
        (json!({ "port": 81, "envelope": true, "contentType": "text/csv" }), "and contentType"),
        (json!({ "port": 8081 }), "spec.workers.handler.port is 8081"),
        (json!({ "port": 8082 }), "waybill.dev/sidecar-admin-port"),
    ] {
        let (reason, message) = apply(&rig, spec(handler)).await;
        assert!(reason == Reason::InvalidSpec && message.contains(said), "{message}");
        assert_eq!(rig.api.get(GROUPS, NAME).unwrap()["spec"]["workload"]["handler"]["port"], 80);
    }
    let pod = json!({ "metadata": { "annotations": { "waybill.dev/sidecar-port": "9081" } } });
    rig.api.put(&json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": NAME },
        "spec": { "selector": {}, "template": pod },
    }));
    assert_eq!(apply(&rig, spec(json!({ "port": 8081 }))).await.0, Reason::Applied);
}

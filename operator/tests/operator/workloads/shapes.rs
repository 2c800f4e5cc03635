//! Pools with several queues, and workers that are no Deployment.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use waybill_protocol::internal::pools::WorkloadReport;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, request, response};

use super::{Farm, owners, pod};
use crate::injection::queue::labelled;
use crate::injection::{admitted, review};
use crate::rig::{GROUPS, answer_all, resource};

impl Farm {
    async fn put_queue(&self, name: &str, spec: Value) {
        self.rig.api.put(&resource("JobQueue", name, spec));
        self.settle_queue(name).await;
    }

    async fn begin_job(&self, queue: &str, pod: &str) {
        self.brokers[0].send(queue).await;
        let fields = format!(
            "consumerGroup={queue} topic={queue} queueId=-1 maxMsgNums=1 invisibleTime=600000 \
             pollTime=0 bornTime=0 initMode=0 clientId={pod}@1@0"
        );
        assert_eq!(self.call(0, request::POP_MESSAGE, &fields).await, response::SUCCESS);
    }

    /// Makes the pod a member of the queue's group, with one receive.
    async fn ask_for_job(&self, queue: &str, pod: &str) {
        let fields = format!(
            "consumerGroup={queue} topic={queue} queueId=-1 maxMsgNums=1 invisibleTime=600000 \
             pollTime=0 bornTime=0 initMode=0 clientId={pod}@1@0"
        );
        self.call(0, request::POP_MESSAGE, &fields).await;
    }

    /// Passes a new pod of the Deployment through the webhook, and runs it as `w-0`.
    async fn admit_pod(&self) -> Value {
        let mut pod = labelled("mails");
        pod["metadata"]["ownerReferences"] = owners("ReplicaSet", "workers-6f5695bd79");
        let request = review("default", &pod);
        let context = self.rig.context();
        let answer = waybill_operator::webhook::answer(&request, &context, &context.scope).await;
        let pod = admitted(&pod, &answer.expect("an answer")).0;
        let annotations = pod["metadata"]["annotations"].clone();
        self.rig.api.edit("pods", "w-0", |pod| pod["metadata"]["annotations"] = annotations);
        pod
    }

    fn rollouts(&self) -> usize {
        self.rig.api.writes().iter().filter(|write| write.contains("deployments")).count()
    }
}

#[tokio::test]
async fn pods_get_the_grace_period_of_the_longest_queue_and_are_replaced_only_when_idle() {
    let mut farm = Farm::new("default", 1).await;
    farm.rig.api.delete(GROUPS, "billing");
    farm.rig.api.put(&resource("Proxy", "main", json!({})));
    farm.edit_template("metadata", json!({ "labels": { "waybill.dev/queue": "mails" } }));
    let workers = json!({ "name": "workers" });
    farm.put_queue("mails", json!({ "jobTimeout": "20s", "workers": workers })).await;
    farm.put_queue("apart", json!({ "jobTimeout": "9h", "workers": { "name": "others" } })).await;
    assert_eq!(farm.admit_pod().await["spec"]["terminationGracePeriodSeconds"], 80);

    farm.put_queue("videos", json!({ "jobTimeout": "6h", "workers": workers })).await;
    farm.begin_job("videos", "w-0").await;
    farm.pass_idle_time().await;
    assert_eq!(farm.rollouts(), 0, "the rollout would cut the video short");
    farm.call(0, request::DELETE_SUBSCRIPTIONGROUP, "groupName=videos").await;
    farm.pass_idle_time().await;
    assert_eq!(farm.rollouts(), 1);
    assert_eq!(farm.admit_pod().await["spec"]["terminationGracePeriodSeconds"], 6 * 3_600 + 60);

    // A pod of an older operator has no such annotation.
    farm.rig.api.edit("pods", "w-0", |pod| pod["metadata"]["annotations"] = json!({}));
    farm.put_queue("videos", json!({ "jobTimeout": "7h", "workers": workers })).await;
    farm.pass_idle_time().await;
    assert_eq!(farm.rollouts(), 1);
}

#[tokio::test]
async fn a_queue_that_the_workers_of_its_pool_do_not_serve_has_no_workers_available() {
    let mut farm = Farm::new("default", 1).await;
    farm.rig.api.delete(GROUPS, "billing");
    farm.edit_template("metadata", json!({ "labels": { "waybill.dev/queue": "mails" } }));
    for queue in ["mails", "videos"] {
        farm.put_queue(queue, json!({ "workers": { "name": "workers" } })).await;
    }
    farm.brokers[0].send("videos").await;
    farm.rig.count_groups().await;
    for (served, is_available) in [("mails", false), ("videos", true)] {
        farm.ask_for_job(served, "w-0").await;
        farm.pass_idle_time().await;
        farm.pass_idle_time().await;
        for (queue, is_available) in [("mails", true), ("videos", is_available)] {
            let status = farm.settle_queue(queue).await;
            let text = status.to_string();
            assert_eq!(text.contains("WorkersConnected"), is_available, "{queue}: {text}");
            assert_eq!(text.contains("QueueNotServed"), !is_available, "{queue}: {text}");
        }
    }
}

#[tokio::test]
async fn a_pod_with_a_job_of_another_queue_is_busy_and_named() {
    for spec in [json!({}), json!({ "workers": { "name": "production" } })] {
        let mut farm = Farm::scaled(2, 5).await;
        farm.put_queue("videos", spec).await;
        farm.begin_job("videos", "w-1").await;
        farm.pass_idle_time().await;
        assert_eq!(farm.replicas(), 1);
        assert_eq!(farm.annotations("w-0")[super::COST], "-1000");
        assert!(farm.warnings().await.contains(&json!("OtherQueueServed")));
        let warnings = farm.status()["warnings"].to_string();
        assert!(warnings.contains("the pod w-1 works for the job queue videos"), "{warnings}");
    }
}

#[tokio::test]
async fn the_labelled_pods_of_a_stateful_set_or_a_job_need_no_deployment() {
    let scaled = json!({ "replicas": { "max": 2 } });
    for (workers, owner, is_mistake) in [
        (json!({ "concurrency": 2 }), None, false),
        (json!({ "concurrency": 2 }), Some("Job"), false),
        (json!({ "name": "encoders" }), Some("StatefulSet"), false),
        (json!({ "name": "encoders" }), None, true),
        (json!({ "concurrency": 2 }), Some("ReplicaSet"), true),
        (scaled, Some("StatefulSet"), true),
    ] {
        let mut farm = Farm::new("default", 0).await;
        farm.put_queue("videos", json!({ "workers": workers })).await;
        if let Some(kind) = owner {
            let mut pod = pod("default", "encoders-0", "encoders");
            pod["metadata"]["labels"]["waybill.dev/queue"] = json!("videos");
            pod["metadata"]["ownerReferences"] = owners(kind, "encoders");
            farm.rig.api.put(&pod);
        }
        farm.pass_idle_time().await;
        farm.pass_idle_time().await;
        let status = farm.rig.api.get(GROUPS, "videos").expect("a group")["status"].take();
        let complaints = [&status["workloadProblem"], &status["warnings"]].map(Value::is_null);
        assert_eq!(complaints, [!is_mistake; 2], "{workers} {owner:?}: {status}");
        if owner.is_some() && !is_mistake {
            farm.begin_job("videos", "encoders-0").await;
            let last = farm.record_lists(response::SUCCESS).await;
            farm.evict("encoders-0", 600);
            farm.pass_idle_time().await;
            assert!(last.lock().workers.contains_key("encoders-0"));
        }
    }
}

#[tokio::test]
async fn the_brokers_learn_why_the_pod_of_a_job_has_failed() {
    let mut farm = Farm::new("default", 0).await;
    farm.put_queue("videos", json!({ "workers": { "concurrency": 2 } })).await;
    let mut failed = pod("default", "exports-x7k2p", "exports");
    failed["metadata"]["labels"]["waybill.dev/queue"] = json!("videos");
    failed["metadata"]["ownerReferences"] = owners("Job", "exports");
    let end =
        json!({ "exitCode": 137, "reason": "OOMKilled", "finishedAt": "2026-01-01T00:00:00Z" });
    let container = json!({ "name": "app", "state": { "terminated": end } });
    failed["status"] = json!({ "phase": "Failed", "containerStatuses": [container] });
    farm.rig.api.put(&failed);

    let exits = Arc::<Mutex<BTreeSet<(String, String)>>>::default();
    let shared = exits.clone();
    let address = answer_all(move |asked| {
        if asked.code != own::DRAIN_WORKERS {
            return Command::response(response::SUBSCRIPTION_GROUP_NOT_EXIST, "");
        }
        let report: WorkloadReport = asked.json().expect("a report");
        shared.lock().extend(report.exits.into_iter().map(|exit| (exit.host, exit.reason)));
        Command::response(response::SUCCESS, "")
    })
    .await;
    farm.rig.addresses.lock()[1] = address;
    farm.pass_idle_time().await;
    let expected = ("exports-x7k2p".to_owned(), "OOMKilled".to_owned());
    assert_eq!(*exits.lock(), BTreeSet::from([expected]));
}

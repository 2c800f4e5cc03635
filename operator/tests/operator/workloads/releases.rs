//! A release is tried, stops if it is broken, and ends if it is good; the status says which.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use kube::CustomResourceExt;
use serde_json::{Value, json};
use waybill_operator::api::{ConsumerGroup, Reason};
use waybill_operator::reconcile::reconcile_job_queue;
use waybill_protocol::remoting::codes::{request, response};

use super::{COST, Farm, owners, pod};
use crate::rig::{GROUPS, START_MS, resource, unused_address};

fn start_time() -> String {
    Timestamp::from_millisecond(START_MS).expect("a time").to_string()
}

impl Farm {
    fn pool(&self) -> Value {
        self.status()["pool"].take()
    }

    fn release(&self, image: &str) {
        self.edit_template("spec", json!({ "containers": [{ "name": "app", "image": image }] }));
    }

    fn set_paused(&self, is_paused: bool) {
        let pause = |deployment: &mut Value| deployment["spec"]["paused"] = json!(is_paused);
        self.rig.api.edit("deployments", "workers", pause);
    }

    /// Makes the pod a member, with an empty receive.
    async fn connect(&self, pod: &str) {
        let fields = format!(
            "consumerGroup=billing topic=orders queueId=-1 maxMsgNums=1 invisibleTime=600000 \
             pollTime=0 bornTime=0 initMode=0 clientId={pod}@1@0"
        );
        self.call(0, request::POP_MESSAGE, &fields).await;
    }

    /// Begins a rollout whose pod `new` has no node, for this reason.
    fn stall_rollout(&self, reason: &str) {
        self.release("app:2");
        let mut new = pod("default", "new", "workers");
        new["metadata"]["ownerReferences"] = owners("ReplicaSet", "workers-7c9d");
        new["spec"]["nodeName"] = json!("");
        self.rig.api.put(&new);
        self.refuse_node("new", reason);
        let message = "ReplicaSet \"workers-7c9d\" is progressing.";
        let progress = json!({ "type": "Progressing", "status": "True", "message": message });
        let status = json!({
            "observedGeneration": 99, "replicas": 4, "updatedReplicas": 1, "conditions": [progress],
        });
        self.rig.api.edit("deployments", "workers", |deployment| deployment["status"] = status);
    }

    fn refuse_node(&self, name: &str, reason: &str) {
        let refusal = json!({
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
            "message": reason, "lastTransitionTime": start_time(),
        });
        self.rig.api.edit("pods", name, |pod| pod["status"] = json!({ "conditions": [refusal] }));
    }
}

#[tokio::test]
async fn a_release_at_zero_keeps_one_pod_until_its_worker_has_connected() {
    let mut farm = Farm::scaled(0, 5).await;
    farm.assert_rests().await;
    assert_eq!((farm.replicas(), &farm.pool()["reason"]), (json!(0), &json!("ScaledToZero")));
    farm.release("app:2");
    farm.until(|farm| farm.replicas() == 1).await;
    farm.rig.api.put(&pod("default", "new", "workers"));
    farm.workloads = Default::default();
    for _ in 0..3 {
        farm.pass_idle_time().await;
    }
    assert_eq!((farm.replicas(), &farm.pool()["reason"]), (json!(1), &json!("WorkersStarting")));

    farm.set_ready("new", "True");
    farm.connect("new").await;
    farm.until(|farm| farm.pool()["readyReplicas"] == 1).await;
    assert_eq!(farm.pool()["reason"], "WorkersConnected");
    farm.pass_idle_time().await;
    assert_eq!(farm.replicas(), 0);
}

#[tokio::test]
async fn a_release_while_no_operator_runs_is_tried_too() {
    let mut farm = Farm::scaled(0, 5).await;
    farm.workloads = Default::default();
    farm.release("app:2");
    farm.until(|farm| farm.replicas() == 1).await;
}

#[tokio::test]
async fn the_release_of_a_paused_deployment_is_tried_once_it_resumes() {
    let mut farm = Farm::scaled(0, 5).await;
    farm.set_paused(true);
    farm.release("app:2");
    farm.pass_idle_time().await;
    assert_eq!(farm.replicas(), 0, "a pod would have the old template");
    farm.rig.clock.advance(600_000);
    farm.rounds().await;
    farm.set_paused(false);
    farm.until(|farm| farm.replicas() == 1).await;
}

#[tokio::test]
async fn a_paused_deployment_shrinks_unless_its_rollout_has_begun() {
    for (set, updated, replicas) in [("workers-6f5695bd79", 0, 2), ("workers-7c9d", 1, 3)] {
        let mut farm = Farm::scaled(3, 5).await;
        assert!(farm.gets_job(0, "w-0").await && farm.gets_job(1, "w-2").await);
        farm.set_paused(true);
        farm.release("app:2");
        let owner = owners("ReplicaSet", set);
        farm.rig.api.edit("pods", "w-2", |pod| pod["metadata"]["ownerReferences"] = owner);
        let status = json!({ "observedGeneration": 99, "replicas": 3, "updatedReplicas": updated });
        farm.rig.api.edit("deployments", "workers", |deployment| deployment["status"] = status);
        farm.pass_idle_time().await;
        farm.pass_idle_time().await;
        assert_eq!(farm.replicas(), replicas, "{set}");
    }
}

#[tokio::test]
async fn a_stalled_rollout_shrinks_to_one_old_pod() {
    let mut farm = Farm::scaled(3, 5).await;
    farm.stall_rollout("0/1 nodes are available: 1 node(s) had untolerated taint.");
    farm.pass_idle_time().await;
    farm.pass_idle_time().await;
    assert_eq!(farm.replicas(), 1);
    assert!(farm.annotations("new")[COST].is_null() && farm.rig.api.deletions().is_empty());
    assert!(farm.warnings().await.contains(&json!("WorkerUnschedulable")));
    assert!(!farm.status()["warnings"].to_string().contains("maxSurge"));
}

#[tokio::test]
async fn a_pool_whose_new_pod_never_fits_scales_to_zero_after_the_progress_deadline() {
    let mut farm = Farm::scaled(1, 5).await;
    farm.stall_rollout("0/1 nodes are available: 1 node(s) had untolerated taint.");
    for _ in 0..3 {
        farm.pass_idle_time().await;
    }
    assert_eq!(farm.replicas(), 1, "a node may be on its way");
    farm.rig.clock.advance(600_000);
    for _ in 0..2 {
        farm.pass_idle_time().await;
    }
    assert_eq!(farm.replicas(), 0);

    farm.rig.api.delete("pods", "w-0");
    farm.rig.api.delete("pods", "new");
    farm.workloads = Default::default();
    farm.pass_idle_time().await;
    assert_eq!(farm.replicas(), 0, "the next operator does not repeat the trial");
    farm.release("app:3");
    farm.until(|farm| farm.replicas() == 1).await;
}

#[tokio::test]
async fn one_idle_old_pod_makes_room_for_a_new_one_that_lacks_resources() {
    let mut farm = Farm::scaled(3, 3).await;
    farm.set_workload(json!({ "concurrency": 4, "replicas": { "min": 3, "max": 3 } })).await;
    assert!(farm.gets_job(0, "w-0").await && farm.gets_job(1, "w-2").await);
    farm.stall_rollout("0/1 nodes are available: 1 Insufficient example.com/gpu.");
    farm.rounds().await;
    assert!(farm.rig.api.deletions().is_empty(), "a node may be on its way");
    farm.pass_idle_time().await;
    farm.pass_idle_time().await;
    let deleted: Vec<_> = farm.rig.api.deletions().into_iter().map(|(name, _)| name).collect();
    assert_eq!((deleted, farm.replicas()), (vec!["w-1".to_owned()], json!(3)));
    assert!(farm.status()["warnings"].to_string().contains("maxSurge: 0"));
}

#[tokio::test]
async fn the_status_says_why_no_worker_is_available() {
    let mut farm = Farm::scaled(1, 5).await;
    farm.set_workload(json!({ "concurrency": 4, "replicas": { "min": 1, "max": 5 } })).await;
    farm.refuse_node("w-0", "0/1 nodes are available: 1 Insufficient cpu.");
    farm.pass_idle_time().await;
    assert_eq!(farm.pool()["reason"], "WorkersUnschedulable");
    assert_eq!(
        (&farm.pool()["desiredReplicas"], &farm.pool()["readyReplicas"]),
        (&json!(1), &json!(0))
    );

    let hangs = json!({ "phase": "Running", "startTime": start_time() });
    farm.rig.api.edit("pods", "w-0", |pod| pod["status"] = hangs);
    farm.pass_idle_time().await;
    assert_eq!(farm.warnings().await, ["WorkerNotConnected"]);
    assert_eq!(farm.pool()["reason"], "WorkersStarting");
    farm.rig.clock.advance(600_000);
    farm.rounds().await;
    assert_eq!(farm.pool()["reason"], "WorkersFailing");
    farm.assert_rests().await;

    farm.release("missing:2");
    farm.until(|farm| farm.pool()["reason"] == "WorkersStarting").await;
    farm.rig.api.edit("pods", "w-0", |pod| {
        pod["metadata"]["labels"]["waybill.dev/queue"] = json!("billing");
        let state = json!({ "waiting": { "reason": "ImagePullBackOff" } });
        pod["status"]["containerStatuses"] = json!([{ "name": "app", "state": state }]);
    });
    farm.pass_idle_time().await;
    assert!(farm.pool()["message"].to_string().contains("app cannot start"), "{}", farm.pool());

    farm.set_ready("w-0", "True");
    farm.connect("w-0").await;
    farm.until(|farm| farm.pool()["readyReplicas"] == 1).await;
    farm.rig.addresses.lock()[0] = unused_address();
    farm.pass_idle_time().await;
    assert_eq!(farm.pool()["reason"], "WorkersConnected", "an outage says nothing of the workers");
}

#[tokio::test]
async fn a_job_queue_stays_ready_and_is_degraded_only_by_failing_workers() {
    let mut farm = Farm::new("default", 0).await;
    farm.rig.api.put(&resource("JobQueue", "videos", json!({ "workers": { "name": "workers" } })));
    farm.settle_queue("videos").await;
    farm.rig.api.delete(GROUPS, "billing");
    let failure = json!({ "type": "ReplicaFailure", "status": "True", "message": "no User" });
    for (replicas, conditions, available, reported) in [
        (0, json!([]), ["True", "ScaledToZero"], Reason::Applied),
        (2, json!([]), ["False", "WorkersStarting"], Reason::Applied),
        (2, json!([failure]), ["False", "WorkersFailing"], Reason::WorkersFailing),
    ] {
        farm.rig.api.edit("deployments", "workers", |deployment| {
            deployment["spec"]["replicas"] = json!(replicas);
            deployment["status"] = json!({ "observedGeneration": 99, "conditions": conditions });
        });
        farm.pass_idle_time().await;
        let status = farm.settle_queue("videos").await;
        let [ready, .., last] = status["conditions"].as_array().unwrap().as_slice() else {
            panic!("{status}")
        };
        assert_eq!((&ready["status"], &last["type"]), (&json!("True"), &json!("WorkersAvailable")));
        assert_eq!([&last["status"], &last["reason"]], available);
        assert_eq!(farm.rig.reported("jobqueues", "videos").1, reported);
        assert_eq!([&status["desiredReplicas"], &status["readyReplicas"]], [replicas, 0]);
    }
}

impl Farm {
    /// Reconciles a JobQueue and its parts, and returns its status.
    pub(super) async fn settle_queue(&self, name: &str) -> Value {
        for _ in 0..2 {
            let queue = Arc::new(self.rig.api.typed("jobqueues", name));
            reconcile_job_queue(queue, Arc::new(self.rig.context())).await.expect("it succeeds");
            self.rig.group(name).await;
            self.rig.topic(name).await;
        }
        self.rig.api.get("jobqueues", name).expect("a JobQueue")["status"].take()
    }

    async fn lacks_scaler(&mut self, queue: &str) -> bool {
        self.rig.count_groups().await;
        self.pass_idle_time().await;
        self.settle_queue(queue).await["warnings"].to_string().contains("NoScaler")
    }
}

#[tokio::test]
async fn a_paused_job_queue_leaves_its_deployment_alone() {
    let mut farm = Farm::scaled(0, 5).await;
    farm.rig.api.delete(GROUPS, "billing");
    let workers = json!({ "name": "workers", "replicas": { "max": 5 } });
    farm.rig.api.put(&resource("JobQueue", "videos", json!({ "workers": workers })));
    farm.settle_queue("videos").await;
    for (pause, replicas) in [("true", 0), ("false", 2)] {
        farm.rig.api.annotate("jobqueues", "videos", "waybill.dev/pause", pause);
        farm.settle_queue("videos").await;
        farm.brokers[0].send("videos").await;
        farm.pass_idle_time().await;
        assert_eq!(farm.replicas(), replicas);
    }
}

#[tokio::test]
async fn the_jobs_of_a_preempted_pod_move_on_request_and_those_of_a_rollout_finish() {
    for (moves, preempted_ms) in [(true, 17_000), (false, 3_600_000)] {
        let mut farm = Farm::new("default", 2).await;
        farm.set_workload(json!({ "moveOnPreemption": moves })).await;
        let last = farm.record_lists(response::SUCCESS).await;
        let cause = "PreemptionByScheduler";
        let target = json!({ "type": "DisruptionTarget", "status": "True", "reason": cause });
        farm.rig.api.edit("pods", "w-0", |pod| pod["status"]["conditions"] = json!([target]));
        farm.evict("w-0", 3_600);
        farm.evict("w-1", 3_600);
        farm.until(|_| last.lock().workers.len() == 2).await;
        let ends: Vec<_> = last.lock().workers.values().map(|drain| drain.ends_in_ms).collect();
        assert_eq!(ends, [Some(preempted_ms), Some(3_600_000)]);
    }
}

#[tokio::test]
async fn with_the_crd_of_an_older_release_only_the_pool_is_missing_and_is_not_written_again() {
    let mut farm = Farm::new("default", 0).await;
    let mut schema = json!(ConsumerGroup::crd().spec.versions[0].schema)["openAPIV3Schema"].take();
    schema["properties"]["status"]["properties"].as_object_mut().expect("a status").remove("pool");
    farm.rig.api.install("ConsumerGroup", schema);
    farm.set_workload(json!({ "replicas": { "max": 5 } })).await;
    let kind = farm.rig.kind();
    for _ in 0..10 {
        farm.workloads.round(&kind).await;
        tokio::task::yield_now().await;
    }
    assert!(farm.rig.api.events().iter().any(|(reason, _)| reason == "OutdatedCrds"));
    let writes = farm.rig.api.writes();
    farm.workloads.round(&kind).await;
    assert_eq!(farm.rig.api.writes(), writes);
    farm.edit_template("metadata", json!({}));
    farm.rig.clock.advance(30_000);
    farm.workloads.round(&kind).await;
    assert!(farm.status()["warnings"].to_string().contains("NoSidecar"), "{}", farm.status());
}

#[tokio::test]
async fn jobs_that_wait_for_a_deployment_at_zero_are_named_unless_something_scales_it() {
    let mut farm = Farm::scaled(0, 5).await;
    farm.rig.api.delete(GROUPS, "billing");
    farm.rig.api.put(&resource("JobQueue", "videos", json!({ "workers": { "name": "workers" } })));
    farm.settle_queue("videos").await;
    assert!(!farm.lacks_scaler("videos").await, "no job waits");
    farm.brokers[0].send("videos").await;
    assert!(farm.lacks_scaler("videos").await);
    farm.rig.api.put(&json!({
        "apiVersion": "keda.sh/v1alpha1", "kind": "ScaledObject", "metadata": { "name": "s" },
        "spec": { "scaleTargetRef": { "name": "workers" }, "triggers": [] },
    }));
    assert!(!farm.lacks_scaler("videos").await);
}

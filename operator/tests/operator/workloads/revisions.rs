//! A change of the job queue adds no revision to a broken release, so that it can be undone.

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::{Farm, owners, pod};
use crate::rig::START_MS;

impl Farm {
    /// Creates a pool whose pod `w-0` is ready, and has older settings than its queue.
    async fn outdated() -> Self {
        let farm = Self::new("default", 0).await;
        farm.edit_template("metadata", json!({ "labels": { "waybill.dev/queue": "billing" } }));
        farm.put_outdated_pod("w-0", "workers-6f5695bd79", "True");
        farm
    }

    fn put_outdated_pod(&self, name: &str, replica_set: &str, readiness: &str) {
        let mut pod = pod("default", name, "workers");
        pod["metadata"]["ownerReferences"] = owners("ReplicaSet", replica_set);
        pod["metadata"]["annotations"] = json!({ "waybill.dev/queue-settings": "older" });
        self.rig.api.put(&pod);
        let ready = json!({ "type": "Ready", "status": readiness });
        let status = json!({ "phase": "Running", "conditions": [ready] });
        self.rig.api.edit("pods", name, |pod| pod["status"] = status);
    }

    /// Lets the Deployment report a release to `workers-7c9d`, of which `old` pods are left.
    fn report_release(&self, old: i32) {
        let message = "ReplicaSet \"workers-7c9d\" is progressing.";
        let progress = json!({ "type": "Progressing", "status": "True", "message": message });
        let status = json!({
            "observedGeneration": 99, "replicas": 1 + old, "updatedReplicas": 1,
            "conditions": [progress],
        });
        self.rig.api.edit("deployments", "workers", |deployment| deployment["status"] = status);
    }

    /// Returns whether the operator has changed the template, after everything was read again.
    async fn has_revision(&mut self) -> bool {
        self.warnings().await;
        let deployment = self.rig.api.get("deployments", "workers").expect("a Deployment");
        deployment["spec"]["template"]["metadata"]["annotations"] != Value::Null
    }

    fn has_pod(&self, name: &str) -> bool {
        self.rig.api.get("pods", name).is_some()
    }
}

#[tokio::test]
async fn a_stopped_release_gets_the_settings_without_a_revision() {
    let mut farm = Farm::outdated().await;
    farm.report_release(1);
    assert!(!farm.has_revision().await, "the release replaces the old pod anyway");

    farm.put_outdated_pod("new", "workers-7c9d", "False");
    assert!(!farm.has_revision().await);
    assert!(farm.has_pod("w-0") && !farm.has_pod("new"), "the change may be the remedy");
}

#[tokio::test]
async fn the_ready_pods_of_a_release_are_rolled_out_after_its_end() {
    let mut farm = Farm::outdated().await;
    farm.put_outdated_pod("new", "workers-7c9d", "True");
    farm.report_release(1);
    assert!(!farm.has_revision().await);

    farm.rig.api.delete("pods", "w-0");
    farm.report_release(0);
    assert!(farm.has_revision().await);
    assert!(farm.has_pod("new"));
}

#[tokio::test]
async fn a_pod_without_a_probe_gets_the_time_to_crash() {
    let mut farm = Farm::outdated().await;
    let start = Timestamp::from_millisecond(START_MS + 29_000).expect("a time").to_string();
    farm.rig.api.edit("pods", "w-0", |pod| pod["status"]["startTime"] = json!(start));
    assert!(!farm.has_revision().await);
    assert!(farm.has_pod("w-0"));

    farm.put_outdated_pod("w-0", "workers-6f5695bd79", "False");
    assert!(!farm.has_revision().await);
    assert!(!farm.has_pod("w-0"));
}

#[tokio::test]
async fn pods_that_never_get_the_settings_are_deleted_only_three_times() {
    let mut farm = Farm::outdated().await;
    for is_deleted in [true, true, true, false, false] {
        farm.put_outdated_pod("w-0", "workers-6f5695bd79", "False");
        assert!(!farm.has_revision().await);
        assert_eq!(farm.has_pod("w-0"), !is_deleted);
    }
}

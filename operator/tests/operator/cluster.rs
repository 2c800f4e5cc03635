//! Simulates the StatefulSet controller and the kubelet: pods start, become ready, are replaced
//! from the highest number down, and stop.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use waybill_operator::admin::{EffectiveConfig, LogReport};
use waybill_operator::hash;
use waybill_operator::reconcile::ConfigQuery;
use waybill_protocol::internal::logs::OwnLog;

use crate::fake_api::FakeApi;

const SET: &str = "main-broker";

/// The pod faults that a test injects.
pub(crate) type SharedPodFaults = Arc<Mutex<PodFaults>>;

#[derive(Default)]
pub(crate) struct PodFaults {
    /// The API server refuses new pods.
    pub(crate) refused: bool,
    /// As before Kubernetes 1.35, a rollout does not wait for unready pods with lower numbers.
    pub(crate) ignores_lower_pods: bool,
    /// The hosted logs, by pod. By default, a pod with an object store serves its own.
    pub(crate) logs: BTreeMap<String, Vec<LogReport>>,
    /// The identity of each pod's own log. By default, a pod reports none.
    pub(crate) own_logs: BTreeMap<String, OwnLog>,
    /// The container status of failing pods, by image.
    pub(crate) images: BTreeMap<String, Value>,
    /// The configuration that outdated pods report, by admin address.
    pub(crate) configuration: BTreeMap<String, Result<EffectiveConfig, String>>,
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) api: FakeApi,
    pub(crate) pod_faults: SharedPodFaults,
}

impl Cluster {
    /// By default, pods report the latest configuration at once.
    pub(crate) fn asked(&self) -> ConfigQuery {
        let Self { api, pod_faults } = self.clone();
        Arc::new(move |address| {
            let number = address.trim_start_matches("10.0.0.").trim_end_matches(":10915");
            let name = format!("{SET}-{number}");
            let pod = api.get("pods", &name).unwrap_or_default();
            let has_objects =
                pod["spec"]["containers"][0]["args"][1] == "/etc/waybill/objects.yaml";
            let file = if has_objects { "objects.yaml" } else { "broker.yaml" };
            let text = api.get("configmaps", SET).expect("the object exists")["data"][file].clone();
            let own = has_objects.then(|| serving(&name, "host:10911", 1));
            let logs = pod_faults.lock().logs.get(&name).cloned();
            let log = pod_faults.lock().own_logs.get(&name).cloned();
            let newest = EffectiveConfig {
                log,
                logs: logs.unwrap_or_else(|| own.into_iter().collect()),
                hash: hash::of(text.as_str().unwrap_or_default()),
                ..EffectiveConfig::default()
            };
            let said = pod_faults.lock().configuration.get(&address).cloned().unwrap_or(Ok(newest));
            async move { said }.boxed()
        })
    }

    /// Runs one step of the controller and kubelet. Returns whether anything changed.
    pub(crate) fn step(&self) -> bool {
        let Some(set) = self.api.get("statefulsets", SET) else { return false };
        let spec = &set["spec"];
        let wanted = spec["replicas"].as_i64().expect("a number");
        let template = &spec["template"];
        let revision = hash::of(&template.to_string());
        let pods: BTreeMap<i64, Value> = self
            .api
            .all("pods")
            .into_iter()
            .map(|pod| {
                let name = pod["metadata"]["name"].as_str().expect("a name").to_owned();
                (name.rsplit('-').next().expect("a number").parse().expect("a number"), pod)
            })
            .collect();
        let mut acted = false;
        for number in pods.keys().filter(|number| **number >= wanted) {
            self.api.delete("pods", &format!("{SET}-{number}"));
            acted = true;
        }
        let refused = self.pod_faults.lock().refused;
        for number in (0..wanted).filter(|number| !refused && !pods.contains_key(number)) {
            self.make(number, template, &revision);
            acted = true;
        }
        let is_updated = |pod: &Value| {
            pod["metadata"]["labels"]["controller-revision-hash"] == revision.as_str()
        };
        // The controller fails to add a claim to a running pod, and gets no further.
        let lacks_claim = |pod: &Value| {
            spec["volumeClaimTemplates"].is_array()
                && pod["metadata"]["annotations"]["waybill.dev/storage"] == "Objects"
        };
        // Since Kubernetes 1.35, an unready pod blocks the rollout even if it is outdated itself.
        let ignores_lower_pods = self.pod_faults.lock().ignores_lower_pods;
        if !acted
            && spec["updateStrategy"]["type"] == "RollingUpdate"
            && !pods.values().any(lacks_claim)
            && let Some((number, _)) = pods.iter().rev().find(|(_, pod)| !is_updated(pod))
            && pods
                .iter()
                .all(|(other, pod)| is_ready(pod) || (ignores_lower_pods && other <= number))
        {
            self.api.delete("pods", &format!("{SET}-{number}"));
            self.make(*number, template, &revision);
            acted = true;
        }
        let pods = self.api.all("pods");
        let count = |is: &dyn Fn(&Value) -> bool| pods.iter().filter(|pod| is(pod)).count();
        let finished = pods.iter().all(|pod| is_ready(pod) && is_updated(pod));
        let current = set["status"]["currentRevision"].as_str().filter(|_| !finished);
        let status = json!({
            "currentRevision": current.unwrap_or(&revision),
            "observedGeneration": set["metadata"]["generation"],
            "replicas": pods.len(),
            "readyReplicas": count(&is_ready),
            "updatedReplicas": count(&is_updated),
            "updateRevision": revision,
        });
        if set["status"] != status {
            self.api.edit("statefulsets", SET, |set| set["status"] = status);
            acted = true;
        }
        acted
    }

    fn make(&self, number: i64, template: &Value, revision: &str) {
        let mut labels = template["metadata"]["labels"].clone();
        labels["controller-revision-hash"] = json!(revision);
        let container = &template["spec"]["containers"][0];
        let image = container["image"].as_str().expect("an image");
        let waiting = self.pod_faults.lock().images.get(image).cloned();
        let ready = if waiting.is_some() { "False" } else { "True" };
        let state = waiting
            .map_or_else(|| json!({ "running": {} }), |waiting| json!({ "waiting": waiting }));
        self.api.put_whole(&json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": format!("{SET}-{number}"), "namespace": "default",
                          "labels": labels, "annotations": template["metadata"]["annotations"] },
            "spec": { "containers": [container] },
            "status": {
                "podIP": format!("10.0.0.{number}"),
                "conditions": [{ "type": "Ready", "status": ready }],
                "containerStatuses": [{
                    "name": "broker", "image": image, "imageID": "", "ready": ready == "True", "restartCount": 0, "state": state,
                }],
            },
        }));
    }
}

fn is_ready(pod: &Value) -> bool {
    pod["status"]["conditions"][0]["status"] == "True"
}

/// Returns the admin address of pod `number`.
pub(crate) fn admin_of(number: i32) -> String {
    format!("10.0.0.{number}:10915")
}

/// Returns a pod's report of a log that it serves.
pub(crate) fn serving(name: &str, address: &str, epoch: i64) -> LogReport {
    LogReport {
        name: name.into(),
        address: address.into(),
        epoch,
        state: "serving".into(),
        since_ms: 0,
    }
}

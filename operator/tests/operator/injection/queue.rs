//! Pods whose only setting is the label of a job queue.

use serde_json::{Value, json};

use super::{Webhook, pod};
use crate::rig::group;

pub(crate) fn labelled(name: &str) -> Value {
    let app = json!({ "name": "app", "livenessProbe": { "tcpSocket": { "port": 1 } } });
    let spec = json!({ "containers": [app], "terminationGracePeriodSeconds": 30 });
    pod(json!({ "waybill.dev/queue": name }), spec)
}

/// Returns the value of a variable, or its source.
pub(crate) fn variable(container: &Value, name: &str) -> Value {
    let found = container["env"].as_array().into_iter().flatten().find(|it| it["name"] == name);
    found.and_then(|it| it.get("value").or(it.get("valueFrom"))).cloned().unwrap_or_default()
}

impl Webhook {
    fn put_queue(&self, mut spec: Value) {
        (spec["jobQueue"], spec["results"]) = (json!(true), json!(true));
        spec["topics"] = json!(["renders"]);
        self.rig.rig.api.put(&group("renders", spec));
    }

    fn put_other(&self, kind: &str, name: &str, spec: Value) {
        let mut object = group(name, spec);
        object["kind"] = json!(kind);
        self.rig.rig.api.put(&object);
    }
}

#[tokio::test]
async fn a_library_gets_its_sidecar_its_variables_and_time_for_its_jobs() {
    let webhook = Webhook::new(json!({}));
    webhook.put_queue(json!({ "workload": { "name": "renders", "concurrency": 4 } }));
    let (pod, _) = webhook.ask("default", &labelled("renders")).await;
    let (spec, app) = (&pod["spec"], &pod["spec"]["containers"][0]);
    assert_eq!(pod["metadata"]["labels"]["waybill.dev/inject"], "edge");
    for (name, value) in
        [("ENDPOINT", "127.0.0.1:8081"), ("QUEUE", "renders"), ("CONCURRENCY", "4")]
    {
        assert_eq!(variable(app, &format!("WAYBILL_{name}")), value);
    }
    assert_eq!(spec["initContainers"][0]["args"][4], "--consumer-concurrency=4");
    assert_eq!(spec["terminationGracePeriodSeconds"], 3 * 3_600 + 60);
    assert_eq!(app["livenessProbe"]["terminationGracePeriodSeconds"], 30);
    assert!(spec["containers"][1].is_null() && app["lifecycle"].is_null());
    assert_eq!(webhook.ask("default", &pod).await.0, pod, "a second review changes nothing");

    let mut own = labelled("renders");
    own["spec"]["terminationGracePeriodSeconds"] = json!(45);
    own["metadata"]["annotations"]["waybill.dev/concurrency"] = json!("2");
    let (own, _) = webhook.ask("default", &own).await;
    assert_eq!(own["spec"]["terminationGracePeriodSeconds"], 45);
    assert_eq!(variable(&own["spec"]["containers"][0], "WAYBILL_CONCURRENCY"), "2");
}

#[tokio::test]
async fn a_web_application_gets_a_worker_and_both_get_the_keys() {
    let webhook = Webhook::new(json!({ "accessControl": { "authentication": true } }));
    let handler = json!({ "port": 80, "path": "/job", "failOn": [400, 422], "stopTimeout": "24h" });
    let workload = json!({ "name": "renders", "handler": handler });
    webhook.put_queue(json!({ "workload": workload, "leases": { "jobTimeoutMs": 600_000 } }));
    webhook.assert_rejects("default", &labelled("renders"), "there is no User renders").await;
    webhook.put_other("User", "renders", json!({ "accessKey": "farm" }));
    let (pod, _) = webhook.ask("default", &labelled("renders")).await;
    let containers = pod["spec"]["containers"].as_array().expect("a list");
    let expected = "work --log-format=json --queue=renders --url=http://127.0.0.1:80/job \
        --stop-timeout=86400s --result --fail-on=400,422 --drain-timeout=650s \
        --endpoint=127.0.0.1:8081";
    assert_eq!(containers[1]["args"], json!(expected.split(' ').collect::<Vec<_>>()));
    for container in containers {
        assert_eq!(variable(container, "WAYBILL_ACCESS_KEY"), "farm");
        let source = variable(container, "WAYBILL_SECRET_KEY");
        assert_eq!(source["secretKeyRef"]["name"], "renders-credentials");
    }
    assert_eq!(webhook.ask("default", &pod).await.0, pod, "a second review changes nothing");
}

#[tokio::test]
async fn a_pod_of_another_namespace_must_be_allowed_and_bring_its_keys() {
    let webhook = Webhook::new(json!({ "injection": { "namespaces": ["shop"] } }));
    webhook.put_queue(json!({ "workload": { "name": "renders", "userRef": { "name": "farm" } } }));
    let mut pod = labelled("renders");
    pod["metadata"]["labels"]["waybill.dev/inject-namespace"] = json!("default");
    webhook.assert_rejects("bank", &pod, "injects sidecars in the namespace bank").await;
    webhook.assert_rejects("shop", &pod, "waybill.dev/worker-secret").await;
    pod["metadata"]["annotations"]["waybill.dev/worker-secret"] = json!("copy");
    let containers = webhook.ask("shop", &pod).await.0["spec"]["containers"].take();
    assert_eq!(variable(&containers[0], "WAYBILL_ACCESS_KEY")["secretKeyRef"]["name"], "copy");
    assert!(containers[1].is_null(), "it has no handler");
}

#[tokio::test]
async fn a_pod_is_rejected_until_its_queue_and_its_proxy_are_certain() {
    let (webhook, mut pod) = (Webhook::new(json!({})), labelled("renders"));
    webhook.assert_rejects("default", &labelled("../users/x"), "is not a valid").await;
    webhook.assert_rejects("default", &pod, "no JobQueue or ConsumerGroup renders").await;
    webhook.put_queue(json!({}));
    webhook.put_other("Proxy", "foreign", json!({ "brokerRef": { "name": "other" } }));
    webhook.put_other("Proxy", "second", json!({}));
    webhook.assert_rejects("default", &pod, "has 2 Proxies").await;
    webhook.put_other("Proxy", "main", json!({}));
    let (injected, _) = webhook.ask("default", &pod).await;
    assert_eq!(injected["metadata"]["labels"]["waybill.dev/inject"], "main");
    pod["metadata"]["labels"]["waybill.dev/inject"] = json!("foreign");
    webhook.assert_rejects("default", &pod, "uses another Broker").await;
}

#[tokio::test]
async fn an_application_with_its_own_hook_outlasts_its_worker_as_a_native_sidecar() {
    let (webhook, mut pod) = (Webhook::new(json!({})), labelled("renders"));
    webhook.put_queue(json!({ "workload": { "name": "renders", "handler": { "port": 80 } } }));
    pod["metadata"]["annotations"]["waybill.dev/worker-secret"] = json!("keys");
    let hook = json!({ "preStop": { "exec": { "command": ["flush"] } } });
    let ports = json!([{ "name": "http", "containerPort": 80 }]);
    let probe = json!({ "httpGet": { "port": "http" } });
    pod["spec"]["containers"] = json!([
        { "name": "app", "lifecycle": hook, "ports": ports, "startupProbe": probe },
        { "name": "tunnel", "env": [{ "name": "WAYBILL_ACCESS_KEY" }] },
    ]);
    let (pod, _) = webhook.ask("default", &pod).await;
    let [tunnel, app] = [1, 2].map(|index| &pod["spec"]["initContainers"][index]);
    assert!(tunnel["restartPolicy"] == "Always" && app["restartPolicy"] == "Always");
    assert_eq!(variable(tunnel, "WAYBILL_SECRET_KEY"), Value::Null, "keys come as a pair");
    assert_eq!((&app["lifecycle"], &app["startupProbe"]["httpGet"]["port"]), (&hook, &json!(80)));
    let worker = &pod["spec"]["containers"][0];
    assert!(worker["name"] == "waybill-worker" && worker["ports"] == ports, "{worker}");
    assert_eq!(pod["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"], "app");
    assert_eq!(webhook.ask("default", &pod).await.0, pod, "a second review changes nothing");
}

#[tokio::test]
async fn a_deletion_is_announced_to_labelled_workers_without_a_hook_of_their_own() {
    let webhook = Webhook::new(json!({}));
    webhook.put_queue(json!({}));
    let (mut hooked, mut unlabelled) = (labelled("renders"), labelled("renders"));
    hooked["spec"]["containers"][0]["lifecycle"]["preStop"] = json!({ "sleep": { "seconds": 9 } });
    unlabelled["metadata"]["labels"] = json!({ "waybill.dev/inject": "edge" });
    for (pod, is_announced) in [(labelled("renders"), true), (hooked, false), (unlabelled, false)] {
        let sidecar = webhook.ask("default", &pod).await.0["spec"]["initContainers"][0].take();
        assert_eq!(variable(&sidecar, "WAYBILL_ANNOUNCE_DELETION") == "true", is_announced);
    }
}

#[tokio::test]
async fn only_a_pod_that_asks_for_it_waits_for_its_worker() {
    let webhook = Webhook::new(json!({}));
    webhook.put_queue(json!({ "workload": { "name": "renders" } }));
    for (choice, waits) in [(None, false), (Some("false"), false), (Some("true"), true)] {
        let mut pod = labelled("renders");
        let owner = json!({ "kind": "ReplicaSet", "name": "renders-6f56" });
        pod["metadata"]["ownerReferences"] = json!([owner]);
        if let Some(choice) = choice {
            pod["metadata"]["annotations"]["waybill.dev/wait-for-worker"] = json!(choice);
        }
        let (plain, _) = webhook.ask("default", &pod).await;
        let path = &plain["spec"]["initContainers"][0]["readinessProbe"]["httpGet"]["path"];
        assert_eq!(path == "/healthz?worker=connected", waits, "{choice:?}");
        assert_eq!(
            webhook.ask("default", &plain).await.0,
            plain,
            "a second review changes nothing"
        );

        pod["spec"]["initContainers"] =
            json!([{ "name": "istio-proxy", "restartPolicy": "Always" }]);
        let (meshed, _) = webhook.ask("default", &pod).await;
        let command = &meshed["spec"]["initContainers"][1]["readinessProbe"]["exec"]["command"];
        assert_eq!(command[3] == "--worker", waits);
    }
}

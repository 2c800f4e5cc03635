//! A team's pods get its own keys and the shared Proxy, and never a sidecar.

use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{KEYS, Platform, QUEUE};
use crate::injection::queue::{labelled, variable};
use crate::injection::{optional, plain};

const ENDPOINT: &str = "edge-proxy.default.svc:8081";

#[tokio::test]
async fn a_library_gets_the_shared_proxy_and_the_teams_keys() {
    let (platform, _broker) = Platform::with_broker().await;
    let spec = json!({ "jobTimeout": "1h", "workers": { "concurrency": 4 } });
    platform.assert_applied("red", spec).await;
    let (pod, _) = platform.webhook.ask("red", &labelled(QUEUE)).await;
    let app = &pod["spec"]["containers"][0];
    for (name, value) in [
        ("ENDPOINT", json!(ENDPOINT)),
        ("QUEUE", json!("red%videos")),
        ("NAMESPACE", json!("red")),
        ("CONCURRENCY", json!("4")),
        ("SECRET_KEY", json!({ "secretKeyRef": { "name": KEYS, "key": "WAYBILL_SECRET_KEY" } })),
    ] {
        assert_eq!(variable(app, &format!("WAYBILL_{name}")), value);
    }
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 3_660);
    assert!(pod["spec"]["initContainers"].is_null() && pod["spec"]["volumes"].is_null());
    // The brokers' network policy admits pods by the label waybill.dev/inject.
    assert_eq!(pod["metadata"]["labels"], json!({ "waybill.dev/queue": QUEUE }));
    assert_eq!(pod["metadata"]["annotations"]["waybill.dev/shared-proxy"], ENDPOINT);
    assert_eq!(platform.webhook.ask("red", &pod).await.0, pod, "a second review changes nothing");
}

#[tokio::test]
async fn a_web_application_gets_a_worker_and_may_use_a_sidecars_port() {
    let (platform, _broker) = Platform::with_broker().await;
    platform.assert_applied("red", json!({ "workers": { "handler": { "port": 8081 } } })).await;
    let (pod, _) = platform.webhook.ask("red", &labelled(QUEUE)).await;
    let worker = &pod["spec"]["containers"][1];
    let arguments = worker["args"].as_array().unwrap();
    assert!(arguments.contains(&json!("--queue=red%videos")), "{worker}");
    assert!(arguments.contains(&json!(format!("--endpoint={ENDPOINT}"))), "{worker}");
    assert_eq!(variable(worker, "WAYBILL_SECRET_KEY")["secretKeyRef"]["name"], KEYS);
    assert_eq!(platform.webhook.ask("red", &pod).await.0, pod, "a second review changes nothing");
}

#[tokio::test]
async fn a_pod_that_needs_a_sidecar_or_another_teams_queue_is_rejected() {
    let (platform, _broker) = Platform::with_broker().await;
    platform.assert_applied("red", json!({})).await;
    for (namespace, kind, name, value, wording) in [
        ("red", "labels", "inject", "edge", "remove the label"),
        ("red", "annotations", "wait-for-worker", "yes", "use true or false"),
        ("blue", "labels", "inject-namespace", "red", "in the pod's namespace"),
    ] {
        let mut pod = labelled(QUEUE);
        pod["metadata"][kind][format!("waybill.dev/{name}")] = json!(value);
        platform.webhook.assert_rejects(namespace, &pod, wording).await;
    }
    platform.admit(&["blue"]).await;
    platform.webhook.assert_rejects("red", &labelled(QUEUE), "teamNamespaces").await;
}

#[tokio::test]
async fn a_proxy_that_shares_its_users_with_all_namespaces_leaves_out_the_teams() {
    let platform = Platform::new().await;
    let injection = json!({ "namespaces": ["*"], "shareUsers": true });
    let access = json!({ "authentication": true });
    platform.webhook.rig.put(json!({ "accessControl": access, "injection": injection }));
    let mut pod: Value = plain();
    pod["metadata"]["labels"]["waybill.dev/inject-namespace"] = json!("default");
    platform.webhook.assert_rejects("red", &pod, "is a team").await;
    assert!(platform.readable("red").is_empty());

    let (_, warnings) = platform.webhook.ask("green", &optional(&pod)).await;
    assert!(warnings.is_empty() && !platform.readable("green").is_empty(), "{warnings:?}");
    platform.admit(&["green"]).await;
    assert!(platform.readable("green").is_empty());
}

#[tokio::test]
async fn a_new_pod_brings_back_the_deleted_secret_with_its_keys() {
    let (platform, _broker) = Platform::with_broker().await;
    platform.assert_applied("red", json!({})).await;
    let keys = platform.secret("red", KEYS);
    let secrets: Api<Secret> = Api::namespaced(platform.rig().api.client(), "red");
    secrets.delete(KEYS, &DeleteParams::default()).await.unwrap();
    assert!(platform.readable("red").is_empty());
    platform.webhook.ask("red", &labelled(QUEUE)).await;
    assert_eq!(platform.secret("red", KEYS), keys);
}

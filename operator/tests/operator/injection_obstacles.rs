//! A sidecar that cannot run does not keep its application from starting.

use serde_json::{Value, json};

use crate::injection::{Webhook, plain};

async fn has_sidecar(webhook: &Webhook, pod: &Value) -> bool {
    webhook.ask("default", pod).await.0["spec"]["initContainers"].is_array()
}

#[tokio::test]
async fn a_pod_that_fits_its_quota_only_without_a_sidecar_starts_without() {
    let webhook = Webhook::new(json!({}));
    let api = &webhook.rig.rig.api;
    let set_used = |used: &str| {
        let hard = json!({ "requests.cpu": "1" });
        api.put_whole(&json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "team" },
            "spec": { "hard": hard }, "status": { "hard": hard, "used": { "requests.cpu": used } },
        }));
    };
    let mut pod = plain();
    pod["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": "100m" } });
    // From 901m on, the API server rejects the pod anyway.
    for (used, injected) in [("890m", true), ("891m", false), ("901m", true), ("900m", false)] {
        set_used(used);
        assert_eq!(has_sidecar(&webhook, &pod).await, injected, "{used}");
    }
    webhook.runs("default", "app", &webhook.ask("default", &pod).await.0, "10.2.0.1");
    webhook.rig.reconcile().await;
    let (reason, message) = webhook.rig.reported();
    assert_eq!(reason, "InjectionMissed");
    assert!(message.contains("default/app (the quota team has no room"), "{message}");

    set_used("850m");
    api.put_whole(&json!({
        "apiVersion": "v1", "kind": "LimitRange", "metadata": { "name": "defaults" },
        "spec": { "limits": [{ "type": "Container", "defaultRequest": { "cpu": "100m" } }] },
    }));
    assert!(!has_sidecar(&webhook, &pod).await, "the sidecar would get the default request");
    api.edit("resourcequotas", "team", |quota| quota["spec"]["scopes"] = json!(["Terminating"]));
    assert!(has_sidecar(&webhook, &pod).await);
}

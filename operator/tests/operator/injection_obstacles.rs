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

#[tokio::test]
async fn a_pod_that_cannot_pull_its_sidecar_is_replaced_by_one_without() {
    let webhook = Webhook::new(json!({}));
    let rig = &webhook.rig.rig;
    let owned_by = |kind: &str| {
        let mut pod = plain();
        pod["metadata"]["ownerReferences"] = json!([
            { "apiVersion": "v1", "kind": kind, "name": "app", "uid": kind, "controller": true },
        ]);
        pod
    };
    let (replica, mut job, other) = (owned_by("ReplicaSet"), owned_by("Job"), owned_by("Other"));
    job["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
    for (name, pod) in [("app", &replica), ("job", &job), ("other", &other), ("bare", &plain())] {
        webhook.runs("default", name, &webhook.ask("default", pod).await.0, "10.2.0.1");
        rig.api.edit("pods", name, |pod| {
            pod["status"]["phase"] = json!("Pending");
            pod["status"]["startTime"] = json!("2027-01-15T08:00:00Z");
            let sidecar = &mut pod["status"]["initContainerStatuses"][0];
            sidecar["image"] = json!("waybill-sidecar:1");
            sidecar["state"] = json!({ "waiting": { "reason": "ErrImagePull", "message": "401" } });
        });
    }
    webhook.rig.reconcile().await;
    assert!(webhook.rig.reported().1.contains("default/app: waybill-sidecar: ErrImagePull: 401"));
    assert!(has_sidecar(&webhook, &replica).await, "the registry may recover");

    rig.clock.advance(120_000);
    webhook.rig.reconcile().await;
    assert_eq!(rig.api.all("pods").len(), 4, "the webhook must know before the pod is deleted");
    webhook.rig.reconcile().await;
    assert_eq!((rig.api.get("pods", "app"), rig.api.all("pods").len()), (None, 2));
    assert_eq!(rig.api.get("pods", "job"), None, "the Job would count it as failed");
    assert!(!has_sidecar(&webhook, &job).await);
    assert!(has_sidecar(&webhook, &other).await, "other workloads are not affected");
    webhook.runs("default", "next", &webhook.ask("default", &replica).await.0, "10.2.0.2");
    rig.api.delete("pods", "other");
    rig.api.delete("pods", "bare");
    webhook.rig.reconcile().await;
    assert!(webhook.rig.reported().1.contains("default/next (it did not start in an earlier pod"));
    rig.clock.advance(180_000);
    assert!(has_sidecar(&webhook, &replica).await);
}

#[tokio::test]
async fn a_crashing_sidecar_is_reported_and_its_pod_replaced_unless_the_application_began() {
    let webhook = Webhook::new(json!({}));
    let rig = &webhook.rig.rig;
    let mut pod = plain();
    pod["metadata"]["ownerReferences"] = json!([
        { "apiVersion": "v1", "kind": "ReplicaSet", "name": "app", "uid": "u", "controller": true },
    ]);
    let injected = webhook.ask("default", &pod).await.0;
    let pods = [
        ("held", "Pending", "waiting"),
        ("migrating", "Pending", "running"),
        ("up", "Running", "waiting"),
    ];
    for (name, phase, next_state) in pods {
        webhook.runs("default", name, &injected, "10.2.0.1");
        rig.api.edit("pods", name, |pod| {
            pod["status"]["phase"] = json!(phase);
            pod["status"]["startTime"] = json!("2027-01-15T08:00:00Z");
            let mut sidecar = pod["status"]["initContainerStatuses"][0].clone();
            let mut next = sidecar.clone();
            (next["name"], next["state"]) = (json!("migration"), json!({ next_state: {} }));
            sidecar["image"] = json!("docker.io/library/waybill-sidecar:1");
            (sidecar["started"], sidecar["restartCount"]) = (json!(false), json!(5));
            sidecar["lastState"] =
                json!({ "terminated": { "exitCode": 255, "message": "exec format error" } });
            pod["status"]["initContainerStatuses"] = json!([sidecar, next]);
        });
    }
    webhook.rig.reconcile().await;
    assert!(webhook.rig.reported().1.contains("exec format error"), "{:?}", webhook.rig.reported());
    rig.clock.advance(120_000);
    webhook.rig.reconcile().await;
    webhook.rig.reconcile().await;
    assert_eq!((rig.api.get("pods", "held"), rig.api.all("pods").len()), (None, 2));
    assert!(!has_sidecar(&webhook, &pod).await);
}

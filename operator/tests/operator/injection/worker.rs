//! The worker that annotations add beside the sidecar.

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use waybill_operator::{Scope, run};

use super::queue::variable;
use super::{Webhook, plain};
use crate::fake_api::FakeApi;
use crate::rig::group;

pub(super) fn web_application(changes: &[(&str, &str)]) -> Value {
    let mut pod = plain();
    let needed = [("topic", "renders"), ("group", "renderers"), ("port", "3000"), ("path", "/job")];
    for (name, value) in needed.iter().chain(changes) {
        pod["metadata"]["annotations"][format!("waybill.dev/worker-{name}")] = json!(value);
    }
    pod
}

#[tokio::test]
async fn a_worker_posts_to_its_own_pod_and_drains_within_the_grace_period() {
    let webhook = Webhook::new(json!({}));
    let mut pod = web_application(&[("result", "true"), ("secret", "keys"), ("path", "/$(A)")]);
    pod["metadata"]["annotations"]["waybill.dev/concurrency"] = json!("4");
    pod["spec"]["terminationGracePeriodSeconds"] = json!(3600);
    let (pod, _) = webhook.ask("default", &pod).await;
    let (worker, sidecar) = (&pod["spec"]["containers"][1], &pod["spec"]["initContainers"][0]);
    let expected = "work --log-format=json --topic=renders --group=renderers \
        --url=http://127.0.0.1:3000/$$(A) --concurrency=4 --result --drain-timeout=3590s \
        --endpoint=127.0.0.1:8081";
    assert_eq!(worker["args"], json!(expected.split(' ').collect::<Vec<_>>()));
    assert_eq!(worker["image"], "waybill:1");
    assert_eq!(worker["securityContext"], sidecar["securityContext"]);
    assert_eq!(worker["env"][2]["valueFrom"]["secretKeyRef"]["name"], "keys");
    assert_eq!(webhook.ask("default", &pod).await.0, pod, "a second review changes nothing");
}

#[tokio::test]
async fn a_worker_learns_how_its_application_starts_and_stops_jobs() {
    let settings = [("ready-path", "/up"), ("stop-timeout", "10m"), ("keep-open", "true")];
    let (pod, _) = Webhook::new(json!({})).ask("default", &web_application(&settings)).await;
    let args = pod["spec"]["containers"][1]["args"].to_string();
    assert!(args.contains(r#""--ready-path=/up","--stop-timeout=10m","--keep-open""#), "{args}");
}

#[tokio::test]
async fn a_pod_whose_worker_could_not_run_is_rejected() {
    let webhook = Webhook::new(json!({}));
    for (name, value) in [
        ("path", "@elsewhere/job"),
        ("port", "http"),
        ("port", "8081"),
        ("topic", "a b"),
        ("group", ""),
        ("result", "yes"),
        ("fail-on", "200"),
        ("ready-path", "ready"),
        ("stop-timeout", "soon"),
        ("url", "/job"),
    ] {
        let pod = web_application(&[(name, value)]);
        webhook.assert_rejects("default", &pod, &format!("waybill.dev/worker-{name} is")).await;
    }
    let mut pod = plain();
    pod["metadata"]["annotations"]["waybill.dev/worker-topic"] = json!("renders");
    webhook.assert_rejects("default", &pod, "worker-group is missing").await;
}

#[tokio::test]
async fn a_worker_repeats_the_probes_and_delays_the_signal_of_its_application() {
    let mut pod = web_application(&[("secret", "keys")]);
    let header = json!({ "name": "Host", "value": "$(A)" });
    let own_hook = json!({ "preStop": { "exec": { "command": ["flush"] } } });
    pod["spec"]["containers"] = json!([
        {
            "name": "app", "ports": [{ "name": "status", "containerPort": 10_935 }],
            "readinessProbe": { "httpGet": { "port": "status", "httpHeaders": [header] } },
            "livenessProbe": { "tcpSocket": { "port": 1 } },
        },
        { "name": "logs", "lifecycle": own_hook },
    ]);
    let (pod, _) = Webhook::new(json!({})).ask("default", &pod).await;
    let [app, logs, worker] = [0, 1, 2].map(|index| &pod["spec"]["containers"][index]);
    assert_eq!(app["lifecycle"]["preStop"]["httpGet"]["port"], 10_936);
    assert_eq!(worker["startupProbe"]["exec"]["command"][2], "--probe=10936");
    assert_eq!(logs["lifecycle"], own_hook);
    assert_eq!(variable(app, "WAYBILL_SECRET_KEY"), Value::Null, "only the label shares keys");
    let facts = variable(worker, "WAYBILL_WORKER_POD");
    let facts: Value = serde_json::from_str(facts.as_str().expect("text")).expect("JSON");
    let probe = json!({
        "port": 10_935, "path": "/", "headers": [["Host", "$$(A)"]], "timeoutSeconds": 1,
        "isTls": false, "isStartup": false,
    });
    assert_eq!((&facts["probes"], &facts["isStrict"]), (&json!([probe]), &json!(false)));
}

#[tokio::test]
async fn a_guaranteed_worker_reserves_less_only_with_the_label() {
    let webhook = Webhook::new(json!({}));
    webhook.rig.rig.api.put(&group("renderers", json!({})));
    for (concurrency, memory) in [("1", "128Mi"), ("16", "384Mi"), ("1024", "512Mi")] {
        let mut pod = web_application(&[]);
        pod["metadata"]["annotations"]["waybill.dev/concurrency"] = json!(concurrency);
        pod["spec"]["containers"][0]["resources"]["limits"] = json!({ "cpu": 1, "memory": "1Gi" });
        let limits = &webhook.ask("default", &pod).await.0["spec"]["containers"][1]["resources"];
        assert_eq!(*limits, json!({ "limits": { "cpu": "1000m", "memory": "512Mi" } }));
        pod["metadata"]["labels"]["waybill.dev/queue"] = json!("renderers");
        let spec = webhook.ask("default", &pod).await.0["spec"].take();
        for added in [&spec["initContainers"][0], &spec["containers"][1]] {
            assert_eq!(
                added["resources"],
                json!({ "limits": { "cpu": "250m", "memory": memory } })
            );
        }
    }
}

#[tokio::test]
async fn a_small_guaranteed_worker_does_not_triple() {
    let webhook = Webhook::new(json!({}));
    webhook.rig.rig.api.put(&group("renderers", json!({})));
    let mut pod = web_application(&[]);
    pod["metadata"]["labels"]["waybill.dev/queue"] = json!("renderers");
    pod["metadata"]["annotations"]["waybill.dev/concurrency"] = json!("1");
    pod["spec"]["containers"][0]["resources"]["limits"] =
        json!({ "cpu": "100m", "memory": "128Mi" });
    let spec = webhook.ask("default", &pod).await.0["spec"].take();
    for added in [&spec["initContainers"][0], &spec["containers"][1]] {
        assert_eq!(added["resources"], json!({ "limits": { "cpu": "50m", "memory": "84Mi" } }));
    }
}

#[tokio::test]
async fn an_undeclared_group_stops_a_rollout_only_with_the_label() {
    let webhook = Webhook::new(json!({}));
    let api = &webhook.rig.rig.api;
    api.put(&group("renderers", json!({ "workload": { "name": "web-app" } })));
    let [old, mut new] = ["renderers", "renderer"].map(|name| {
        let mut pod = web_application(&[("group", name)]);
        pod["metadata"]["generateName"] = json!(format!("web-app-{}-", name.len()));
        pod
    });
    webhook.runs("default", "old", &old, "10.2.0.1");
    webhook.ask("default", &new).await;
    new["metadata"]["labels"]["waybill.dev/queue"] = json!("renderers");
    webhook.assert_rejects("default", &new, "contradicts the label").await;
}

#[tokio::test]
async fn the_operator_relays_an_exec_probe_for_each_start_of_the_application() {
    let (webhook, mut pod) = (Webhook::new(json!({})), web_application(&[]));
    pod["spec"]["containers"][0]["readinessProbe"] = json!({ "exec": { "command": ["check"] } });
    let (pod, _) = webhook.ask("default", &pod).await;
    assert_eq!(webhook.ask("default", &pod).await.0, pod, "a second review changes nothing");
    webhook.runs("default", "web", &pod, "10.2.0.1");
    let (api, stop) = (&webhook.rig.rig.api, CancellationToken::new());
    let operator = tokio::spawn(run(Scope::Cluster, webhook.rig.context(), stop.clone()));
    for (is_ready, restarts, text) in
        [(false, 0, "starting"), (true, 0, "ready after 0 restarts"), (false, 1, "starting")]
    {
        let status = json!([{
            "name": "app", "ready": is_ready, "restartCount": restarts, "state": { "running": {} },
        }]);
        api.edit("pods", "web", |pod| pod["status"]["containerStatuses"] = status);
        let is_relayed = |api: &FakeApi| {
            let pod = api.get("pods", "web").expect("the pod");
            pod["metadata"]["annotations"]["waybill.dev/application-readiness"] == text
        };
        api.until(text, is_relayed).await;
    }
    stop.cancel();
    operator.await.expect("the task ends");
}

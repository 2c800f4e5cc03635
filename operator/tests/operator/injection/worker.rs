//! The worker that annotations add beside the sidecar.

use serde_json::{Value, json};

use super::{Webhook, plain};

fn web_application(changes: &[(&str, &str)]) -> Value {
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

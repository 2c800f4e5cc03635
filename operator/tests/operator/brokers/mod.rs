//! A Broker is reconciled into pods, and its status describes them accurately.

mod backup_jobs;
mod backups;
mod console;
mod database_limits;
pub(crate) mod drain;
mod lost_logs;
mod object_store;
pub(crate) mod objects;
pub(crate) mod port;
mod rollouts;
mod scaling;
mod tls;
mod volumes;

use proptest::test_runner::{Config, TestRunner};
use serde_json::{Value, json};
use waybill_operator::admin::EffectiveConfig;
use waybill_operator::api::{ConditionType, Reason};
use waybill_operator::reconcile::reconcile_broker;

use crate::brokers::objects::specs;
use crate::cluster::admin_of;
use crate::fake_api::Fault;
use crate::rig::{Rig, START_MS, after};

const SET: &str = "main-broker";

/// Replaces the spec of the Broker "main", which the rig has created.
pub(crate) fn put(rig: &Rig, spec: &Value) {
    rig.api.put(&json!({ "apiVersion": "waybill.dev/v1alpha1", "kind": "Broker", "metadata": { "name": "main" }, "spec": spec }));
}

pub(crate) fn rig(spec: &Value) -> Rig {
    let rig = Rig::new([]);
    put(&rig, spec);
    rig
}

pub(crate) fn reported(rig: &Rig) -> (Reason, String) {
    let (_condition, reason, message) = rig.reported("brokers", "main");
    (reason, message)
}

pub(crate) fn status(rig: &Rig) -> Value {
    rig.api.get("brokers", "main").expect("the object exists")["status"].clone()
}

#[tokio::test]
async fn a_minimal_broker_becomes_a_pod_and_converges() {
    let rig = rig(&json!({}));
    rig.broker().await;
    assert_eq!(
        reported(&rig),
        (Reason::RollingOut, "0 of 1 pods are up to date, 0 of 1 pods are ready".into())
    );
    rig.settle().await;
    assert_eq!(
        rig.reported("brokers", "main"),
        (ConditionType::Ready, Reason::PodsReady, "1 of 1 pods are ready".into())
    );
    let status = status(&rig);
    assert_eq!(
        (&status["replicas"], &status["readyReplicas"], &status["updatedReplicas"]),
        (&json!(1), &json!(1), &json!(1))
    );
    assert_eq!(
        status["observedGeneration"],
        rig.api.get("brokers", "main").expect("the object exists")["metadata"]["generation"]
    );
    let pod = &status["pods"][0];
    assert_eq!((&pod["name"], &pod["ready"]), (&json!("main-broker-0"), &json!(true)));
    assert_eq!(
        (&pod["configuration"], &pod["appliedGeneration"]),
        (&status["configuration"], &status["observedGeneration"])
    );
    let writes = rig.api.writes().len();
    rig.broker().await;
    assert_eq!(rig.api.writes().len(), writes, "{:?}", rig.api.writes());
}

#[test]
fn a_converged_broker_causes_no_write() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let mut runner =
        TestRunner::new(Config { cases: 48, failure_persistence: None, ..Config::default() });
    let result = runner.run(&specs(), |spec| {
        let rig = rig(&spec);
        runtime.block_on(async {
            let next = rig.settle().await;
            proptest::prop_assert_eq!(reported(&rig).0, Reason::PodsReady, "{:?}", reported(&rig));
            // As on an IPv4-only cluster.
            rig.api.edit("services", "main-broker", |service| {
                assert_eq!(service["spec"]["ipFamilyPolicy"], "PreferDualStack");
                service["spec"]["ipFamilies"] = json!(["IPv4"]);
                service["spec"]["clusterIPs"] = json!(["None"]);
            });
            let (writes, events) = (rig.api.writes().len(), rig.api.events().len());
            proptest::prop_assert_eq!(rig.broker().await, next);
            proptest::prop_assert_eq!(rig.api.writes().len(), writes);
            proptest::prop_assert_eq!(rig.api.events().len(), events);
            Ok(())
        })
    });
    result.expect("silent");
}

#[tokio::test]
async fn quantities_normalised_by_the_server_compare_equal() {
    let rig = rig(&json!({ "resources": { "requests": { "cpu": "1000m" } } }));
    rig.settle().await;
    rig.api.edit("statefulsets", SET, |set| {
        set["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"]["cpu"] =
            json!("1");
    });
    let writes = rig.api.writes().len();
    rig.broker().await;
    let more: Vec<_> = rig
        .api
        .writes()
        .into_iter()
        .skip(writes)
        .filter(|write| write.contains("statefulsets"))
        .collect();
    assert!(more.is_empty(), "{more:?}");
}

#[tokio::test]
async fn external_changes_and_deletions_are_reverted_and_reported() {
    let rig = rig(&json!({ "replicas": 2 }));
    rig.settle().await;
    rig.api.edit("services", SET, |service| {
        service["spec"]["publishNotReadyAddresses"] = json!(false)
    });
    rig.api.delete("poddisruptionbudgets", SET);
    rig.api.edit("statefulsets", SET, |set| set["spec"]["replicas"] = json!(1));
    rig.broker().await;
    assert_eq!(rig.api.get("statefulsets", SET).expect("the object exists")["spec"]["replicas"], 2);
    assert_eq!(
        rig.api.get("services", SET).expect("the object exists")["spec"]["publishNotReadyAddresses"],
        true
    );
    assert!(rig.api.get("poddisruptionbudgets", SET).is_some());
    let drift = (
        "DriftCorrected".to_owned(),
        "Service main-broker was changed externally and restored".to_owned(),
    );
    assert!(rig.api.events().contains(&drift), "{:?}", rig.api.events());
    // Manually added brokers may have accepted messages, so they must drain.
    rig.settle().await;
    rig.api.edit("statefulsets", SET, |set| set["spec"]["replicas"] = json!(3));
    rig.broker().await;
    assert_eq!(rig.api.get("statefulsets", SET).expect("the object exists")["spec"]["replicas"], 3);
    assert_eq!(reported(&rig).0, Reason::DrainingBroker);
}

#[tokio::test]
async fn a_changed_limit_reaches_running_pods_without_a_restart() {
    let rig = rig(&json!({ "replicas": 2 }));
    rig.settle().await;
    let template = |rig: &Rig| {
        rig.api.get("statefulsets", SET).expect("the object exists")["spec"]["template"].clone()
    };
    let (before, old) =
        (template(&rig), status(&rig)["configuration"].as_str().expect("a hash").to_owned());
    // The pods have the old file until the kubelet has brought the new one.
    for number in 0..2 {
        let has = EffectiveConfig { hash: old.clone(), ..EffectiveConfig::default() };
        rig.pod_faults.lock().configuration.insert(admin_of(number), Ok(has));
    }
    put(&rig, &json!({ "replicas": 2, "batchMaxEntries": 7 }));
    assert_eq!(rig.broker().await, after(2));
    let (reason, message) = reported(&rig);
    assert_eq!(reason, Reason::ConfigurationPending);
    assert!(message.ends_with("main-broker-0, main-broker-1"), "{message}");
    let wanted = status(&rig)["configuration"].clone();
    for number in 0..2 {
        let pod = rig.api.get("pods", &format!("main-broker-{number}")).expect("the object exists");
        assert_eq!(
            pod["metadata"]["annotations"]["waybill.dev/configuration"], wanted,
            "a kubelet sync is triggered"
        );
    }
    let writes = rig.api.writes().len();
    rig.broker().await;
    assert_eq!(rig.api.writes().len(), writes, "each pod is triggered once");
    rig.pod_faults.lock().configuration.clear();
    rig.broker().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    assert_eq!(template(&rig), before);
    let status = status(&rig);
    assert_eq!(status["pods"][1]["appliedGeneration"], status["observedGeneration"]);
}

#[tokio::test]
async fn a_pod_that_refuses_or_does_not_report_its_configuration_is_named() {
    let rig = rig(&json!({}));
    rig.settle().await;
    let refuses = EffectiveConfig {
        hash: "old".into(),
        error: Some("broker.yaml line 2: no".into()),
        ..EffectiveConfig::default()
    };
    rig.pod_faults.lock().configuration.insert(admin_of(0), Ok(refuses));
    rig.broker().await;
    assert_eq!(
        reported(&rig),
        (Reason::ConfigurationRefused, "main-broker-0: broker.yaml line 2: no".into())
    );
    rig.pod_faults.lock().configuration.insert(admin_of(0), Err("connection refused".into()));
    rig.broker().await;
    assert_eq!(reported(&rig).0, Reason::ConfigurationPending);
}

#[tokio::test]
async fn a_rollout_stops_at_the_first_failing_pod_and_resumes_after_a_fix() {
    let rig = rig(&json!({ "replicas": 3 }));
    rig.settle().await;
    let image = |number: i32| {
        let pod = rig.api.get("pods", &format!("main-broker-{number}")).expect("the object exists");
        pod["spec"]["containers"][0]["image"].as_str().expect("an image").to_owned()
    };
    let backs_off = json!({ "reason": "ImagePullBackOff", "message": "there is no such image" });
    rig.pod_faults.lock().images.insert("wrong:1".into(), backs_off);
    put(&rig, &json!({ "replicas": 3, "image": "wrong:1" }));
    rig.settle().await;
    let expected = "main-broker-2: broker: ImagePullBackOff: there is no such image".to_owned();
    assert_eq!(reported(&rig), (Reason::RolloutStopped, expected));
    assert_eq!(
        (image(0), image(1), image(2)),
        ("waybill-broker:1".into(), "waybill-broker:1".into(), "wrong:1".into())
    );
    let pods = status(&rig)["pods"].clone();
    assert_eq!((&pods[1]["problem"], &pods[2]["ready"]), (&Value::Null, &json!(false)));

    put(&rig, &json!({ "replicas": 3, "image": "right:2" }));
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    assert_eq!(
        (image(0), image(1), image(2)),
        ("right:2".into(), "right:2".into(), "right:2".into())
    );
}

/// Adds a Kubernetes event, `at_s` seconds after the start.
fn event(rig: &Rig, about: (&str, &str), kind: &str, note: &str, at_s: i64) {
    let at = k8s_openapi::jiff::Timestamp::from_millisecond(START_MS + at_s * 1_000)
        .expect("a time")
        .to_string();
    rig.api.put_whole(&json!({
        "apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": { "name": format!("{}.{at_s}", about.1) }, "eventTime": null,
        "type": kind, "reason": "FailedCreate", "note": note, "deprecatedLastTimestamp": at,
        "regarding": { "kind": about.0, "name": about.1 },
    }));
}

#[tokio::test]
async fn a_rejected_pod_shows_the_servers_message_and_a_remedy() {
    let rig = rig(&json!({}));
    rig.pod_faults.lock().refused = true;
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::RollingOut);
    let text = "create Pod main-broker-0 in StatefulSet main-broker failed error: pods \"main-broker-0\" is forbidden: \
                 failed quota: all: must specify limits.cpu for: broker";
    event(&rig, ("StatefulSet", "other-broker"), "Warning", "of another one", 9);
    event(&rig, ("StatefulSet", SET), "Normal", "create Pod main-broker-0 successful", 1);
    event(&rig, ("StatefulSet", SET), "Warning", text, 2);
    rig.broker().await;
    let (condition, reason, message) = rig.reported("brokers", "main");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::RolloutStopped));
    assert!(message.contains(text) && message.contains("spec.resources"), "{message}");
    let writes = rig.api.writes().len();
    rig.broker().await;
    assert_eq!(rig.api.writes().len(), writes);
    // A later normal event ends the failure.
    event(&rig, ("StatefulSet", SET), "Normal", "create Pod main-broker-0 successful", 3);
    rig.broker().await;
    assert_eq!(reported(&rig).0, Reason::RollingOut);
}

#[tokio::test]
async fn a_pod_waiting_for_volumes_or_a_node_reports_a_remedy() {
    let rig = rig(&json!({}));
    rig.settle().await;
    let since =
        k8s_openapi::jiff::Timestamp::from_millisecond(START_MS).expect("a time").to_string();
    rig.api.edit("pods", "main-broker-0", |pod| {
        pod["spec"]["nodeName"] = json!("worker-2");
        let scheduled =
            json!({ "type": "PodScheduled", "status": "True", "lastTransitionTime": since });
        pod["status"]["conditions"] = json!([{ "type": "Ready", "status": "False" }, scheduled]);
        pod["status"]["containerStatuses"][0]["state"] =
            json!({ "waiting": { "reason": "ContainerCreating" } });
    });
    rig.cluster().step();
    event(
        &rig,
        ("Pod", "main-broker-0"),
        "Warning",
        "MountVolume.SetUp failed for volume \"tls\" : secret \"cert\" not found",
        2,
    );
    rig.broker().await;
    assert_eq!(reported(&rig).0, Reason::PodsNotReady, "a short wait is normal");
    rig.clock.set(START_MS + 30_000);
    rig.broker().await;
    let (reason, message) = reported(&rig);
    assert_eq!(reason, Reason::RolloutStopped);
    assert!(
        message.starts_with("main-broker-0: ") && message.contains("secret \"cert\" not found"),
        "{message}"
    );

    // The node is lost, so nothing confirms that the pod has stopped.
    rig.api.edit("pods", "main-broker-0", |pod| {
        pod["metadata"]["finalizers"] = json!(["kept.example/here"])
    });
    rig.api.delete("pods", "main-broker-0");
    rig.broker().await;
    rig.clock.set(START_MS + 61_000);
    rig.broker().await;
    let (reason, message) = reported(&rig);
    assert!(reason == Reason::RolloutStopped && message.contains("kept.example/here"), "{message}");
    assert!(message.starts_with("main-broker-0 should have ended by"), "{message}");
}

#[tokio::test]
async fn a_new_version_replaces_the_pods_of_one_broker_after_the_other() {
    let mut rig = rig(&json!({}));
    rig.settle().await;
    // A second Broker. Nothing runs its StatefulSet here, so it is treated as ready.
    rig.api.put(&json!({ "apiVersion": "waybill.dev/v1alpha1", "kind": "Broker", "metadata": { "name": "other" }, "spec": {} }));
    let other = async |rig: &Rig| {
        let broker = std::sync::Arc::new(rig.api.typed("brokers", "other"));
        reconcile_broker(broker, std::sync::Arc::new(rig.context()))
            .await
            .expect("API requests succeed")
    };
    let ready = |rig: &Rig| {
        let set = rig.api.get("statefulsets", "other-broker").expect("the object exists");
        let status = json!({ "observedGeneration": set["metadata"]["generation"], "replicas": 1, "readyReplicas": 1, "updatedReplicas": 1 });
        rig.api.edit("statefulsets", "other-broker", |set| set["status"] = status);
    };
    other(&rig).await;
    ready(&rig);
    other(&rig).await;
    assert_eq!(rig.reported("brokers", "other").1, Reason::PodsReady);

    rig.broker_image = "waybill-broker:2".to_owned();
    let image = |rig: &Rig, set: &str| {
        rig.api.get("statefulsets", set).expect("the object exists")["spec"]["template"]["spec"]["containers"][0]["image"].clone()
    };
    other(&rig).await;
    assert_eq!(image(&rig, "other-broker"), "waybill-broker:2");
    assert_eq!(rig.broker().await, after(10));
    assert_eq!(image(&rig, SET), "waybill-broker:1");
    assert!(reported(&rig).1.contains("default/other"), "{:?}", reported(&rig));
    // A spec change does not wait for other Brokers.
    put(&rig, &json!({ "replicas": 2 }));
    rig.settle().await;
    assert_eq!(image(&rig, SET), "waybill-broker:2");
    rig.broker_image = "waybill-broker:3".to_owned();
    other(&rig).await;
    rig.broker().await;
    assert_eq!(image(&rig, SET), "waybill-broker:2");
    ready(&rig);
    other(&rig).await;
    rig.settle().await;
    assert_eq!(
        (image(&rig, SET), reported(&rig).0),
        (json!("waybill-broker:3"), Reason::PodsReady)
    );
}

#[tokio::test]
async fn a_bad_edit_is_named_and_changes_nothing_and_its_correction_is_applied() {
    let rig = rig(&json!({}));
    rig.settle().await;
    let before = rig.api.get("statefulsets", SET);
    put(&rig, &json!({ "configuration": { "batchMaxEntrys": 5 } }));
    assert_eq!(rig.broker().await, after(60));
    let (reason, message) = reported(&rig);
    assert_eq!(reason, Reason::InvalidSpec);
    assert!(message.contains("spec.configuration.batchMaxEntrys"), "{message}");
    assert_eq!(rig.api.get("statefulsets", SET), before);
    assert_eq!(status(&rig)["pods"][0]["ready"], true, "the observed state is still reported");
    put(&rig, &json!({ "batchMaxEntries": 5 }));
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
}

#[tokio::test]
async fn foreign_objects_are_not_touched() {
    let rig = rig(&json!({}));
    let theirs = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": SET }, "data": { "a": "b" } });
    rig.api.put_whole(&theirs);
    rig.broker().await;
    assert_eq!(
        reported(&rig),
        (Reason::ObjectConflict, "ConfigMap main-broker has another owner".into())
    );
    assert_eq!(
        rig.api.get("configmaps", SET).expect("the object exists")["data"],
        json!({ "a": "b" })
    );
    assert!(rig.api.get("statefulsets", SET).is_none());
}

#[tokio::test]
async fn an_object_without_an_owner_is_adopted() {
    let rig = rig(&json!({}));
    rig.settle().await;
    // The state after `kubectl delete broker main --cascade=orphan` and a new `kubectl apply`.
    let kinds =
        ["serviceaccounts", "configmaps", "services", "poddisruptionbudgets", "statefulsets"];
    for kind in kinds {
        rig.api.edit(kind, SET, |object| object["metadata"]["ownerReferences"] = json!([]));
    }
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    for kind in kinds {
        let owner = &rig.api.get(kind, SET).expect("the object exists")["metadata"]["ownerReferences"]
            [0]["name"];
        assert_eq!(*owner, "main", "{kind}");
    }
}

#[tokio::test]
async fn api_server_rejections_are_quoted_including_a_terminating_namespace() {
    let rig = rig(&json!({}));
    rig.api.fail(Fault { method: "PATCH", path: "/statefulsets", code: 403, times: 1 });
    assert_eq!(rig.broker().await, after(60));
    let (reason, message) = reported(&rig);
    assert_eq!(reason, Reason::ObjectRefused);
    assert!(message.starts_with("StatefulSet main-broker: "), "{message}");
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    // The resource has no finalizer, so its deletion does not involve the operator.
    rig.api.delete("brokers", "main");
    assert!(rig.api.get("brokers", "main").is_none());
}

#[tokio::test]
async fn a_retry_recovers_from_any_failed_request() {
    let paths = [
        "/serviceaccounts",
        "/configmaps",
        "/services",
        "/poddisruptionbudgets",
        "/statefulsets",
        "/brokers/main/status",
    ];
    for path in paths {
        for code in [409, 410, 429, 500, 503] {
            let rig = rig(&json!({}));
            rig.api.fail(Fault { method: "PATCH", path, code, times: 1 });
            assert!(rig.broker_or_error().await.is_err(), "{code} to {path} went unnoticed");
            rig.settle().await;
            assert_eq!(reported(&rig).0, Reason::PodsReady, "{code} to {path}");
        }
    }
    for path in ["/statefulsets", "/configmaps", "/pods"] {
        let rig = rig(&json!({}));
        rig.api.fail(Fault { method: "GET", path, code: 500, times: 1 });
        assert!(rig.broker_or_error().await.is_err(), "{path}");
        rig.settle().await;
        assert_eq!(reported(&rig).0, Reason::PodsReady);
    }
}

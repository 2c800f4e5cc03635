//! Scheduled backups to a bucket, and restores from there.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use waybill_operator::api::{ConditionType, Reason};
use waybill_operator::manifests::Policies;
use waybill_ops::clock::Clock;

use crate::brokers::{put, reported, rig, status};
use crate::fake_api::Fault;
use crate::rig::{Rig, START_MS};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const CLAIMS: &str = "persistentvolumeclaims";
const FIRST: &str = "main-backup-20270115-080000";

fn bucket() -> Value {
    json!({ "url": "s3://vault/shop/", "endpoint": "http://s3.test:9000", "secretName": "keys" })
}

fn scheduled(objects: &Value) -> Value {
    json!({ "replicas": 2, "backup": { "everyHours": 6, "keep": 3, "objects": objects } })
}

fn restoring(replicas: i32, backup: &str) -> Value {
    let restore = json!({ "broker": "old", "backup": backup, "objects": bucket() });
    json!({ "replicas": replicas, "storage": { "restore": restore } })
}

fn jobs(rig: &Rig) -> Vec<String> {
    let name = |job: &Value| job["metadata"]["name"].as_str().expect("a name").to_owned();
    rig.api.all("jobs").iter().map(name).collect()
}

fn template(rig: &Rig, job: &str) -> Value {
    rig.api.get("jobs", job).expect("the Job exists")["spec"]["template"].clone()
}

fn args(rig: &Rig, job: &str) -> String {
    let args = template(rig, job)["spec"]["containers"][0]["args"].clone();
    serde_json::from_value::<Vec<String>>(args).expect("words").join(" ")
}

fn succeed(rig: &Rig, job: &str) {
    rig.api.edit("jobs", job, |job| job["status"] = json!({ "succeeded": 1 }));
}

/// Fails a Job, reconciles once while its pod shows `output`, and returns the report.
async fn fail(rig: &Rig, job: &str, output: &str) -> (ConditionType, Reason, String) {
    let now = Timestamp::from_millisecond(rig.clock.now_ms()).expect("a time").to_string();
    let failed = json!({ "type": "Failed", "status": "True", "lastTransitionTime": now });
    rig.api.edit("jobs", job, |job| job["status"] = json!({ "conditions": [failed] }));
    with_pod(rig, job, &json!({ "terminated": { "exitCode": 1, "message": output } })).await
}

async fn with_pod(rig: &Rig, job: &str, state: &Value) -> (ConditionType, Reason, String) {
    let uid = rig.api.get("jobs", job).expect("the Job exists")["metadata"]["uid"].clone();
    let metadata = json!({ "name": job, "labels": { "batch.kubernetes.io/controller-uid": uid } });
    let container = json!({
        "name": "waybill", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": state,
    });
    let status = json!({ "containerStatuses": [container] });
    rig.api.put_whole(
        &json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "status": status }),
    );
    rig.broker().await;
    // The simulated StatefulSet controller takes every pod for its own.
    rig.api.delete("pods", job);
    rig.reported("brokers", "main")
}

async fn at(rig: &Rig, after_ms: i64) -> Vec<String> {
    rig.clock.set(START_MS + after_ms);
    rig.settle().await;
    jobs(rig)
}

#[tokio::test]
async fn a_job_gets_the_url_and_address_style_of_its_cloud() {
    let mut objects = bucket();
    (objects["url"], objects["virtualHosted"]) = (json!("oss://vault"), json!(true));
    let rig = rig(&scheduled(&objects));
    assert_eq!(at(&rig, 0).await, [FIRST]);
    let args = args(&rig, FIRST);
    assert!(args.contains("--to=oss://vault/main ") && args.contains("--s3-virtual-hosted "));
}

#[tokio::test]
async fn logs_in_a_bucket_or_a_database_are_backed_up_too() {
    for url in ["s3://logs/shop", "postgres://log-rw/app"] {
        let mut spec = scheduled(&bucket());
        let objects = json!({ "url": url, "secretName": "log", "caSecretName": "ca" });
        spec["storage"] = json!({ "objects": objects });
        let rig = rig(&spec);
        assert_eq!(at(&rig, 0).await, [FIRST], "{url}: {:?}", reported(&rig));
        assert_eq!(args(&rig, FIRST).matches("--broker=").count(), 2, "{url}");
    }
}

#[tokio::test]
async fn jobs_run_on_schedule_and_on_request_one_at_a_time() {
    let rig = rig(&scheduled(&bucket()));
    rig.broker().await;
    assert!(jobs(&rig).is_empty(), "no broker is ready");
    assert_eq!(at(&rig, 0).await, [FIRST]);
    let broker = |number| format!("--broker=main-broker-{number}.main-broker.default.svc:10911");
    let expected = format!(
        "backup create --to=s3://vault/shop/main --keep=3 {} {} \
         --tls-ca=/etc/waybill-tls-ca/ca.crt \
         --s3-credentials=/etc/waybill-s3-credentials/ --s3-endpoint=http://s3.test:9000 \
         --retry-for=2m --name=20270115-080000",
        broker(0),
        broker(1)
    );
    assert_eq!(args(&rig, FIRST), expected);
    assert!(rig.api.all("volumesnapshots").is_empty());

    rig.api.annotate("brokers", "main", "waybill.dev/backup-request", "1");
    assert_eq!(at(&rig, MINUTE_MS).await, [FIRST], "the request waits for the running Job");
    succeed(&rig, FIRST);
    let second = "main-backup-20270115-080200";
    assert_eq!(at(&rig, 2 * MINUTE_MS).await, [FIRST, second]);
    succeed(&rig, second);
    assert_eq!(at(&rig, 5 * HOUR_MS).await, [second]);
    assert_eq!(
        at(&rig, 6 * HOUR_MS + 10 * MINUTE_MS).await,
        [second, "main-backup-20270115-141000"]
    );
    assert_eq!(reported(&rig).0, Reason::PodsReady);

    assert_eq!(at(&rig, 13 * HOUR_MS).await.len(), 2);
    let (reason, message) = reported(&rig);
    assert!(reason == Reason::BackupFailed && message.contains("overdue"), "{message}");
}

#[tokio::test]
async fn a_failure_is_quoted_and_reported_until_a_job_succeeds() {
    let rig = rig(&scheduled(&bucket()));
    rig.settle().await;
    let waiting = json!({ "waiting": { "reason": "ErrImagePull", "message": "no such image" } });
    assert!(with_pod(&rig, FIRST, &waiting).await.2.contains("no such image"));
    let report =
        fail(&rig, FIRST, "main: 1 MiB of 2 MiB\nerror: no bucket\n  try: create it\n").await;
    let message = format!("backup: Job {FIRST} failed: no bucket; try: create it");
    assert_eq!(report, (ConditionType::Degraded, Reason::BackupFailed, message));
    assert_eq!(status(&rig)["conditions"][0]["status"], "True", "the brokers are healthy");
    assert_eq!(at(&rig, 9 * MINUTE_MS).await, [FIRST]);
    assert_eq!(at(&rig, 10 * MINUTE_MS).await, [FIRST, "main-backup-20270115-081000"]);

    let mut corrected = bucket();
    corrected["region"] = json!("north");
    put(&rig, &scheduled(&corrected));
    let third = "main-backup-20270115-081100";
    assert_eq!(at(&rig, 11 * MINUTE_MS).await, [FIRST, third], "new settings replace the Job");
    assert_eq!(reported(&rig).0, Reason::BackupFailed);
    succeed(&rig, third);
    assert_eq!(at(&rig, 12 * MINUTE_MS).await, [third]);
    assert_eq!(reported(&rig).0, Reason::PodsReady);

    corrected["url"] = json!("s3://elsewhere");
    put(&rig, &scheduled(&corrected));
    assert_eq!(at(&rig, 13 * MINUTE_MS).await.len(), 2, "the new bucket has no backup yet");
}

#[tokio::test]
async fn the_other_brokers_are_backed_up_on_schedule_while_one_is_down() {
    let rig = rig(&scheduled(&bucket()));
    rig.settle().await;
    succeed(&rig, FIRST);
    let set_ready = |status: &str| {
        let edit = |pod: &mut Value| pod["status"]["conditions"][0]["status"] = json!(status);
        rig.api.edit("pods", "main-broker-1", edit);
    };
    set_ready("False");
    at(&rig, 6 * HOUR_MS - MINUTE_MS).await;
    assert_eq!(at(&rig, 6 * HOUR_MS + 5 * MINUTE_MS).await, [FIRST], "it may only be restarting");
    let partial = "main-backup-20270115-141000";
    assert_eq!(at(&rig, 6 * HOUR_MS + 10 * MINUTE_MS).await, [FIRST, partial]);
    fail(&rig, partial, "error: the backup lacks main-broker-1").await;
    assert_eq!(at(&rig, 7 * HOUR_MS).await, [FIRST, partial], "a repeat would fail too");
    set_ready("True");
    assert_eq!(at(&rig, 8 * HOUR_MS).await, [FIRST, partial, "main-backup-20270115-160000"]);
}

#[tokio::test]
async fn an_unusable_schedule_is_reported_and_does_not_stop_the_brokers() {
    let rig = rig(&scheduled(&json!({ "url": "s3://vault", "secretName": "keys" })));
    rig.settle().await;
    assert!(reported(&rig).1.contains("needs caSecretName"), "{:?}", reported(&rig));
    assert_eq!(status(&rig)["readyReplicas"], 2);
    put(&rig, &scheduled(&bucket()));
    rig.api.fail(Fault { method: "GET", path: "jobs", code: 403, times: 1 });
    rig.broker().await;
    assert!(reported(&rig).1.contains("cannot list Jobs"), "{:?}", reported(&rig));
}

#[tokio::test]
async fn a_job_reaches_protected_brokers_and_gets_no_private_key() {
    let mut spec = scheduled(&bucket());
    (spec["tls"], spec["accessControl"]) = (json!({ "mode": "Enforcing" }), json!({}));
    let mut rig = rig(&spec);
    rig.policies = Some(Arc::new(Policies::default()));
    rig.settle().await;
    let template = template(&rig, FIRST);
    assert!(args(&rig, FIRST).contains("--tls-ca=/etc/waybill-tls-ca/ca.crt"));
    let items = &template["spec"]["volumes"][0]["secret"]["items"];
    assert_eq!(items, &json!([{ "key": "ca.crt", "path": "ca.crt" }]));
    assert_eq!(template["spec"]["containers"][0]["env"][1]["name"], "WAYBILL_SECRET_KEY");
    let policy = rig.api.get("networkpolicies", "main-broker").expect("a policy");
    let peers = policy["spec"]["ingress"][0]["from"].as_array().expect("peers");
    assert!(
        peers.iter().any(|it| it["podSelector"]["matchLabels"] == template["metadata"]["labels"])
    );
    let set = rig.api.get("statefulsets", "main-broker").expect("the object exists");
    assert!(!set.to_string().contains("\"keys\""), "the brokers have the keys of the bucket");
}

#[tokio::test]
async fn brokers_start_only_when_every_volume_is_restored() {
    let rig = rig(&restoring(2, "1"));
    let [first, second] = ["main-restore-0", "main-restore-1"];
    assert_eq!(at(&rig, 0).await, [first, second]);
    let report = fail(&rig, first, "error: no finished backup 1").await;
    assert!(report.0 == ConditionType::Degraded && report.2.contains("no finished backup 1"));

    put(&rig, &restoring(2, "2"));
    rig.settle().await;
    let expected = "backup restore --from=s3://vault/shop/old --store=/data/store --replica=1/2 2 ";
    assert!(args(&rig, second).starts_with(expected), "{}", args(&rig, second));
    let volume = &template(&rig, second)["spec"]["volumes"][0];
    assert_eq!(volume["persistentVolumeClaim"]["claimName"], "data-main-broker-1");
    succeed(&rig, first);
    rig.settle().await;
    let message = "1 of 2 volumes are restored from 2 in s3://vault/shop/old";
    assert_eq!(reported(&rig), (Reason::Restoring, message.into()));

    put(&rig, &restoring(1, "2"));
    rig.settle().await;
    assert!(reported(&rig).1.contains("raise spec.replicas"), "{:?}", reported(&rig));
    put(&rig, &restoring(2, "2"));
    rig.api.delete(CLAIMS, "data-main-broker-0");
    succeed(&rig, second);
    rig.settle().await;
    assert_eq!(reported(&rig), (Reason::Restoring, message.into()), "volume 0 is empty again");
    assert!(rig.api.all("statefulsets").is_empty());

    succeed(&rig, first);
    assert!(at(&rig, 0).await.is_empty());
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    put(&rig, &restoring(3, "2"));
    rig.api.delete("statefulsets", "main-broker");
    assert!(at(&rig, 0).await.is_empty(), "the restore is over");
    assert_eq!(status(&rig)["readyReplicas"], 3);
}

#[tokio::test]
async fn a_restore_never_touches_a_claim_with_other_data() {
    let rig = rig(&restoring(2, "1"));
    let metadata = json!({ "name": "data-main-broker-1" });
    rig.api.put_whole(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata }),
    );
    assert!(at(&rig, 0).await.is_empty());
    assert!(reported(&rig).1.contains("data-main-broker-1 has other data"));
    assert!(rig.api.all("statefulsets").is_empty());
}

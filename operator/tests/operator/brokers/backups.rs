//! Scheduled backups of a Broker, and restores from them.

use serde_json::{Value, json};
use waybill_operator::api::{ConditionType, Reason};
use waybill_operator::reconcile::reconcile_broker;
use waybill_protocol::internal::logs::{LogRecord, OwnLog};

use crate::brokers::{put, reported, rig, status};
use crate::rig::{Rig, START_MS};

const HOUR_MS: i64 = 3_600_000;
const SNAPSHOTS: &str = "volumesnapshots";

fn names(rig: &Rig) -> Vec<String> {
    let name = |it: &Value| it["metadata"]["name"].as_str().expect("a name").to_owned();
    rig.api.all(SNAPSHOTS).iter().map(name).collect()
}

/// Gives this status to the snapshots that have none.
fn finish(rig: &Rig, status: &Value) {
    for name in names(rig) {
        rig.api.edit(SNAPSHOTS, &name, |it| {
            if it["status"].is_null() {
                it["status"] = status.clone();
            }
        });
    }
}

/// Returns two brokers with one complete backup, named 20270115-080000.
async fn backed_up() -> Rig {
    let rig = rig(&json!({ "replicas": 2, "backup": { "everyHours": 6, "keep": 1 } }));
    rig.settle().await;
    finish(&rig, &json!({ "readyToUse": true, "restoreSize": "10Gi" }));
    rig
}

#[tokio::test]
async fn an_interrupted_backup_is_finished_before_it_replaces_a_good_one() {
    let rig = backed_up().await;
    rig.clock.set(START_MS + HOUR_MS);
    rig.api.annotate("brokers", "main", "waybill.dev/backup-request", "1");
    rig.settle().await;
    let both = names(&rig);
    rig.api.delete(SNAPSHOTS, &both[3]);
    finish(&rig, &json!({ "readyToUse": true }));
    rig.settle().await;
    assert_eq!(names(&rig), both);
    finish(&rig, &json!({ "readyToUse": true }));
    rig.settle().await;
    assert_eq!(names(&rig), [both[1].as_str(), &both[3]]);
}

#[tokio::test]
async fn the_volume_of_a_lost_log_replaces_no_snapshot_that_has_the_log() {
    let rig = backed_up().await;
    let good = names(&rig);
    let lost = vec![LogRecord { id: "00000000000000a1".into(), ..LogRecord::default() }];
    let log = OwnLog { lost, ..OwnLog::default() };
    rig.pod_faults.lock().own_logs.insert("main-broker-1".into(), log);
    rig.clock.set(START_MS + 7 * HOUR_MS);
    rig.settle().await;
    finish(&rig, &json!({ "readyToUse": true }));
    rig.settle().await;
    let now = names(&rig);
    assert!(now.len() == 3 && good.iter().all(|name| now.contains(name)), "{now:?}");
}

#[tokio::test]
async fn failed_and_stuck_backups_are_reported_and_do_not_pile_up() {
    for status in [json!({ "error": { "message": "no space" } }), json!({ "readyToUse": false })] {
        let rig = backed_up().await;
        let good = names(&rig);
        for round in 1..=4 {
            rig.clock.set(START_MS + round * 7 * HOUR_MS);
            rig.settle().await;
            finish(&rig, &status);
        }
        rig.settle().await;
        let left = names(&rig);
        assert!(left.len() == 4 && good.iter().all(|name| left.contains(name)), "{left:?}");
        assert_eq!(reported(&rig).0, Reason::BackupFailed);
    }
}

#[tokio::test]
async fn no_broker_starts_from_a_part_of_a_backup() {
    let rig = backed_up().await;
    rig.api.delete("statefulsets", "main-broker");
    let expect_refusal = async |replicas: i32, size: &str, expected: &str| {
        let restore = json!({ "broker": "main", "backup": "20270115-080000" });
        put(
            &rig,
            &json!({ "replicas": replicas, "storage": { "size": size, "restore": restore } }),
        );
        rig.api.edit("brokers", "main", |broker| broker["status"] = json!({}));
        rig.broker().await;
        assert!(reported(&rig).1.contains(expected), "{:?}", reported(&rig));
        assert!(rig.api.all("statefulsets").is_empty());
    };
    expect_refusal(1, "10Gi", "raise spec.replicas").await;
    expect_refusal(2, "1Gi", "raise spec.storage.size").await;
    let last = &names(&rig)[1];
    rig.api.edit(SNAPSHOTS, last, |it| it["status"]["readyToUse"] = json!(false));
    expect_refusal(2, "10Gi", last).await;
    rig.api.delete(SNAPSHOTS, last);
    expect_refusal(2, "10Gi", last).await;
    let metadata = json!({ "name": "data-main-broker-0" });
    rig.api.put_whole(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata }),
    );
    expect_refusal(2, "10Gi", "has other data").await;
}

#[tokio::test]
async fn backups_are_scheduled_pruned_and_restored() {
    let rig = rig(&json!({ "replicas": 2, "backup": { "everyHours": 6, "keep": 2 } }));
    rig.settle().await;
    rig.broker().await;
    let first = names(&rig);
    assert_eq!(first.len(), 2, "{first:?}");
    assert!(first[0].starts_with("data-main-broker-0-2027"), "{first:?}");
    for round in 1..=4 {
        for name in names(&rig) {
            rig.api
                .edit("volumesnapshots", &name, |it| it["status"] = json!({ "readyToUse": true }));
        }
        rig.clock.set(START_MS + round * 6 * HOUR_MS + 600_000 * round);
        rig.broker().await;
        rig.broker().await;
    }
    let kept = names(&rig);
    // The newest backup is incomplete and does not push out a good one.
    assert_eq!(kept.len(), 6, "{kept:?}");
    assert!(!kept.contains(&first[0]), "{kept:?}");
    let newest = kept.last().expect("some").clone();
    rig.api.edit("volumesnapshots", &newest, |it| {
        it["status"] = json!({ "error": { "message": "no space" } })
    });
    rig.broker().await;
    let (condition, reason, message) = rig.reported("brokers", "main");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::BackupFailed));
    assert!(message.contains("no space"), "{message}");
    assert_eq!(status(&rig)["conditions"][0]["status"], "True", "the brokers are healthy");

    let backup = kept[0].trim_start_matches("data-main-broker-0-").to_owned();
    let again = async |backup: &str| {
        rig.api.put(&json!({ "apiVersion": "waybill.dev/v1alpha1", "kind": "Broker", "metadata": { "name": "again" },
                             "spec": { "replicas": 3, "storage": { "restore": { "broker": "main", "backup": backup } } } }));
        let broker = std::sync::Arc::new(rig.api.typed("brokers", "again"));
        reconcile_broker(broker, std::sync::Arc::new(rig.context()))
            .await
            .expect("API requests succeed");
        rig.reported("brokers", "again")
    };
    assert_eq!(again("20200101-000000").await.1, Reason::ObjectRefused);
    assert!(rig.api.get("statefulsets", "again-broker").is_none(), "the broker would start empty");
    assert_eq!(again(&backup).await.1, Reason::RollingOut);
    let source = |number: i32| {
        let claim =
            rig.api.get("persistentvolumeclaims", &format!("data-again-broker-{number}"))?;
        claim["spec"]["dataSource"]["name"].as_str().map(str::to_owned)
    };
    assert_eq!(source(1), Some(format!("data-main-broker-1-{backup}")));
    assert_eq!(source(2), None, "there was none");
}

#[tokio::test]
async fn latest_is_the_newest_complete_backup() {
    let rig = backed_up().await;
    rig.clock.set(START_MS + 7 * HOUR_MS);
    rig.settle().await;
    assert_eq!(names(&rig).len(), 4, "a newer backup is in progress");
    rig.api.delete("statefulsets", "main-broker");
    let restore = json!({ "broker": "main", "backup": "latest" });
    put(&rig, &json!({ "replicas": 2, "storage": { "restore": restore } }));
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    for name in ["data-main-broker-0", "data-main-broker-1"] {
        let claim = rig.api.get("persistentvolumeclaims", name).expect("a claim");
        assert_eq!(claim["spec"]["dataSource"]["name"], format!("{name}-20270115-080000"));
    }
}

#[tokio::test]
async fn a_restore_into_running_brokers_is_reported() {
    let rig = backed_up().await;
    let metadata = json!({ "name": "data-main-broker-0" });
    rig.api.put_whole(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata }),
    );
    let restore = json!({ "broker": "main", "backup": "20270115-080000" });
    put(&rig, &json!({ "replicas": 2, "storage": { "restore": restore } }));
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::SettingIneffective);
}

//! Scheduled backups of a Broker, and restores from them.

use serde_json::json;
use waybill_operator::api::{ConditionType, Reason};
use waybill_operator::reconcile::reconcile_broker;

use crate::brokers::{rig, status};
use crate::rig::{Rig, START_MS};

#[tokio::test]
async fn backups_are_made_by_schedule_kept_for_a_while_and_become_volumes_again() {
    const HOUR_MS: i64 = 3_600_000;
    let rig = rig(&json!({ "replicas": 2, "backup": { "everyHours": 6, "keep": 2 } }));
    rig.settle().await;
    let names = |rig: &Rig| -> Vec<String> {
        let snapshots = rig.api.all("volumesnapshots");
        snapshots
            .iter()
            .map(|it| it["metadata"]["name"].as_str().expect("a name").to_owned())
            .collect()
    };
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
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::ObjectRefused));
    assert!(message.contains("no space"), "{message}");
    assert_eq!(status(&rig)["conditions"][0]["status"], "True", "the brokers are well");

    let backup = kept[0].trim_start_matches("data-main-broker-0-").to_owned();
    let again = async |backup: &str| {
        rig.api.put(&json!({ "apiVersion": "waybill.dev/v1alpha1", "kind": "Broker", "metadata": { "name": "again" },
                             "spec": { "replicas": 3, "storage": { "restore": { "broker": "main", "backup": backup } } } }));
        let broker = std::sync::Arc::new(rig.api.typed("brokers", "again"));
        reconcile_broker(broker, std::sync::Arc::new(rig.context()))
            .await
            .expect("the API server is well");
        rig.reported("brokers", "again")
    };
    assert_eq!(again("20200101-000000").await.1, Reason::ObjectRefused);
    assert!(rig.api.get("statefulsets", "again-broker").is_none(), "it would begin with nothing");
    assert_eq!(again(&backup).await.1, Reason::RollingOut);
    let source = |number: i32| {
        let claim =
            rig.api.get("persistentvolumeclaims", &format!("data-again-broker-{number}"))?;
        claim["spec"]["dataSource"]["name"].as_str().map(str::to_owned)
    };
    assert_eq!(source(1), Some(format!("data-main-broker-1-{backup}")));
    assert_eq!(source(2), None, "there was none");
}

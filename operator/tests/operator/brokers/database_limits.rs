//! The operator works out the byte limits from the size of the database's disk.

use serde_json::{Value, json};
use waybill_broker::BrokerConfig;
use waybill_operator::api::Reason;

use super::{reported, rig};
use crate::rig::Rig;

const EXAMPLE: &str = include_str!("../../../../examples/postgres/highly-available.yaml");

/// Reconciles the example's Broker with these changes.
async fn settled(changes: &Value) -> Rig {
    let first = EXAMPLE.split("\n---\n").next().unwrap();
    let mut spec = serde_yaml::from_str::<Value>(first).unwrap()["spec"].take();
    json_patch::merge(&mut spec, changes);
    let rig = rig(&spec);
    rig.settle().await;
    rig
}

fn limits(rig: &Rig) -> (u64, u64) {
    let map = rig.api.get("configmaps", "main-broker").unwrap();
    let config: BrokerConfig =
        serde_json::from_str(map["data"]["objects.yaml"].as_str().unwrap()).unwrap();
    (config.log_bytes_max, config.postgres_bytes_max)
}

fn objects(changes: Value) -> Value {
    json!({ "storage": { "objects": changes } })
}

#[tokio::test]
async fn the_logs_fit_into_the_table_and_the_table_onto_the_disk() {
    for (replicas, gibibytes) in [(3, 40), (1, 10), (5, 1_000)] {
        let mut changes = objects(json!({ "databaseSize": format!("{gibibytes}Gi") }));
        changes["replicas"] = json!(replicas);
        let rig = settled(&changes).await;
        let (log, table) = limits(&rig);
        let disk: u64 = gibibytes << 30;
        assert!(table > disk / 2 && table / 4 * 5 + (1 << 30) < disk, "{table} of {disk}");
        assert!((table / 3..table / 2).contains(&(log * replicas)), "{log} of {table}");
    }
}

#[tokio::test]
async fn stated_limits_win_and_without_a_size_there_are_none() {
    let stated = json!({
        "retention": { "logBytesMax": "1Gi" },
        "configuration": { "postgresBytesMax": 8_u64 << 30 },
    });
    assert_eq!(limits(&settled(&stated).await), (1 << 30, 8 << 30));
    assert_eq!(limits(&settled(&objects(json!({ "databaseSize": null }))).await), (0, 0));
}

#[tokio::test]
async fn a_size_that_cannot_work_is_refused() {
    let mut crowded = objects(json!({ "databaseSize": "10Gi" }));
    crowded["replicas"] = json!(20);
    for (changes, wording) in [
        (objects(json!({ "databaseSize": "2Gi" })), "from 10Gi"),
        (objects(json!({ "url": "s3://logs" })), "only to PostgreSQL"),
        (crowded, "too small for 20 brokers"),
    ] {
        let (reason, message) = reported(&settled(&changes).await);
        assert!(reason == Reason::InvalidSpec && message.contains(wording), "{message}");
    }
}

//! Plans backups and restores; pure.
//!
//! A backup is one snapshot of each broker's volume, all taken at the same time.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::DynamicObject;
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use super::{BROKER_LABEL, labels_without_owner};
use crate::api::{Backup, Broker};
use crate::names::broker_name;

/// The snapshot label with the backup's name, which is its time.
pub const BACKUP: &str = "waybill.dev/backup";
const GROUP: &str = "snapshot.storage.k8s.io";
const HOUR_MS: i64 = 3_600_000;

/// Returns the VolumeSnapshot API resource, which not every cluster has.
#[must_use]
pub fn snapshots() -> ApiResource {
    ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk(GROUP, "v1", "VolumeSnapshot"),
        "volumesnapshots",
    )
}

/// Returns the label selector of a Broker's snapshots.
#[must_use]
pub fn selector(broker: &str) -> String {
    format!("{BROKER_LABEL}={broker},{BACKUP}")
}

/// The backup work that is due.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// Snapshots to create.
    pub make: Vec<Value>,
    /// Names of snapshots to delete.
    pub delete: Vec<String>,
    /// The storage's error message, if the newest backup failed.
    pub failure: Option<String>,
}

/// Plans the backups of `broker`, given its number of `brokers` and its `existing` snapshots.
#[must_use]
pub fn plan(
    broker: &Broker,
    backup: &Backup,
    brokers: i32,
    existing: &[DynamicObject],
    now_ms: i64,
) -> Plan {
    let mut by_backup: BTreeMap<&str, Vec<&DynamicObject>> = BTreeMap::new();
    for snapshot in existing {
        if let Some(name) = snapshot.labels().get(BACKUP) {
            by_backup.entry(name).or_default().push(snapshot);
        }
    }
    let newest =
        by_backup.values().flatten().filter_map(|snapshot| snapshot.creation_timestamp()).max();
    let due = newest
        .is_none_or(|at| now_ms - at.0.as_millisecond() >= i64::from(backup.every_hours) * HOUR_MS);
    let whole = |snapshots: &Vec<&DynamicObject>| {
        snapshots.iter().all(|it| it.data["status"]["readyToUse"] == true)
    };
    // Only complete backups are counted, so failing storage cannot push out the good ones.
    let kept: Vec<&str> =
        by_backup.iter().filter(|(_, it)| whole(it)).map(|(name, _)| *name).collect();
    let oldest = usize::try_from(backup.keep)
        .ok()
        .and_then(|keep| kept.len().checked_sub(keep))
        .and_then(|at| kept.get(at));
    let gone = by_backup.iter().filter(|(name, _)| oldest.is_some_and(|oldest| *name < oldest));
    let error =
        |it: &&DynamicObject| it.data["status"]["error"]["message"].as_str().map(str::to_owned);
    Plan {
        make: if due {
            (0..brokers).map(|number| snapshot(broker, backup, number, now_ms)).collect()
        } else {
            Vec::new()
        },
        delete: gone.flat_map(|(_, snapshots)| snapshots.iter().map(|it| it.name_any())).collect(),
        failure: by_backup.values().next_back().and_then(|newest| newest.iter().find_map(error)),
    }
}

fn snapshot(broker: &Broker, backup: &Backup, number: i32, now_ms: i64) -> Value {
    let at = Timestamp::from_millisecond(now_ms)
        .unwrap_or(Timestamp::UNIX_EPOCH)
        .strftime("%Y%m%d-%H%M%S")
        .to_string();
    let mut labels = labels_without_owner("broker", BROKER_LABEL, &broker.name_any());
    labels.insert(BACKUP.to_owned(), at.clone());
    let claim = claim_name(&broker.name_any(), number);
    let mut spec = json!({ "source": { "persistentVolumeClaimName": claim } });
    if let Some(class) = &backup.class_name {
        spec["volumeSnapshotClassName"] = json!(class);
    }
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "VolumeSnapshot",
        "metadata": { "name": format!("{claim}-{at}"), "namespace": broker.namespace(), "labels": labels },
        "spec": spec,
    })
}

/// Returns the claims to create from a backup before the first pods of `broker` start.
///
/// A claim is skipped if it is in `existing`, or if its source is not among the names in
/// `snapshots`.
#[must_use]
pub fn claims(
    broker: &Broker,
    existing: &BTreeSet<String>,
    snapshots: &BTreeSet<String>,
) -> Vec<Value> {
    let Some(restore) = &broker.spec.storage.restore else { return Vec::new() };
    let claim = |number: i32| {
        let name = claim_name(&broker.name_any(), number);
        let source = format!("{}-{}", claim_name(&restore.broker, number), restore.backup);
        if existing.contains(&name) || !snapshots.contains(&source) {
            return None;
        }
        let mut spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "resources": { "requests": { "storage": broker.spec.storage.size } },
            "dataSource": { "apiGroup": GROUP, "kind": "VolumeSnapshot", "name": source },
        });
        if let Some(class) = &broker.spec.storage.class_name {
            spec["storageClassName"] = json!(class);
        }
        let labels = labels_without_owner("broker", BROKER_LABEL, &broker.name_any());
        Some(
            json!({ "metadata": { "name": name, "namespace": broker.namespace(), "labels": labels }, "spec": spec }),
        )
    };
    (0..broker.spec.replicas).filter_map(claim).collect()
}

/// The name that a StatefulSet gives to the claim of broker `number`.
fn claim_name(broker: &str, number: i32) -> String {
    format!("data-{}", broker_name(broker, number))
}

//! Works out the brokers' byte limits from the size of PostgreSQL's disk, which they cannot see.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use waybill_ops::config::broker::PostgresUrl;

use super::InvalidSpec;
use crate::api::ObjectStore;
use crate::quantity;

/// The table may exceed its limit by a quarter, which leaves an eighth of the disk to the WAL.
const TABLE_PERCENT: i64 = 70;
/// The table needs twice the size of all logs for rows that await vacuum, and room for traffic.
const LOGS_PERCENT: i64 = 30;
/// An eighth of this holds PostgreSQL's default WAL of 1 GiB.
const DISK_BYTES_MIN: i64 = 10 << 30;
const DISK_BYTES_MAX: i64 = 1 << 60;

/// Adds the limits that the spec does not state itself. A log needs at least `log_bytes_min`.
pub(super) fn add_keys(
    all: &mut BTreeMap<String, Value>,
    objects: &ObjectStore,
    logs: i32,
    log_bytes_min: i64,
) -> Result<(), InvalidSpec> {
    let Some(size) = &objects.database_size else { return Ok(()) };
    let invalid = |reason: String| InvalidSpec::new("spec.storage.objects.databaseSize", reason);
    if !PostgresUrl::has_scheme(&objects.url) {
        return Err(invalid("applies only to PostgreSQL: remove it".to_owned()));
    }
    let disk_bytes = quantity::parse(size)
        .and_then(|thousandths| i64::try_from(thousandths / 1_000).ok())
        .filter(|bytes| (DISK_BYTES_MIN..=DISK_BYTES_MAX).contains(bytes))
        .ok_or_else(|| invalid(format!("is {size}: use a size from 10Gi to 1Ei")))?;
    let log_bytes = disk_bytes / 100 * LOGS_PERCENT / i64::from(logs.max(1));
    if log_bytes < log_bytes_min && !all.contains_key("logBytesMax") {
        return Err(invalid(format!("is {size}, which is too small for {logs} brokers")));
    }
    all.entry("logBytesMax".to_owned()).or_insert(json!(log_bytes));
    all.entry("postgresBytesMax".to_owned()).or_insert(json!(disk_bytes / 100 * TABLE_PERCENT));
    Ok(())
}

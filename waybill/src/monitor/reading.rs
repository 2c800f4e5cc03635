//! The raw result of sampling a broker.

use std::collections::HashSet;
use std::time::Duration;

use waybill_protocol::remoting::inspect::Summary;

#[derive(Default)]
pub(super) struct Sample {
    /// The steady time since the monitor started.
    pub(super) at: Duration,
    pub(super) cost: Duration,
    pub(super) summary: Summary,
    /// The peer that hosts the broker's log.
    pub(super) hosted_by: Option<String>,
    /// The object store accepts no writes.
    pub(super) is_stalled: bool,
}

/// The result of sampling one broker.
pub(super) struct Reading {
    pub(super) address: String,
    pub(super) sample: Result<Sample, String>,
}

/// Keeps only the first reading of a broker that answers under several addresses.
pub(super) fn drop_aliases(readings: &mut Vec<Reading>) {
    let mut seen = HashSet::new();
    readings.retain(|reading| match &reading.sample {
        Ok(Sample { summary, .. }) => {
            summary.instance.is_empty() || seen.insert(summary.instance.clone())
        }
        Err(_) => true,
    });
}

//! The raw result of sampling a broker.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use waybill_protocol::blocked::{Backlog, Explanation};
use waybill_protocol::remoting::inspect::Summary;

#[derive(Default)]
pub(super) struct Sample {
    /// The steady time since the monitor started.
    pub(super) at: Duration,
    pub(super) cost: Duration,
    pub(super) summary: Summary,
    pub(super) explanation: Explanation,
    pub(super) job_queues: Vec<String>,
    /// The peer that hosts the broker's log.
    pub(super) hosted_by: Option<String>,
    /// The object store accepts no writes.
    pub(super) is_stalled: bool,
    /// The broker's description of the loss of its log.
    pub(super) loss: Option<String>,
}

/// The result of sampling one broker.
pub(super) struct Reading {
    pub(super) address: String,
    pub(super) sample: Result<Sample, String>,
}

/// Returns the waiting jobs of each group, over all brokers that answered.
pub(super) fn backlogs(readings: &[Reading]) -> BTreeMap<String, Backlog> {
    let mut parts: BTreeMap<&String, Vec<Backlog>> = BTreeMap::new();
    for sample in readings.iter().flat_map(|reading| &reading.sample) {
        for group in &sample.summary.groups {
            let counts = group.topics.iter().map(|row| &row.counts);
            let part = match sample.explanation.groups.get(&group.group) {
                Some(backlog) => backlog.clone(),
                None => Backlog::from_counts(counts, group.members > 0, group.paused),
            };
            parts.entry(&group.group).or_default().push(part);
        }
    }
    parts.into_iter().map(|(group, parts)| (group.clone(), Backlog::over_brokers(&parts))).collect()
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

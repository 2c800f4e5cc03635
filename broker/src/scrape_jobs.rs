//! The metrics for owners of jobs: outcomes, times, members and slots.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use waybill_protocol::blocked::Backlog;

use crate::Broker;
use crate::core::GroupBacklog;
use crate::core::state::job_stats::{Durations, JobStats};
use crate::metrics::ByGroup;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    topic: String,
    consumer_group: String,
    outcome: &'static str,
}

/// Encodes what has become of jobs. Outcomes begin at 0, so that `increase` sees the first.
pub(crate) fn encode_outcomes(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let readers = broker.core().inspect.labelled_readers();
    let name = "waybill_job_outcomes";
    let help = "Ends of attempts, and of jobs that have not succeeded";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (names, reader) in &readers {
        let mut labels = ByOutcome {
            topic: names.topic.clone(),
            consumer_group: names.consumer_group.clone(),
            outcome: "",
        };
        for (outcome, count) in reader.stats.endings() {
            labels.outcome = outcome;
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    type Select = fn(&JobStats) -> &Durations;
    let histograms: [(&str, &str, Select); 2] = [
        (
            "waybill_job_wait_seconds",
            "Time from a job's arrival in its queue to its first delivery",
            |stats| &stats.waits,
        ),
        ("waybill_job_run_seconds", "Time from a delivery to its success or failure", |stats| {
            &stats.runs
        }),
    ];
    for (name, help, select) in histograms {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, reader) in readers.iter().filter(|(_, reader)| reader.stats.has_times()) {
            let durations = select(&reader.stats);
            let buckets = durations.buckets();
            let count = buckets.iter().map(|(_, count)| count).sum();
            let mut metric = family.encode_family(labels)?;
            metric.encode_histogram::<NoLabelSet>(
                durations.sum_seconds(),
                count,
                &buckets,
                None,
            )?;
        }
    }
    Ok(())
}

/// Encodes the members of each group, and their slots.
pub(crate) fn encode_members(
    groups: &BTreeMap<String, GroupBacklog>,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    type Value = fn(&Backlog) -> Option<i64>;
    let gauges: [(&str, &str, Value); 3] = [
        ("waybill_consumer_members", "Connected consumers", |backlog| {
            backlog.members.values().filter(|member| member.is_connected).count().try_into().ok()
        }),
        (
            "waybill_consumer_failing_members",
            "Consumers that fail one job after another",
            |backlog| backlog.failing.len().try_into().ok(),
        ),
        (
            "waybill_consumer_slots",
            "Slots of those consumers, unless one is unlimited",
            |backlog| backlog.free_slots().map(|_| backlog.slots().into()),
        ),
    ];
    for (name, help, value) in gauges {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (group, part) in groups {
            if let Some(value) = value(&part.backlog) {
                let labels = ByGroup { consumer_group: group.clone() };
                ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
            }
        }
    }
    Ok(())
}

//! The metrics for owners of jobs: outcomes, times, members and slots.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use waybill_protocol::blocked::Backlog;
use waybill_protocol::group_settings::LATE_AFTER;
use waybill_protocol::internal::function_stats::{BOUNDS_MS, FunctionStats, Histogram};
use waybill_protocol::internal::job_queue::is_queue_group;

use crate::Broker;
use crate::core::GroupBacklog;
use crate::core::state::counters::{Counters, Durations};
use crate::metrics::{ByGroup, ByTopicAndGroup};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    topic: String,
    consumer_group: String,
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByFunction {
    topic: String,
    consumer_group: String,
    function: String,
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
        for (outcome, count) in reader.stats.all.endings() {
            labels.outcome = outcome;
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    type Select = fn(&Counters) -> &Durations;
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
        for (labels, reader) in readers.iter().filter(|(_, reader)| reader.stats.all.has_times()) {
            encode_histogram(family.encode_family(labels)?, &select(&reader.stats.all).snapshot())?;
        }
    }
    let mut functions = Vec::new();
    let mut silences = Vec::new();
    for (names, reader) in &readers {
        let Some(table) = &reader.stats.functions else { continue };
        let labels = |function| ByFunction {
            topic: names.topic.clone(),
            consumer_group: names.consumer_group.clone(),
            function,
        };
        for (function, silence_ms) in broker.core().inspect.silence_by_function(reader) {
            silences.push((labels(function), silence_ms));
        }
        for stats in table.snapshot() {
            functions.push((labels(stats.function.clone()), stats));
        }
    }
    let name = "waybill_function_silence_seconds";
    let help = "Longest time since the start, progress or checkpoint of a running attempt";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, silence_ms) in &silences {
        ConstGauge::new(*silence_ms as f64 / 1_000.0).encode(family.encode_family(labels)?)?;
    }
    encode_functions(&functions, encoder)
}

/// Encodes how long jobs have waited and may wait, for job queues and groups that have a limit.
pub(crate) fn encode_lateness<'a>(
    broker: &Broker,
    readers: impl Iterator<Item = &'a ByTopicAndGroup>,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let core = broker.core();
    let mut waits = Vec::new();
    let mut limits = Vec::new();
    for labels in readers {
        let Some(group) = core.state.catalog().group(&labels.consumer_group) else { continue };
        let limit_ms = LATE_AFTER.number(&group.config.attributes);
        if limit_ms.is_some() || is_queue_group(&group.config.attributes) {
            waits.push((labels, core.inspect.oldest_waiting_ms(&group, &labels.topic) as f64));
            limits.extend(limit_ms.map(|limit_ms| (labels, limit_ms as f64)));
        }
    }
    for (name, help, values) in [
        ("waybill_job_oldest_waiting_seconds", "Age of the oldest job that has not begun", waits),
        ("waybill_job_late_after_seconds", "The wait after which a job counts as late", limits),
    ] {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value_ms) in values {
            ConstGauge::new(value_ms / 1_000.0).encode(family.encode_family(labels)?)?;
        }
    }
    Ok(())
}

fn encode_functions(
    functions: &[(ByFunction, FunctionStats)],
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let name = "waybill_function_outcomes";
    let help = "Ends of attempts, and of jobs that have not succeeded, by function";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (function, stats) in functions {
        for (outcome, count) in &stats.outcomes {
            let labels = [
                ("topic", function.topic.as_str()),
                ("consumer_group", &function.consumer_group),
                ("function", &function.function),
                ("outcome", outcome),
            ];
            ConstCounter::new(*count).encode(family.encode_family(&labels)?)?;
        }
    }
    type Select = fn(&FunctionStats) -> &Histogram;
    let histograms: [(&str, &str, Select); 2] = [
        (
            "waybill_function_wait_seconds",
            "Time from a job's arrival in its queue to its first delivery, by function",
            |stats| &stats.waits,
        ),
        (
            "waybill_function_run_seconds",
            "Time from a delivery to its success or failure, by function",
            |stats| &stats.runs,
        ),
    ];
    for (name, help, select) in histograms {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, stats) in functions {
            encode_histogram(family.encode_family(labels)?, select(stats))?;
        }
    }
    Ok(())
}

fn encode_histogram(mut metric: MetricEncoder<'_>, histogram: &Histogram) -> fmt::Result {
    let bounds = BOUNDS_MS.iter().map(|ms| *ms as f64 / 1_000.0).chain([f64::INFINITY]);
    let buckets = Vec::from_iter(bounds.zip(histogram.buckets.iter().copied()));
    let sum_seconds = histogram.sum_ms as f64 / 1_000.0;
    metric.encode_histogram::<NoLabelSet>(sum_seconds, histogram.count(), &buckets, None)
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

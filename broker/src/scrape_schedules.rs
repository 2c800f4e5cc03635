//! The metrics of schedules. Only the broker that has a queue's schedules reports them.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::Broker;
use crate::core::schedules::index::Index;
use crate::metrics::ByTopic;
use crate::rows::schedule::Role;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    topic: String,
    outcome: &'static str,
}

pub(crate) fn encode(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let core = broker.core();
    let now_ms = core.state.date();
    let mut tables = Vec::new();
    for table in core.schedules.tables() {
        // A move that does not end makes schedules late too.
        if matches!(table.index().role, Some(Role::Home { .. } | Role::Left { .. }))
            && let Some(topic) = core.state.catalog().topic_by_id(table.topic)
        {
            tables.push((ByTopic { topic: topic.config.topic_name.clone() }, table));
        }
    }
    type Value = fn(&Index, i64) -> f64;
    let gauges: [(&str, &str, Value); 3] = [
        ("waybill_schedules_defined", "Schedules of a job queue", |index, _| index.count() as f64),
        ("waybill_schedules_paused", "Schedules that are paused", |index, _| index.paused() as f64),
        (
            "waybill_schedule_late_seconds",
            "Time since the oldest planned time that still lacks its job",
            |index, now_ms| index.late_ms(now_ms) as f64 / 1_000.0,
        ),
    ];
    for (name, help, value) in gauges {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, table) in &tables {
            ConstGauge::new(value(&table.index(), now_ms)).encode(family.encode_family(labels)?)?;
        }
    }
    let name = "waybill_schedule_times";
    let help = "Planned times, by what became of them";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (ByTopic { topic }, table) in &tables {
        let counts = table.index().outcomes;
        for (outcome, count) in
            [("sent", counts.sent), ("overlapped", counts.overlapped), ("missed", counts.missed)]
        {
            let labels = ByOutcome { topic: topic.clone(), outcome };
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

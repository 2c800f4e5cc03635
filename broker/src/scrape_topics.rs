//! The topics that have a bound or share a full log, as the last retention pass has found them.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::Broker;
use crate::core::append::admission::TopicUsage;
use crate::metrics::ByTopic;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByLimit {
    topic: String,
    limit: &'static str,
    /// The group that holds the topic's space in a full log, if one does.
    consumer_group: String,
}

pub(crate) fn encode(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let topics = broker.core().append.topic_usage();
    let gauge = |count: u64| ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
    type Value = fn(&TopicUsage) -> u64;
    let gauges: [(&str, &str, Value); 2] = [
        (
            "waybill_topic_unfinished_messages",
            "Unfinished messages of a topic that has a bound, or keeps them in a full log",
            |it| it.unfinished.jobs,
        ),
        (
            "waybill_topic_unfinished_bytes",
            "Unfinished bytes of a topic that has a bound, or keeps them in a full log",
            |it| it.unfinished.bytes,
        ),
    ];
    for (name, help, value) in gauges {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for usage in &topics {
            let labels = ByTopic { topic: usage.topic.clone() };
            gauge(value(usage)).encode(family.encode_family(&labels)?)?;
        }
    }
    let help = "1 while a topic refuses sends, by the limit that it has reached";
    let mut family =
        encoder.encode_descriptor("waybill_topic_full", help, None, MetricType::Gauge)?;
    for usage in topics {
        if let Some(refusal) = usage.alarming_refusal() {
            let consumer_group = usage.holder.map(|holder| holder.group).unwrap_or_default();
            let labels = ByLimit { topic: usage.topic, limit: refusal.label(), consumer_group };
            gauge(1).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

//! The sizes of lite topics and their groups, read at each scrape.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::Broker;
use crate::metrics::{ByTopic, ByTopicAndGroup};

pub(crate) fn encode(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    // An unreadable index fails the store, which is reported elsewhere.
    let parents = broker.core().inspect.lite_parents().unwrap_or_default();
    let gauge = |count: u64| ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
    let (name, help) = ("waybill_lite_topics", "Lite topics of a parent topic");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for parent in &parents {
        let labels = ByTopic { topic: parent.topic.clone() };
        gauge(parent.lite_topics).encode(family.encode_family(&labels)?)?;
    }
    let (name, help) = ("waybill_lite_subscriptions", "Subscriptions of a group to lite topics");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for parent in &parents {
        for group in &parent.groups {
            let (topic, consumer_group) = (parent.topic.clone(), group.group.clone());
            let labels = ByTopicAndGroup { topic, consumer_group };
            gauge(group.subscriptions as u64).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

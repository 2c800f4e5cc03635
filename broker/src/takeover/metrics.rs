//! The metrics of the process as a whole. Each log has a registry of its own.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::state::Reason;
use super::{Host, HostError};

waybill_ops::metrics! {
    pub(super) struct HostMetrics {
        /// Logs that this process has taken
        takeovers: Family<[(&'static str, &'static str); 1], Counter> = "waybill_broker_takeovers";
        /// Failed attempts to take a log
        failures: Counter = "waybill_broker_takeover_failures";
        /// Logs that this process has lost by fencing
        fenced: Counter = "waybill_broker_fenced";
    }
    unregistered {
        registry: Arc<Mutex<Registry>>,
    }
}

impl HostMetrics {
    pub(super) fn registry(&self) -> Arc<Mutex<Registry>> {
        Arc::clone(&self.registry)
    }

    pub(super) fn record_fencing(&self) {
        self.fenced.inc();
    }

    /// Counts an attempt to open a log. Losing the race to another broker is no failure.
    pub(super) fn record_attempt(&self, reason: Reason, error: Option<&HostError>) {
        match error {
            None => self.takeovers.get_or_create(&[("reason", reason.label())]).inc(),
            Some(HostError::Fenced) => return,
            Some(_) => self.failures.inc(),
        };
    }
}

pub(super) fn register(host: &Arc<Host>) {
    let HostMetrics { registry, takeovers, .. } = &host.metrics;
    // An alert cannot see the increase of a series that begins at 1.
    for reason in Reason::ALL {
        takeovers.get_or_create(&[("reason", reason.label())]).inc_by(0);
    }
    let mut registry = registry.lock();
    host.metrics.register_table(&mut registry);
    registry.register_collector(Box::new(HostGauges(Arc::downgrade(host))));
}

#[derive(Debug)]
struct HostGauges(Weak<Host>);

impl Collector for HostGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let Some(host) = self.0.upgrade() else { return Ok(()) };
        let own = usize::from(host.broker(&host.name).is_some());
        let peers = host.status().peers;
        let silent = peers.iter().filter(|peer| peer.name != host.name && peer.instance.is_empty());
        for (name, help, value) in [
            ("waybill_broker_own_log_hosted", "1 while this process serves its own log", own),
            ("waybill_broker_logs_hosted", "Logs that this process serves", host.brokers().len()),
            ("waybill_broker_peers_unreachable", "Peers that do not respond", silent.count()),
        ] {
            let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}

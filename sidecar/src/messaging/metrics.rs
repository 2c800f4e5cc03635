//! Metrics for client calls.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use waybill_ops::unread::UnreadRejections;

use super::refusals::RefusalLabels;

/// Upper bounds of the latency buckets, in milliseconds.
const LATENCY_MS: [f64; 12] =
    [0.5, 1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 500.0, 1_000.0, 5_000.0, 20_000.0];

/// A method and its result. Both come from fixed sets, so the number of series is bounded.
#[derive(Debug, Clone, PartialEq, Eq, EncodeLabelSet)]
struct RpcLabels {
    protocol_type: &'static str,
    request_code: &'static str,
    response_code: &'static str,
}

// Every call looks up both label sets. Their few values differ well enough in length.
impl Hash for RpcLabels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.request_code.len() * 64 + self.response_code.len());
    }
}

#[derive(Debug, Clone, PartialEq, Eq, EncodeLabelSet)]
struct MethodLabels {
    protocol_type: &'static str,
    request_code: &'static str,
}

impl Hash for MethodLabels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.request_code.len());
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    outcome: &'static str,
}

waybill_ops::metrics! {
    /// The metrics of all adapters. Cheap to clone.
    #[derive(Debug, Clone)]
    pub struct Metrics {
        /// Client calls, by method and response code
        calls: Family<RpcLabels, Counter> = "waybill_rpc_calls";
        /// Time until a call was answered, in milliseconds
        latency: Family<MethodLabels, Histogram, fn() -> Histogram> =
            "rocketmq_rpc_latency", Family::new_with_constructor(|| Histogram::new(LATENCY_MS));
        /// Messages stored for clients
        messages_in: Counter = "waybill_sidecar_messages_in";
        /// Body bytes of messages stored for clients
        bytes_in: Counter = "waybill_sidecar_body_bytes_in";
        /// Sends refused by the sidecar
        sends_refused: Family<RefusalLabels, Counter> = "waybill_sidecar_sends_refused";
        /// Messages delivered to clients
        messages_out: Counter = "waybill_sidecar_messages_out";
        /// Body bytes of messages delivered to clients
        bytes_out: Counter = "waybill_sidecar_body_bytes_out";
        /// Receives of clients that wait for messages
        waiting: Gauge = "waybill_receives_waiting";
        /// Messages released because the client left before reading the response
        undelivered: Counter = "waybill_messages_undelivered";
        /// Messages sent alone that a client did not read, probably for their size
        refused: Counter = "waybill_sidecar_messages_refused";
        /// Transaction checks from brokers, by whether they reached a producer
        checks: Family<OutcomeLabels, Counter> = "waybill_sidecar_transaction_questions";
    }
    unregistered {
        unread: UnreadRejections,
    }
}

impl Metrics {
    /// Adds the metrics to `registry`, using Apache's names where they exist.
    pub fn register(&self, registry: &mut Registry) {
        self.register_table(registry);
        self.unread.register(registry);
    }

    pub(crate) fn unread(&self) -> &UnreadRejections {
        &self.unread
    }

    /// Records a finished call.
    pub(crate) fn call(
        &self,
        protocol_type: &'static str,
        request_code: &'static str,
        response_code: &'static str,
        took: Duration,
    ) {
        let labels = RpcLabels { protocol_type, request_code, response_code };
        self.calls.get_or_create(&labels).inc();
        let labels = MethodLabels { protocol_type, request_code };
        self.latency.get_or_create(&labels).observe(took.as_secs_f64() * 1_000.0);
    }

    /// Counts stored messages.
    pub(crate) fn stored(&self, messages: usize, bytes: usize) {
        self.messages_in.inc_by(messages as u64);
        self.bytes_in.inc_by(bytes as u64);
    }

    pub(super) fn send_refused(&self, labels: &RefusalLabels) {
        self.sends_refused.get_or_create(labels).inc();
    }

    pub(super) fn forget_refusals(&self, labels: &RefusalLabels) {
        self.sends_refused.remove(labels);
    }

    /// Counts delivered messages.
    pub(crate) fn delivered(&self, messages: usize, bytes: usize) {
        self.messages_out.inc_by(messages as u64);
        self.bytes_out.inc_by(bytes as u64);
    }

    /// Counts messages that could not be written to a client.
    pub(crate) fn undelivered(&self, messages: usize) {
        self.undelivered.inc_by(messages as u64);
    }

    /// Counts a message that a client did not read although it was sent alone.
    pub(crate) fn refused(&self) {
        self.refused.inc();
    }

    /// Counts a transaction check and whether it reached a producer.
    pub(crate) fn count_check(&self, told: bool) {
        let outcome = if told { "told" } else { "nobody" };
        self.checks.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts a receive as waiting until the guard is dropped.
    #[must_use]
    pub(crate) fn track_receive(&self) -> ReceiveGuard {
        self.waiting.inc();
        ReceiveGuard(self.waiting.clone())
    }
}

/// One waiting receive.
pub(crate) struct ReceiveGuard(Gauge);

impl Drop for ReceiveGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

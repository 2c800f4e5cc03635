//! Keeps receives from waiting for a broker that has stopped answering.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::request;

use crate::backend::error::BackendError;
use crate::backend::service::{Inner, MessageService};

/// The time that a broker has for a request that does not wait.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_PAUSE: Duration = Duration::from_millis(250);

impl MessageService {
    /// Returns whether a broker has failed a receive, and has answered no probe since.
    pub(crate) fn is_silent(&self, broker: &str) -> bool {
        self.inner.turns.silent.lock().contains(broker)
    }

    /// Leaves a broker out of receives until it answers a probe.
    pub(crate) fn note_silence(&self, broker: &str) {
        if self.inner.turns.silent.lock().insert(broker.to_owned()) {
            tokio::spawn(probe(Arc::downgrade(&self.inner), broker.to_owned()));
        }
    }

    /// Returns whether a broker answers a probe now.
    pub(crate) async fn responds(&self, broker: &str) -> bool {
        let probe = Command::request(request::GET_BROKER_CLUSTER_INFO);
        self.ask(broker, probe, Duration::ZERO).await.is_ok()
    }

    /// Calls a broker unless it is silent. The request may wait there for `wait`.
    pub(super) async fn ask(
        &self,
        broker: &str,
        request: Command,
        wait: Duration,
    ) -> Result<Command, BackendError> {
        if self.is_silent(broker) {
            return Err(BackendError::Timeout);
        }
        let answer = self.call_within(broker, request, wait + ANSWER_TIMEOUT).await;
        if answer.is_err() {
            self.note_silence(broker);
        }
        answer
    }

    async fn call_within(
        &self,
        broker: &str,
        request: Command,
        limit: Duration,
    ) -> Result<Command, BackendError> {
        match timeout(limit, self.call(broker, "", request, limit)).await {
            Ok(answer) => answer.map_err(BackendError::from),
            Err(_) => Err(BackendError::Timeout),
        }
    }
}

/// Ends when the broker answers or has left the cluster, or when the sidecar stops.
async fn probe(inner: Weak<Inner>, broker: String) {
    while let Some(inner) = inner.upgrade() {
        let service = MessageService { inner };
        let began = Instant::now();
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO);
        let answer = service.call_within(&broker, request, ANSWER_TIMEOUT).await;
        if matches!(answer, Ok(_) | Err(BackendError::UnknownBroker(_))) {
            service.inner.turns.silent.lock().remove(&broker);
            return;
        }
        drop(service);
        sleep(PROBE_PAUSE.saturating_sub(began.elapsed())).await;
    }
}

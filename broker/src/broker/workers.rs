//! Passes what requests and connections reveal of workers on to the core.

use std::collections::BTreeMap;

use waybill_net::remoting::server::Peer;
use waybill_protocol::internal::members::UPTIME_MS;
use waybill_protocol::remoting::Command;

use super::Broker;
use crate::core::ClientDirectory;
use crate::core::ledger::DeliveryRef;
use crate::core::workers::{ExpiredWorker, Profile, SidecarLink, SignOfWork};
use crate::error::BrokerError;

impl Broker {
    /// Records the end of a connection. `is_cut` means closed or broken by the peer.
    pub(crate) fn connection_closed(&self, peer: &Peer, is_cut: bool) {
        self.clients.lock().connection_closed(self.now(), peer.connection);
        if !self.is_stopping() {
            self.core().settle.record_close(peer.connection, is_cut);
        }
    }

    /// Returns the time at which the sidecar that sent a request started, if the request says so.
    pub(crate) fn sidecar_start_ms(&self, request: &Command) -> Option<i64> {
        let uptime_ms = request.ext.get(UPTIME_MS)?.parse().ok()?;
        Some(self.now().saturating_sub_unsigned(uptime_ms).max(0))
    }

    /// Ends the absence of workers that a sidecar's request names. Call it before serving that.
    pub(crate) fn record_contact(&self, request: &Command, ids: &[impl AsRef<str>]) {
        // A request without the time may come from a direct client, which has no sidecar to lose.
        if self.workers.is_anybody_away()
            && let Some(sidecar_ms) = self.sidecar_start_ms(request)
        {
            ids.iter().for_each(|id| self.core().settle.record_call(id.as_ref(), sidecar_ms));
        }
    }

    /// Records that the workers of these deliveries still run them. No other lease changes.
    pub(crate) fn record_work(
        &self,
        request: &Command,
        deliveries: impl Iterator<Item = (DeliveryRef, SignOfWork)>,
    ) {
        if self.workers.is_anybody_away()
            && let Some(names) = request.ext.get("consumerGroup").zip(request.ext.get("topic"))
        {
            self.core().settle.resume_deliveries(names, deliveries);
        }
    }

    /// Returns the sidecar of a request for a status, if its caller waits for the job's end.
    pub(crate) fn waiting_sidecar(&self, peer: &Peer, request: &Command) -> Option<SidecarLink> {
        let started_ms = self.sidecar_start_ms(request)?;
        let now_ms = self.now();
        self.workers.lock().record_wait(now_ms, peer.connection);
        Some(SidecarLink { connection: peer.connection, started_ms })
    }

    /// See [`crate::Node::wait_for_reconnects`].
    pub fn wait_for_reconnects(&self) {
        let now_ms = self.now();
        self.workers.lock().await_reconnects(now_ms);
    }

    /// Releases the leases of workers whose last heartbeat is too old. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The next call retries the same workers.
    pub async fn release_lost_clients(&self) -> Result<u64, BrokerError> {
        self.core().state.expire_drains();
        self.release_expired(self.expired_clients()).await
    }

    /// Returns the workers whose last heartbeat is too old. Call it once a second.
    pub fn expired_clients(&self) -> Vec<ExpiredWorker> {
        self.core().settle.sweep_workers()
    }

    /// Releases the leases of those of these workers that have not returned. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The workers then stay expired.
    pub async fn release_expired(&self, workers: Vec<ExpiredWorker>) -> Result<u64, BrokerError> {
        self.core().settle.release_workers(workers).await
    }

    /// Returns `None` unless the worker is watched.
    pub(crate) fn worker(&self, id: &str) -> Option<Profile> {
        self.workers.lock().profile(id)
    }

    /// Returns the time of the last sign of life of each of these workers that is watched.
    pub(crate) fn last_heard<'a>(
        &self,
        ids: impl Iterator<Item = &'a str>,
    ) -> BTreeMap<String, i64> {
        ids.filter_map(|id| Some((id.to_owned(), self.worker(id)?.last_ms))).collect()
    }
}

impl ClientDirectory for Broker {
    fn registered(&self, group: &str) -> Vec<String> {
        self.clients().consumers(group)
    }
}

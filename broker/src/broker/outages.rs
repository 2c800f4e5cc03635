//! Keeps the jobs of living workers while they have no sidecar.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use waybill_net::remoting::server::Peer;
use waybill_protocol::internal::members::{MemberList, UPTIME_MS};
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{canonical, own};

use super::Broker;
use crate::clients::liveness::OVERDUE_MS;
use crate::core::ledger::DeliveryRef;
use crate::core::ledger::outage::{SidecarLink, SignOfWork};

impl Broker {
    /// Records that clients have been without a sidecar, each from its own time.
    ///
    /// With `others_ms`, so have all other holders.
    pub(super) fn record_cut_off(&self, clients: &BTreeMap<Arc<str>, i64>, others_ms: Option<i64>) {
        if !self.is_stopping() {
            self.core().settle.cut_off(clients, others_ms);
        }
    }

    /// Ends the outage of clients that a sidecar's request names. Call it before serving that.
    pub(crate) fn record_contact(&self, request: &Command, ids: &[impl AsRef<str>]) {
        // Sidecars go on polling and asking for a dead session, which only a stream proves alive.
        let is_proof = |id: &&str| !(is_session(id) && self.core().settle.has_departed(id));
        self.record_returns(request, ids.iter().map(AsRef::as_ref).filter(is_proof));
    }

    /// Takes note of the members in a sidecar's report.
    pub(crate) fn record_members(&self, request: &Command, list: &MemberList) {
        let settle = &self.core().settle;
        let members = || list.members.iter().filter(|it| !it.is_remoting);
        settle.remember_clients(&Vec::from_iter(members().map(|it| &it.client)));
        // A list may lag behind a departure.
        let ids = members().map(|it| it.client.as_str());
        self.record_returns(request, ids.filter(|id| !settle.has_departed(id)));
        if let Some(mut liveness) = self.liveness.as_ref().map(Mutex::lock) {
            members().for_each(|it| liveness.set_several_jobs(&it.client, it.has_several_jobs));
        }
    }

    /// Ends the outage of clients that a sidecar's request proves alive.
    pub(crate) fn record_returns<'a>(&self, request: &Command, ids: impl Iterator<Item = &'a str>) {
        let settle = &self.core().settle;
        if !settle.has_cut_off() {
            return;
        }
        let now_ms = self.now();
        let uptime_ms = request.ext.get(UPTIME_MS).and_then(|ms| ms.parse::<u64>().ok());
        // Such a pop may come from a direct client, which no sidecar's absence concerns.
        if uptime_ms.is_none() && canonical(request.code) != own::VOUCH_FOR_CLIENTS {
            return;
        }
        let sidecar_ms = uptime_ms.map(|ms| now_ms.saturating_sub_unsigned(ms).max(0));
        for id in ids {
            if let Some(comeback) = settle.end_absence(id, sidecar_ms)
                && let Some(liveness) = &self.liveness
            {
                liveness.lock().returned(now_ms, id);
                if comeback.is_long() {
                    liveness.lock().end_long_outage(now_ms, id);
                }
            }
        }
    }

    /// Returns the sidecar of a request for a status, if its caller waits for the job's end.
    pub(crate) fn waiting_sidecar(&self, peer: &Peer, request: &Command) -> Option<SidecarLink> {
        let uptime_ms = request.ext.get(UPTIME_MS)?.parse().ok()?;
        let connection = peer.connection;
        // After a freeze, the wait may come before the next report.
        if self.sidecar_connections.lock().contains_key(&connection) {
            self.core().settle.record_sidecar(connection, true);
        }
        Some(SidecarLink { connection, started_ms: self.now().saturating_sub_unsigned(uptime_ms) })
    }

    /// Records that the holders of these deliveries still work on them. No other lease changes.
    pub(crate) fn record_work(
        &self,
        request: &Command,
        deliveries: impl Iterator<Item = (DeliveryRef, SignOfWork)>,
    ) {
        let settle = &self.core().settle;
        if settle.has_cut_off()
            && let Some(names) = request.ext.get("consumerGroup").zip(request.ext.get("topic"))
        {
            for id in settle.resume_deliveries(names, deliveries) {
                self.liveness.iter().for_each(|it| it.lock().returned(self.now(), &id));
            }
        }
    }

    /// See [`crate::Node::wait_for_reconnects`].
    pub fn wait_for_reconnects(&self, slow: &dyn Fn(&str) -> bool) {
        let settle = &self.core().settle;
        for id in settle.holders().iter().filter(|id| slow(id)) {
            if let Some(until_ms) = settle.prolong_for_reconnect(id)
                && let Some(liveness) = &self.liveness
            {
                liveness.lock().wait_for(id, until_ms);
            }
        }
    }

    /// Returns the time at which a watched client came back from a long absence of its sidecar.
    pub(crate) fn long_outage_end_ms(&self, client: &str) -> Option<i64> {
        self.liveness.as_ref()?.lock().long_outage_end_ms(client)
    }

    /// Prolongs the leases that no sidecar renews now. Call it once a second.
    pub(super) fn watch_sidecar_outages(&self) {
        let (core, now_ms) = (self.core(), self.now());
        core.settle.review_cut_off();
        let Some(liveness) = &self.liveness else { return };
        let lost_ms = core.state.members.lock().reported.remoting_lost_ms(now_ms - OVERDUE_MS);
        let remoting_ms =
            lost_ms.map(|ms| ms.saturating_add_unsigned(self.config.client_gone_after));
        let has_unattended = liveness.lock().has_unattended(now_ms);
        if has_unattended || remoting_ms > Some(now_ms) {
            core.settle.prolong_unattended(|id| {
                id.map_or(remoting_ms, |id| liveness.lock().unattended_until_ms(now_ms, id))
            });
        }
    }
}

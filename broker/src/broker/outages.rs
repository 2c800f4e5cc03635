//! Keeps the jobs of living workers through the absence of their sidecar.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::info;
use waybill_protocol::internal::members::UPTIME_MS;
use waybill_protocol::remoting::Command;
use waybill_store::Admit;

use super::Broker;
use crate::clients::outages::{Contact, CutOffClients, Recovery};
use crate::core::Core;
use crate::core::ledger::DeliveryRef;

/// Returns the clients from before the start, which the broker's own outage has cut off.
pub(super) fn restore(core: &Core, gone_after_ms: u64) -> CutOffClients {
    let mut clients = CutOffClients::default();
    let (served_ms, now_ms) = (core.state.served_ms(), core.state.now());
    for (id, leases) in core.settle.restored_clients() {
        // A client whose leases were released had lost its sidecar before the broker stopped.
        let released = leases.iter().map(|lease| lease.deadline_ms).filter(|ms| *ms <= now_ms);
        let lost = released.map(|ms| ms.saturating_sub_unsigned(gone_after_ms));
        let since_ms = lost.fold(served_ms, i64::min);
        if !clients.add(id, leases, since_ms, Some(now_ms)) {
            tracing::warn!("too many holders; some cannot get their jobs back after an outage");
            break;
        }
    }
    clients
}

impl Broker {
    /// Records that clients have been without a sidecar, each from its own time.
    ///
    /// With `others_ms`, so have all other holders.
    pub(super) fn record_cut_off(&self, clients: &BTreeMap<Arc<str>, i64>, others_ms: Option<i64>) {
        if (clients.is_empty() && others_ms.is_none()) || self.is_stopping() {
            return;
        }
        let since_ms = |id: &str| clients.get(id).copied().or(others_ms);
        let mut cut_off = self.cut_off.lock();
        let mut stranded = self.core().settle.stranded_leases(since_ms);
        for id in clients.keys() {
            stranded.entry(Arc::clone(id)).or_default();
        }
        for (id, leases) in stranded {
            if since_ms(&id).is_some_and(|since_ms| !cut_off.add(id, leases, since_ms, None)) {
                self.metrics.client_not_watched();
            }
        }
    }

    /// Records a request that shows clients to be alive. Call it before serving the request.
    pub(crate) fn record_contact(
        &self,
        request: &Command,
        ids: &[impl AsRef<str>],
        contact: Contact,
    ) {
        // The lock keeps a second client's pop from overtaking the reservations.
        let mut cut_off = self.cut_off.lock();
        if cut_off.is_empty() || self.core().state.store().admit(Admit::State).is_err() {
            return;
        }
        let (now_ms, mut recovery) = (self.now(), Recovery::default());
        let uptime_ms = request.ext.get(UPTIME_MS).and_then(|ms| ms.parse::<u64>().ok());
        // Such a pop may come from a direct client, which no sidecar's absence concerns.
        if contact == Contact::Receive && uptime_ms.is_none() {
            return;
        }
        let started_ms = uptime_ms.map(|ms| now_ms.saturating_sub_unsigned(ms));
        for id in ids {
            cut_off.record_contact(now_ms, (id.as_ref(), contact), started_ms, &mut recovery);
        }
        self.recover(recovery);
    }

    /// Like [`Self::record_contact`], for a request about these deliveries of its group and topic.
    pub(crate) fn record_work(
        &self,
        request: &Command,
        deliveries: impl Iterator<Item = DeliveryRef>,
    ) {
        if !self.cut_off.lock().is_empty()
            && let Some(names) = request.ext.get("consumerGroup").zip(request.ext.get("topic"))
        {
            let holders = self.core().settle.holders_of(names, deliveries);
            self.record_contact(request, &holders, Contact::Work);
        }
    }

    /// See [`crate::Node::wait_for_reconnects`].
    pub fn wait_for_reconnects(&self, slow: &dyn Fn(&str) -> bool) {
        self.recover(self.cut_off.lock().await_reconnects(self.now(), slow));
    }

    /// Returns the time at which a watched client came back from a long absence of its sidecar.
    pub(crate) fn long_outage_end_ms(&self, client: &str) -> Option<i64> {
        self.liveness.as_ref()?.lock().long_outage_end_ms(client)
    }

    /// Prolongs the leases that no sidecar renews now. Call it once a second.
    pub(super) fn watch_sidecar_outages(&self) {
        let (core, now_ms) = (self.core(), self.now());
        self.cut_off.lock().prune(now_ms, |lease| core.settle.is_restorable(lease));
        let Some(liveness) = &self.liveness else { return };
        let has_unattended = liveness.lock().has_unattended(now_ms);
        if has_unattended {
            core.settle.prolong_unattended(|id| liveness.lock().unattended_until_ms(now_ms, id));
        }
    }

    fn recover(&self, Recovery { reprieves, returned, long_absent, awaited }: Recovery) {
        if let Some(liveness) = &self.liveness {
            let (now_ms, mut liveness) = (self.now(), liveness.lock());
            returned.iter().for_each(|id| liveness.returned(now_ms, id));
            long_absent.iter().for_each(|id| liveness.end_long_outage(now_ms, id));
            awaited.iter().for_each(|(id, until_ms)| liveness.wait_for(id, *until_ms));
        }
        if !awaited.is_empty() {
            info!(clients = awaited.len(), "an outage has ended; waiting for clients to reconnect");
        }
        self.core().settle.reprieve(reprieves);
    }
}

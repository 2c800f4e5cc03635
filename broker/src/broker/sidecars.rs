//! Acts on the reports of sidecars, and on their absence: liveness, adoption and release.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use tracing::info;
use waybill_net::remoting::server::Peer;
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::remoting::{Handover, VouchBody};

use super::Broker;
use crate::clients::liveness::{ExpiredClients, Liveness, Location};
use crate::clients::verdict::Presence;
use crate::config::BrokerConfig;
use crate::core::{ClientDirectory, Core};
use crate::error::BrokerError;
use crate::limits;

impl Broker {
    /// Records the end of a connection. `cut` means closed or broken by the peer, not just silent.
    pub(crate) fn connection_closed(&self, peer: &Peer, cut: bool) {
        self.clients.lock().connection_closed(self.now(), peer.connection);
        if self.sidecar_connections.lock().remove(&peer.connection).is_some() {
            let (core, now_ms) = (self.core(), self.now());
            core.settle.record_sidecar(peer.connection, false);
            let members =
                core.state.members.lock().reported.connection_ended(now_ms, peer.connection);
            // A worker over HTTP that calls seldom is in no list.
            let was_last = self.sidecar_connections.lock().is_empty();
            self.record_cut_off(&members, was_last.then_some(now_ms));
        }
        if let Some(liveness) = &self.liveness {
            liveness.lock().connection_ended(self.now(), peer.connection, cut);
        }
    }

    /// Records that a client polled through a sidecar.
    pub(crate) fn client_seen(&self, client: &str) {
        if let Some(liveness) = &self.liveness
            && !liveness.lock().seen(self.now(), client)
        {
            self.metrics.client_not_watched();
        }
    }

    /// Applies a sidecar's report on its clients.
    ///
    /// Returns the clients that this sidecar has lost but another one vouches for. `silent` means
    /// that the sidecar has only noticed silence from them, not a closed connection. Those in
    /// `reached_ms` can get their jobs back.
    ///
    /// # Errors
    /// Client watching is disabled, or the sidecar has replaced this connection.
    pub(crate) fn vouch(
        &self,
        peer: &Peer,
        body: &VouchBody,
        silent: bool,
        mut reached_ms: BTreeMap<String, u32>,
    ) -> Result<Vec<String>, BrokerError> {
        let Some(liveness) = &self.liveness else {
            return Err(BrokerError::NotSupported(
                "clientGoneAfter is 0: the broker does not watch clients".into(),
            ));
        };
        let now = self.now();
        let sidecar: Arc<str> = body.sidecar_id.as_str().into();
        let mut liveness = liveness.lock();
        let abandoned =
            liveness.sidecar_seen(now, &sidecar, peer.connection).map_err(|_stale| {
                BrokerError::Busy(
                    "the sidecar reports over a newer connection; use that one".into(),
                )
            })?;
        self.sidecar_connections.lock().insert(peer.connection, peer.closed.clone());
        self.core().settle.record_sidecar(peer.connection, true);
        if let Some(abandoned) = abandoned
            && let Some(closed) = self.sidecar_connections.lock().remove(&abandoned)
        {
            // Its polls would lease messages that no client receives.
            closed.cancel();
            self.core().settle.record_sidecar(abandoned, false);
        }
        for client in &body.alive {
            if !client.is_empty() && !liveness.vouch(now, &sidecar, client) {
                self.metrics.client_not_watched();
            }
        }
        let mut left: Vec<_> = body.left.iter().map(String::as_str).collect();
        left.retain(|client| !liveness.departed(now, &sidecar, client, Presence::Left));
        let presence = if silent { Presence::Silent } else { Presence::Lost };
        let mut elsewhere = body.gone.clone();
        elsewhere.retain(|client| liveness.departed(now, &sidecar, client, presence));
        drop(liveness);
        for id in &elsewhere {
            reached_ms.remove(id);
        }
        let others = body.gone.iter().chain(&body.left).filter(|id| !reached_ms.contains_key(*id));
        others.for_each(|id| self.core().settle.forget_cut_off(id));
        self.core().settle.record_departures(reached_ms);
        self.core().state.members.lock().inferred.forget(&left);
        Ok(elsewhere)
    }

    /// Returns the leases that a sidecar should adopt for the clients that it has just vouched for.
    pub(crate) fn leases_to_adopt(&self, body: &VouchBody) -> Handover {
        let Some(liveness) = &self.liveness else { return Handover::default() };
        let now = self.now();
        let moved = |client: &String| liveness.lock().moved(now, &body.sidecar_id, client);
        // The sidecars of a session ask for its leases themselves.
        let mut clients: Vec<_> =
            body.alive.iter().filter(|id| !is_session(id)).filter_map(moved).collect();
        let handover = self.core().settle.leases_to_adopt(&mut clients);
        liveness.lock().settle(&clients);
        handover
    }

    /// Lets sidecars adopt again the leases that they gave up renewing during an outage.
    pub(crate) fn offer_leases_again(&self) {
        if let Some(liveness) = &self.liveness {
            liveness.lock().offer_again();
        }
    }

    /// Releases the leases of clients that no sidecar vouches for any more. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The next call retries the same clients.
    pub async fn release_lost_clients(&self) -> Result<u64, BrokerError> {
        self.core().state.expire_drains();
        self.core().settle.expire_sessions();
        self.release_expired(self.expired_clients()).await
    }

    /// Returns the clients that no sidecar vouches for any more. Call it once a second.
    pub fn expired_clients(&self) -> ExpiredClients {
        self.watch_sidecar_outages();
        let Some(liveness) = &self.liveness else { return ExpiredClients::default() };
        let mut cut_off = liveness.lock().cut_off();
        cut_off.retain(|client| !liveness.lock().has_left(client));
        // A client that no sidecar had listed is missed only here.
        let missed = cut_off.iter().filter(|id| !self.core().settle.is_cut_off(id));
        self.record_cut_off(&last_vouches(liveness, missed), None);
        self.core()
            .settle
            .record_likely_deaths(&cut_off, |id| liveness.lock().has_several_jobs(id));
        self.core().state.members.lock().inferred.forget(&cut_off);
        let (least_ms, most_ms) = limits::MEMBER_LIST_MS.into_inner();
        let silence_ms = self.config.client_gone_after.clamp(least_ms, most_ms).cast_signed();
        let unlisted = self.core().state.members.lock().reported.expire(self.now() - silence_ms);
        self.record_cut_off(&unlisted, None);
        liveness.lock().judge(self.now())
    }

    /// Releases the leases of the clients in `gone` that have not returned. Returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The clients then count as expired again.
    pub async fn release_expired(&self, mut gone: ExpiredClients) -> Result<u64, BrokerError> {
        let Some(liveness) = &self.liveness else { return Ok(0) };
        if gone == ExpiredClients::default() {
            return Ok(0);
        }
        self.record_cut_off(&last_vouches(liveness, gone.lost.iter().chain(&gone.silent)), None);
        self.core().settle.save_stranded(i64::MAX);
        let release = self.core().settle.release_clients(
            &gone,
            |id, expiry| liveness.lock().is_expired(id, expiry),
            |id| liveness.lock().has_left(id),
            |id| liveness.lock().has_several_jobs(id),
        );
        liveness.lock().forget(&mut gone);
        self.core().state.members.lock().inferred.forget(&gone.lost);
        let clients = gone.lost.len() + gone.silent.len();
        let durable = async {
            let (leases, commits) = release?;
            join_all(commits).await.into_iter().collect::<Result<Vec<_>, _>>()?;
            Ok::<_, BrokerError>(leases)
        };
        match durable.await {
            Ok(leases) => {
                self.metrics.clients_gone(clients as u64, leases);
                if leases > 0 {
                    info!(
                        lost = gone.lost.len(),
                        silent = gone.silent.len(),
                        leases,
                        "released leases of clients that no sidecar vouches for"
                    );
                }
                Ok(leases)
            }
            Err(error) => {
                liveness.lock().not_released(self.now(), &gone);
                Err(error)
            }
        }
    }

    /// Returns the time of the last vouch for each of these clients that is watched.
    pub(crate) fn vouched_for<'a>(
        &self,
        clients: impl Iterator<Item = &'a str>,
    ) -> BTreeMap<String, i64> {
        let Some(liveness) = &self.liveness else { return BTreeMap::new() };
        let clients: BTreeSet<&str> = clients.collect();
        let liveness = liveness.lock();
        let last = clients
            .into_iter()
            .filter_map(|client| Some((client.to_owned(), liveness.last_ms(client)?)));
        last.collect()
    }

    /// Records the addresses that the sidecar at `peer` reports for its clients.
    pub(crate) fn locate_clients(&self, peer: &Peer, addresses: &BTreeMap<String, SocketAddr>) {
        let Some(mut liveness) = self.liveness.as_ref().map(Mutex::lock) else { return };
        let sidecar = (peer.connection != 0).then_some(peer.address.ip());
        for (client, address) in addresses {
            liveness.locate(client, (*address, sidecar));
        }
    }

    /// Records the limit on work of the sidecar that vouches for these clients.
    pub(crate) fn record_work_limit(&self, clients: &[String], limit_ms: i64) {
        let Some(mut liveness) = self.liveness.as_ref().map(Mutex::lock) else { return };
        clients.iter().for_each(|client| liveness.set_work_limit(client, limit_ms));
    }

    /// Returns the limit on work of the sidecar that last vouched for a client.
    pub(crate) fn work_limit_ms(&self, client: &str) -> Option<i64> {
        self.liveness.as_ref()?.lock().work_limit_ms(client)
    }

    /// Returns the latest location that a sidecar reported for a client.
    pub(crate) fn client_location(&self, client: &str) -> Option<Location> {
        self.liveness.as_ref()?.lock().location(client)
    }

    /// Returns the number of watched clients.
    pub(crate) fn clients_watched(&self) -> usize {
        self.liveness.as_ref().map_or(0, |liveness| liveness.lock().len())
    }
}

impl ClientDirectory for Broker {
    fn is_alive(&self, client: &str) -> bool {
        self.liveness.as_ref().is_some_and(|liveness| liveness.lock().is_connected(client))
    }

    fn registered(&self, group: &str) -> Vec<String> {
        self.clients().consumers(group)
    }
}

/// Returns those of the clients that no sidecar has seen depart, each with its last news.
fn last_vouches<'a>(
    liveness: &Mutex<Liveness>,
    ids: impl Iterator<Item = &'a Arc<str>>,
) -> BTreeMap<Arc<str>, i64> {
    ids.filter_map(|id| Some((Arc::clone(id), liveness.lock().last_vouch_ms(id)?))).collect()
}

/// Starts watching clients. Holders of restored leases get the full time to be vouched for.
pub(super) fn watch(config: &BrokerConfig, now_ms: i64, core: &Core) -> Option<Mutex<Liveness>> {
    let gone_after = i64::try_from(config.client_gone_after).unwrap_or(i64::MAX);
    if gone_after == 0 {
        return None;
    }
    let mut liveness = Liveness::new(now_ms, gone_after);
    // No sidecar vouches for a transfer, and its death would be blamed on its messages.
    for holder in
        core.settle.holders().into_iter().filter(|it| **it != *crate::core::TRANSFER_HOLDER)
    {
        liveness.holds(now_ms, &holder);
    }
    Some(Mutex::new(liveness))
}

//! Client liveness, as reported by sidecars. Pure: time is an argument.
//!
//! Each sidecar periodically vouches for all its clients in one request. If no sidecar vouches for
//! a client within `clientGoneAfter`, the broker releases that client's leases. Clients that do not
//! use a sidecar are not watched and keep plain leases.
//!
//! A *silent* client may just be busy or suspended, so it keeps leases whose duration it chose
//! itself. A client is *lost* only if the far side closed or broke a connection that leads to it.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::verdict::{Evidence, Presence, Testimony};
use crate::core::ledger::outage::RESUME_MS;
use crate::limits;

/// The normal interval between sweeps.
const SWEEP_MS: i64 = 1_000;
/// A longer gap between sweeps means that the broker was paused, which is not the clients' fault.
const ASLEEP_MS: i64 = SWEEP_MS + SWEEP_MS / 2;
/// A sidecar reports at least every ten seconds, so after this silence it is away.
pub(crate) const OVERDUE_MS: i64 = 11_000;
/// It renews ten seconds ahead, so from this silence on a lease may end before that is certain.
const DOUBTFUL_MS: i64 = 7_000;

/// A client's address, and that of its sidecar unless it is part of this process.
pub(crate) type Location = (SocketAddr, Option<IpAddr>);

#[derive(Debug)]
struct Client {
    evidence: Evidence,
    location: Option<Location>,
    /// The limit on work of its sidecar.
    work_limit_ms: Option<i64>,
    /// Over all brokers, as a sidecar has last listed it.
    has_several_jobs: bool,
    /// The time at which watching began.
    since_ms: i64,
    /// Leases up to this pop time may have come through a sidecar that no longer renews them.
    shared_until_ms: Option<i64>,
    /// Until this time the client may still be reconnecting, unless a sidecar has reported on it.
    awaited_until_ms: i64,
    long_outage_end_ms: Option<i64>,
}

impl Client {
    /// Returns the time to which its leases must last, if its sidecar may be away.
    fn unattended_until_ms(&self, now_ms: i64, gone_after_ms: i64) -> Option<i64> {
        let evidence = &self.evidence;
        if !(evidence.is_vouched() || (evidence.moved && evidence.testimonies.is_empty())) {
            return None;
        }
        let (verdict, silent_ms) = (evidence.verdict(gone_after_ms), now_ms - evidence.last_ms);
        if verdict.cut_off || silent_ms > OVERDUE_MS {
            return Some(verdict.expires_ms.max(self.awaited_until_ms).saturating_add(RESUME_MS));
        }
        (silent_ms > DOUBTFUL_MS).then_some(evidence.last_ms + OVERDUE_MS + 2 * SWEEP_MS)
    }
}

/// A report came over a connection that its sidecar has since replaced.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReplacedConnection;

/// A client whose sidecar may not know all its leases.
#[derive(Debug)]
pub(crate) struct MovedClient {
    pub(crate) id: Arc<str>,
    /// The latest pop time of a lease from another sidecar.
    pub(crate) shared_until_ms: i64,
    /// Whether the client has just arrived at this sidecar.
    pub(crate) is_new: bool,
    /// The latest time at which the client can have finished a message.
    pub(crate) busy_since_ms: i64,
    /// Whether a lease up to `shared_until_ms` was found.
    pub(crate) has_leases: bool,
}

/// The way in which a client has expired: see [`ExpiredClients`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Lost,
    Silent,
}

/// Clients whose last vouch is too old, in no particular order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredClients {
    /// Clients whose connection has also ended.
    pub(crate) lost: Vec<Arc<str>>,
    /// Clients that may just be busy.
    pub(crate) silent: Vec<Arc<str>>,
}

/// The clients that are watched.
#[derive(Debug)]
pub(crate) struct Liveness {
    /// Silence after which a client expires.
    gone_after_ms: i64,
    clients: HashMap<Arc<str>, Client>,
    /// The connection over which each sidecar reported last, and the time.
    sidecars: HashMap<Arc<str>, (u64, i64)>,
    swept_ms: i64,
}

impl Liveness {
    /// Starts watching at `now_ms`. `gone_after_ms` must be at least 1.
    pub(crate) fn new(now_ms: i64, gone_after_ms: i64) -> Self {
        Self { gone_after_ms, clients: HashMap::new(), sidecars: HashMap::new(), swept_ms: now_ms }
    }

    /// Watches a client that polled through a sidecar. Returns `false` if the table is full.
    pub(crate) fn seen(&mut self, now_ms: i64, client: &str) -> bool {
        self.watch(now_ms, client, false)
    }

    /// Watches the holder of restored leases. Returns `false` if the table is full.
    pub(crate) fn holds(&mut self, now_ms: i64, client: &str) -> bool {
        self.watch(now_ms, client, true)
    }

    /// Lets a watched client's next vouch take until `until_ms`.
    pub(crate) fn wait_for(&mut self, client: &str, until_ms: i64) {
        if let Some(known) = self.clients.get_mut(client) {
            known.awaited_until_ms = known.awaited_until_ms.max(until_ms);
        }
    }

    /// Watches a holder that is back from an outage, and offers its leases to its sidecar.
    pub(crate) fn returned(&mut self, now_ms: i64, client: &str) {
        self.holds(now_ms, client);
        if let Some(known) = self.clients.get_mut(client) {
            known.awaited_until_ms = i64::MIN;
            known.evidence.moved = true;
            known.evidence.testimonies.iter_mut().for_each(|it| it.is_new = true);
        }
    }

    /// Records that a watched client has been without a sidecar for long.
    pub(crate) fn end_long_outage(&mut self, now_ms: i64, client: &str) {
        if let Some(known) = self.clients.get_mut(client) {
            known.long_outage_end_ms = Some(now_ms);
        }
    }

    /// Returns the time of the last [`Self::end_long_outage`].
    pub(crate) fn long_outage_end_ms(&self, client: &str) -> Option<i64> {
        self.clients.get(client)?.long_outage_end_ms
    }

    /// Returns whether the sidecar of any client may be away.
    pub(crate) fn has_unattended(&self, now_ms: i64) -> bool {
        self.clients.values().any(|it| it.unattended_until_ms(now_ms, self.gone_after_ms).is_some())
    }

    /// Returns the time to which a client's leases must last, if its sidecar may be away.
    pub(crate) fn unattended_until_ms(&self, now_ms: i64, client: &str) -> Option<i64> {
        self.clients.get(client)?.unattended_until_ms(now_ms, self.gone_after_ms)
    }

    /// Returns the time of the last news of a client whose sidecar vouched for it to the end.
    pub(crate) fn last_vouch_ms(&self, client: &str) -> Option<i64> {
        let evidence = &self.clients.get(client)?.evidence;
        evidence.is_vouched().then_some(evidence.last_ms)
    }

    /// Puts clients back after a failed release, so that the next sweep returns them again.
    pub(crate) fn not_released(&mut self, now_ms: i64, gone: &ExpiredClients) {
        let nobody: Arc<str> = "".into();
        for (clients, presence) in [(&gone.lost, Presence::Lost), (&gone.silent, Presence::Silent)]
        {
            for client in clients {
                if !self.clients.contains_key(client) {
                    self.watch(now_ms.saturating_sub(self.gone_after_ms), client, true);
                    self.departed(now_ms, &nobody, client, presence);
                }
            }
        }
    }

    fn watch(&mut self, now_ms: i64, client: &str, moved: bool) -> bool {
        if let Some(known) = self.clients.get_mut(client) {
            known.evidence.seen(now_ms);
            return true;
        }
        if self.clients.len() >= limits::WATCHED_CLIENTS_MAX {
            return false;
        }
        let evidence = Evidence::new(now_ms, moved);
        let new = Client {
            evidence,
            location: None,
            work_limit_ms: None,
            has_several_jobs: false,
            since_ms: now_ms,
            shared_until_ms: None,
            awaited_until_ms: i64::MIN,
            long_outage_end_ms: None,
        };
        self.clients.insert(client.into(), new);
        true
    }

    /// Records the connection of a sidecar's report. Returns an older one that it has abandoned.
    ///
    /// # Errors
    /// The sidecar is reporting over a newer connection, so this report is stale. Once those
    /// reports cease, it has gone back to an older connection, as after a change of routes.
    pub(crate) fn sidecar_seen(
        &mut self,
        now_ms: i64,
        sidecar: &Arc<str>,
        connection: u64,
    ) -> Result<Option<u64>, ReplacedConnection> {
        let last = self.sidecars.get(sidecar).copied();
        let recent_ms = now_ms.saturating_sub(self.gone_after_ms / 2);
        if last.is_some_and(|(newer, heard_ms)| newer > connection && heard_ms > recent_ms) {
            return Err(ReplacedConnection);
        }
        self.sidecars.insert(Arc::clone(sidecar), (connection, now_ms));
        Ok(last.map(|(old, _)| old).filter(|old| *old < connection))
    }

    /// Records the end of a connection. `cut` means that the peer closed or broke it.
    pub(crate) fn connection_ended(&mut self, now_ms: i64, connection: u64, cut: bool) {
        let ended = self.sidecars.extract_if(|_, (last, _)| *last == connection);
        for (sidecar, _) in ended.filter(|_| cut) {
            let vouched = |it: &Testimony| it.sidecar == sidecar && it.presence == Presence::Alive;
            for Client { evidence, .. } in self.clients.values_mut() {
                if evidence.testimonies.iter().any(vouched) {
                    evidence.record(now_ms, &sidecar, Presence::Severed);
                }
            }
        }
    }

    /// Records a sidecar's vouch for a client. Returns `false` if the table is full.
    pub(crate) fn vouch(&mut self, now_ms: i64, sidecar: &Arc<str>, client: &str) -> bool {
        self.seen(now_ms, client);
        let known = self.clients.get_mut(client);
        known.map(|known| known.evidence.record(now_ms, sidecar, Presence::Alive)).is_some()
    }

    /// Records that a sidecar no longer has a client. Returns whether another vouches for it.
    ///
    /// A client that shut down at its only sidecar is no longer watched. Its untracked leases run
    /// on, as it may have passed on their handles.
    pub(crate) fn departed(
        &mut self,
        now_ms: i64,
        sidecar: &Arc<str>,
        client: &str,
        presence: Presence,
    ) -> bool {
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        if presence == Presence::Lost && !self.clients.contains_key(client) {
            // The client may have expired as silent and kept some leases.
            self.watch(oldest_ms, client, true);
        }
        let Some(known) = self.clients.get_mut(client) else { return false };
        known.evidence.record(now_ms, sidecar, presence);
        known.awaited_until_ms = i64::MIN;
        let elsewhere = known.evidence.vouchers(oldest_ms) > 0;
        if elsewhere {
            known.shared_until_ms = Some(now_ms);
        } else if presence == Presence::Left && !known.evidence.moved {
            self.clients.remove(client);
        }
        elsewhere
    }

    /// Returns a client that `sidecar` has just vouched for, if it may have leases to adopt.
    pub(crate) fn moved(
        &mut self,
        now_ms: i64,
        sidecar: &str,
        client: &str,
    ) -> Option<MovedClient> {
        let known = self.clients.get_mut(client).filter(|known| known.evidence.moved)?;
        let own = known.evidence.testimonies.iter_mut().find(|it| *it.sidecar == *sidecar)?;
        let is_new = std::mem::take(&mut own.is_new);
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        if is_new || known.evidence.vouchers(oldest_ms) > 1 {
            known.shared_until_ms = Some(now_ms);
        }
        Some(MovedClient {
            shared_until_ms: known.shared_until_ms?,
            id: client.into(),
            is_new,
            busy_since_ms: known.since_ms,
            has_leases: false,
        })
    }

    /// Treats every client as if it had just arrived at its sidecars.
    pub(crate) fn offer_again(&mut self) {
        for client in self.clients.values_mut() {
            client.evidence.moved = true;
            client.evidence.testimonies.iter_mut().for_each(|it| it.is_new = true);
        }
    }

    /// Spares further scans for the clients that have no leases from other sidecars left.
    pub(crate) fn settle(&mut self, clients: &[MovedClient]) {
        for client in clients.iter().filter(|client| !client.has_leases) {
            if let Some(known) = self.clients.get_mut(&client.id) {
                known.shared_until_ms.take_if(|until_ms| *until_ms == client.shared_until_ms);
            }
        }
    }

    /// Returns the expired clients. They stay watched until [`Liveness::forget`], and may return.
    pub(crate) fn judge(&mut self, now_ms: i64) -> ExpiredClients {
        let pause = now_ms.saturating_sub(self.swept_ms);
        self.swept_ms = now_ms;
        if pause > ASLEEP_MS {
            // Vouches sent during the pause may still be unread.
            for client in self.clients.values_mut() {
                client.evidence.discount_pause(now_ms, pause - SWEEP_MS);
            }
        }
        let mut gone = ExpiredClients::default();
        for (name, client) in &self.clients {
            match self.expiry(client) {
                Some(Expiry::Lost) => gone.lost.push(Arc::clone(name)),
                Some(Expiry::Silent) => gone.silent.push(Arc::clone(name)),
                None => {}
            }
        }
        gone
    }

    /// Returns whether the last [`Liveness::judge`] would still find a client expired in this way.
    pub(crate) fn is_expired(&self, client: &str, expiry: Expiry) -> bool {
        self.clients.get(client).and_then(|known| self.expiry(known)) == Some(expiry)
    }

    /// Returns whether a client has shut down cleanly, which is no fault of its messages.
    pub(crate) fn has_left(&self, client: &str) -> bool {
        self.clients.get(client).is_some_and(|known| known.evidence.has_left())
    }

    /// Stops watching the clients that are still expired, and removes the others from `gone`.
    pub(crate) fn forget(&mut self, gone: &mut ExpiredClients) {
        for (names, expiry) in [(&mut gone.lost, Expiry::Lost), (&mut gone.silent, Expiry::Silent)]
        {
            names.retain(|it| self.is_expired(it, expiry) && self.clients.remove(it).is_some());
        }
    }

    fn expiry(&self, client: &Client) -> Option<Expiry> {
        if self.swept_ms < client.awaited_until_ms {
            return None;
        }
        let verdict = client.evidence.verdict(self.gone_after_ms);
        let expiry = if verdict.cut_off { Expiry::Lost } else { Expiry::Silent };
        (verdict.expires_ms <= self.swept_ms).then_some(expiry)
    }

    /// Returns the clients whose connection has ended, but which may still come back.
    pub(crate) fn cut_off(&self) -> Vec<Arc<str>> {
        let cut_off =
            self.clients.iter().filter(|(_, it)| it.evidence.verdict(self.gone_after_ms).cut_off);
        cut_off.map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Returns whether a client is watched, and no connection that leads to it has ended.
    pub(crate) fn is_connected(&self, client: &str) -> bool {
        self.clients.get(client).is_some_and(|it| !it.evidence.verdict(self.gone_after_ms).cut_off)
    }

    /// Returns the time of a watched client's last vouch or poll.
    pub(crate) fn last_ms(&self, client: &str) -> Option<i64> {
        self.clients.get(client).map(|known| known.evidence.last_ms)
    }

    /// Records where a watched client is connected.
    pub(crate) fn locate(&mut self, client: &str, location: Location) {
        if let Some(known) = self.clients.get_mut(client) {
            known.location = Some(location);
        }
    }

    /// Returns the latest location of a watched client.
    pub(crate) fn location(&self, client: &str) -> Option<Location> {
        self.clients.get(client)?.location
    }

    /// Records the limit on work of a watched client's sidecar.
    pub(crate) fn set_work_limit(&mut self, client: &str, limit_ms: i64) {
        if let Some(known) = self.clients.get_mut(client) {
            known.work_limit_ms = Some(limit_ms);
        }
    }

    /// Returns the limit on work of a watched client's sidecar.
    pub(crate) fn work_limit_ms(&self, client: &str) -> Option<i64> {
        self.clients.get(client)?.work_limit_ms
    }

    /// Records whether a watched client has several jobs, which may be on other brokers.
    pub(crate) fn set_several_jobs(&mut self, client: &str, has_several_jobs: bool) {
        if let Some(known) = self.clients.get_mut(client) {
            known.has_several_jobs = has_several_jobs;
        }
    }

    pub(crate) fn has_several_jobs(&self, client: &str) -> bool {
        self.clients.get(client).is_some_and(|known| known.has_several_jobs)
    }

    /// Returns the number of watched clients.
    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }
}

#[cfg(test)]
mod tests;

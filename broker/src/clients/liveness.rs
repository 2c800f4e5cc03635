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

use crate::limits;

/// The normal interval between sweeps.
const SWEEP_MS: i64 = 1_000;
/// A longer gap between sweeps means that the broker was paused, which is not the clients' fault.
const ASLEEP_MS: i64 = SWEEP_MS + SWEEP_MS / 2;

/// A client's address, and that of its sidecar unless it is part of this process.
pub(crate) type Location = (SocketAddr, Option<IpAddr>);

#[derive(Debug)]
struct Client {
    location: Option<Location>,
    /// Time of the last vouch or poll.
    last_ms: i64,
    vouchers: Vec<Voucher>,
    /// The first sidecar that vouched for the client.
    first: Option<Arc<str>>,
    /// The last sidecar that reported the client lost.
    lost_by: Option<Box<str>>,
    /// Whether the client may have leases from a sidecar that is unknown or has forgotten it.
    moved: bool,
    /// Whether a connection to the client was closed or broken since the last vouch.
    cut_off: bool,
    /// The time at which watching began.
    since_ms: i64,
    /// Leases up to this pop time may have come through a sidecar that no longer renews them.
    shared_until_ms: Option<i64>,
}

impl Client {
    fn new(last_ms: i64, moved: bool) -> Self {
        Self {
            location: None,
            last_ms,
            vouchers: Vec::new(),
            first: None,
            lost_by: None,
            moved,
            cut_off: false,
            since_ms: last_ms,
            shared_until_ms: None,
        }
    }
}

#[derive(Debug)]
struct Voucher {
    sidecar: Arc<str>,
    last_ms: i64,
    /// Whether the sidecar has yet to be offered the client's leases.
    is_new: bool,
}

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

/// Clients whose last vouch is too old, in no particular order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiredClients {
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
    /// The connection over which each sidecar vouched last.
    sidecars: HashMap<Arc<str>, u64>,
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

    /// Puts clients back after a failed release, so that the next sweep returns them again.
    pub(crate) fn not_released(&mut self, now_ms: i64, gone: &ExpiredClients) {
        let since_ms = now_ms.saturating_sub(self.gone_after_ms);
        for (clients, cut_off) in [(&gone.lost, true), (&gone.silent, false)] {
            for name in clients {
                if !self.clients.contains_key(name)
                    && self.watch(since_ms, name, true)
                    && let Some(client) = self.clients.get_mut(name)
                {
                    client.cut_off = cut_off;
                }
            }
        }
    }

    fn watch(&mut self, now_ms: i64, client: &str, moved: bool) -> bool {
        if let Some(known) = self.clients.get_mut(client) {
            known.last_ms = known.last_ms.max(now_ms);
            known.cut_off = false;
            return true;
        }
        if self.clients.len() >= limits::WATCHED_CLIENTS_MAX {
            return false;
        }
        self.clients.insert(client.into(), Client::new(now_ms, moved));
        true
    }

    /// Records the connection that a sidecar uses. Returns an older one that it has abandoned.
    pub(crate) fn sidecar_seen(&mut self, sidecar: &Arc<str>, connection: u64) -> Option<u64> {
        self.sidecars.insert(Arc::clone(sidecar), connection).filter(|old| *old < connection)
    }

    /// Records the end of a connection. `cut` means that the peer closed or broke it.
    ///
    /// That cuts off the sidecar's clients until the next vouch, except those that another sidecar
    /// already vouches for.
    pub(crate) fn connection_ended(&mut self, now_ms: i64, connection: u64, cut: bool) {
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        let ended: Vec<Arc<str>> = self
            .sidecars
            .extract_if(|_, last| *last == connection)
            .map(|(sidecar, _)| sidecar)
            .collect();
        for sidecar in ended.iter().filter(|_| cut) {
            for client in self.clients.values_mut() {
                let (its, others): (Vec<_>, Vec<_>) =
                    client.vouchers.iter().partition(|voucher| voucher.sidecar == *sidecar);
                client.cut_off |=
                    !its.is_empty() && !others.iter().any(|voucher| voucher.last_ms > oldest_ms);
            }
        }
    }

    /// Records a sidecar's vouch for a client. Returns `false` if the table is full.
    pub(crate) fn vouch(&mut self, now_ms: i64, sidecar: &Arc<str>, client: &str) -> bool {
        if !self.seen(now_ms, client) {
            return false;
        }
        let Some(known) = self.clients.get_mut(client) else { return false };
        known.moved |= known.first.get_or_insert_with(|| Arc::clone(sidecar)) != sidecar;
        if let Some(voucher) = known.vouchers.iter_mut().find(|voucher| voucher.sidecar == *sidecar)
        {
            voucher.last_ms = voucher.last_ms.max(now_ms);
            return true;
        }
        if known.vouchers.len() >= limits::VOUCHERS_PER_CLIENT_MAX
            && let Some(oldest) =
                known.vouchers.iter().enumerate().min_by_key(|(_, voucher)| voucher.last_ms)
        {
            known.vouchers.swap_remove(oldest.0);
        }
        known.vouchers.push(Voucher {
            sidecar: Arc::clone(sidecar),
            last_ms: now_ms,
            is_new: true,
        });
        true
    }

    /// Returns a client that `sidecar` has just vouched for, if it may have leases to adopt.
    pub(crate) fn moved(
        &mut self,
        now_ms: i64,
        sidecar: &str,
        client: &str,
    ) -> Option<MovedClient> {
        let known = self.clients.get_mut(client).filter(|known| known.moved)?;
        let own = known.vouchers.iter_mut().find(|voucher| *voucher.sidecar == *sidecar)?;
        let is_new = std::mem::take(&mut own.is_new);
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        if is_new || known.vouchers.iter().filter(|it| it.last_ms > oldest_ms).count() > 1 {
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
            client.moved = true;
            client.vouchers.iter_mut().for_each(|voucher| voucher.is_new = true);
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

    /// Records a client's orderly departure from a sidecar, which releases the leases it tracked.
    ///
    /// The client stays alive if another sidecar vouches for it. If it only ever used this sidecar,
    /// it is no longer watched and its other leases run on, as it may have passed on their handles.
    /// Otherwise it expires at the next sweep, since an earlier sidecar may be dead or still
    /// renewing.
    pub(crate) fn client_left(&mut self, now_ms: i64, sidecar: &str, client: &str) {
        if self.clients.contains_key(client)
            && !self.client_lost(now_ms, sidecar, client, true)
            && self.clients.get(client).is_some_and(|known| !known.moved)
        {
            self.clients.remove(client);
        }
    }

    /// Records that a sidecar lost a client. Returns whether another sidecar vouches for it.
    ///
    /// If none does and the client has used other sidecars, it expires at the next sweep, so that
    /// leases obtained there do not outlast the rest. `cut_off` means that the client's connection
    /// was closed or broken, not just silent.
    pub(crate) fn client_lost(
        &mut self,
        now_ms: i64,
        sidecar: &str,
        client: &str,
        cut_off: bool,
    ) -> bool {
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        if cut_off && !self.clients.contains_key(client) {
            // The client may have expired as silent and kept some leases.
            self.watch(oldest_ms, client, true);
        }
        let Some(known) = self.clients.get_mut(client) else { return false };
        known.moved |= known.first.as_deref().is_some_and(|first| first != sidecar);
        let had_vouched = known.vouchers.extract_if(.., |it| *it.sidecar == *sidecar).count() > 0;
        let had_lost = known.lost_by.replace(sidecar.into()).as_deref() == Some(sidecar);
        let elsewhere = known.vouchers.iter().any(|voucher| voucher.last_ms > oldest_ms);
        if elsewhere {
            known.shared_until_ms = Some(now_ms);
        } else {
            known.cut_off |= cut_off;
            // A mere repeat must not outweigh a poll that came through another sidecar since.
            if known.moved && (had_vouched || !had_lost) {
                known.last_ms = known.last_ms.min(oldest_ms);
            }
        }
        elsewhere
    }

    /// Removes and returns the expired clients.
    pub(crate) fn sweep(&mut self, now_ms: i64) -> ExpiredClients {
        let pause = now_ms.saturating_sub(self.swept_ms);
        self.swept_ms = now_ms;
        if pause > ASLEEP_MS {
            // Vouches sent during the pause may still be unread.
            let pause = pause - SWEEP_MS;
            for client in self.clients.values_mut() {
                client.last_ms = client.last_ms.saturating_add(pause).min(now_ms);
                for voucher in &mut client.vouchers {
                    voucher.last_ms = voucher.last_ms.saturating_add(pause).min(now_ms);
                }
            }
        }
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        let mut gone = ExpiredClients::default();
        for (name, client) in self.clients.extract_if(|_, client| client.last_ms <= oldest_ms) {
            let list = if client.cut_off { &mut gone.lost } else { &mut gone.silent };
            list.push(name);
        }
        gone
    }

    /// Returns the clients whose connection has ended, but which may still come back.
    pub(crate) fn cut_off(&self) -> Vec<Arc<str>> {
        let cut_off = self.clients.iter().filter(|(_, client)| client.cut_off);
        cut_off.map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Returns the time of a watched client's last vouch or poll.
    pub(crate) fn last_ms(&self, client: &str) -> Option<i64> {
        self.clients.get(client).map(|known| known.last_ms)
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

    /// Returns the number of watched clients.
    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GONE: i64 = 30_000;

    fn all(gone: ExpiredClients) -> Vec<Arc<str>> {
        gone.lost.into_iter().chain(gone.silent).collect()
    }

    fn swept(liveness: &mut Liveness, until_ms: i64) -> Vec<Arc<str>> {
        let mut gone = Vec::new();
        while liveness.swept_ms < until_ms {
            let next = until_ms.min(liveness.swept_ms + 1_000);
            gone.extend(all(liveness.sweep(next)));
        }
        gone
    }

    #[test]
    fn a_client_is_lost_when_nobody_vouches_for_it_in_time() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut liveness = Liveness::new(0, GONE);
        assert!(liveness.seen(0, "only-seen"));
        assert!(liveness.vouch(0, &a, "silent") && liveness.vouch(0, &a, "kept"));
        assert!(swept(&mut liveness, 20_000).is_empty());
        assert!(liveness.vouch(20_000, &b, "kept"), "another sidecar is as good");
        let mut gone = swept(&mut liveness, GONE);
        gone.sort();
        assert_eq!(gone, ["only-seen".into(), "silent".into()]);
        assert!(swept(&mut liveness, 49_999).is_empty());
        assert_eq!(swept(&mut liveness, 50_000), ["kept".into()]);
        assert_eq!(liveness.len(), 0);
    }

    #[test]
    fn a_client_that_leaves_a_sidecar_lives_only_while_another_vouches() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut liveness = Liveness::new(0, GONE);
        liveness.vouch(0, &b, "moved");
        liveness.vouch(0, &a, "moved");
        liveness.vouch(0, &a, "died");
        assert!(!liveness.client_lost(1_000, "a", "died", true));
        assert!(liveness.client_lost(1_000, "a", "moved", true));
        assert!(!liveness.client_lost(1_000, "a", "unheard-of", true));
        liveness.seen(29_000, "moved");
        assert!(!liveness.client_lost(GONE, "a", "moved", true), "b vouched too long ago");
    }

    #[test]
    fn a_terminated_client_is_not_watched_unless_another_sidecar_vouches() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut liveness = Liveness::new(0, GONE);
        liveness.vouch(0, &a, "done");
        liveness.vouch(0, &a, "moved");
        liveness.vouch(0, &b, "moved");
        liveness.client_left(1, "a", "done");
        liveness.client_left(1, "a", "moved");
        assert_eq!(swept(&mut liveness, 100_000), ["moved".into()]);
    }

    #[test]
    fn a_repeated_report_of_a_loss_counts_only_if_the_sidecar_vouched_in_between() {
        let a: Arc<str> = "a".into();
        let mut liveness = Liveness::new(0, GONE);
        for client in ["polls elsewhere", "dead"] {
            assert!(liveness.holds(0, client) && liveness.vouch(0, &a, client));
            assert!(!liveness.client_lost(100, "a", client, true));
        }
        liveness.seen(200, "polls elsewhere");
        liveness.vouch(200, &a, "dead");
        for client in ["polls elsewhere", "dead"] {
            assert!(!liveness.client_lost(300, "a", client, true));
        }
        assert_eq!(all(liveness.sweep(1_000)), ["dead".into()]);
    }

    #[test]
    fn a_moved_client_is_lost_at_once_when_its_last_sidecar_reports_it() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        for bye in [true, false] {
            let mut liveness = Liveness::new(0, GONE);
            liveness.vouch(0, &a, "moved");
            liveness.vouch(0, &b, "moved");
            liveness.vouch(0, &b, "new");
            assert!(liveness.holds(0, "old") && liveness.vouch(0, &b, "old"));
            assert!(liveness.client_lost(1, "a", "moved", true), "b vouches for it");
            for client in ["moved", "new", "old"] {
                if bye {
                    liveness.client_left(2, "b", client);
                } else {
                    assert!(!liveness.client_lost(2, "b", client, true));
                }
            }
            let mut gone = all(liveness.sweep(1_000));
            gone.sort();
            assert_eq!(gone, ["moved".into(), "old".into()], "goodbye: {bye}");
            assert_eq!(
                liveness.len(),
                usize::from(!bye),
                "who never moved: its sidecar gave back what it kept"
            );
        }
    }

    #[test]
    fn a_client_that_returns_in_time_is_not_lost() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut liveness = Liveness::new(0, GONE);
        liveness.vouch(0, &a, "moved");
        liveness.vouch(0, &b, "moved");
        liveness.client_lost(1, "a", "moved", true);
        liveness.client_lost(1, "b", "moved", true);
        liveness.vouch(2, &a, "moved");
        assert!(swept(&mut liveness, GONE).is_empty());
        assert_eq!(swept(&mut liveness, GONE + 1_000), ["moved".into()]);
    }

    #[test]
    fn a_broker_that_stood_still_gives_everybody_the_time_it_missed() {
        let a: Arc<str> = "a".into();
        for (gone_after, still) in [(GONE, 90_000), (3_000, 4_000), (3_000, 1_600)] {
            let mut liveness = Liveness::new(0, gone_after);
            liveness.vouch(0, &a, "c");
            assert!(swept(&mut liveness, gone_after - 2_000).is_empty());
            let awake = gone_after - 2_000 + still;
            assert!(
                all(liveness.sweep(awake)).is_empty(),
                "what was said meanwhile is not read yet"
            );
            assert!(swept(&mut liveness, awake + 999).is_empty());
            assert_eq!(swept(&mut liveness, awake + 1_000), ["c".into()], "{gone_after}, {still}");
        }
    }

    #[test]
    fn only_a_disconnected_client_is_lost() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut liveness = Liveness::new(0, GONE);
        for (sidecar, connection) in [(&a, 1), (&a, 2), (&b, 3)] {
            liveness.sidecar_seen(sidecar, connection);
        }
        for client in ["busy", "cut", "moved", "reconnects", "of-b"] {
            liveness.vouch(0, if client == "of-b" { &b } else { &a }, client);
        }
        liveness.client_lost(0, "a", "busy", false);
        liveness.client_lost(0, "a", "cut", true);
        liveness.connection_ended(0, 1, true);
        assert!(!liveness.clients["moved"].cut_off, "the sidecar has another connection since");
        liveness.vouch(0, &b, "moved");
        liveness.connection_ended(0, 2, true);
        assert!(!liveness.clients["moved"].cut_off, "b vouches for it, too");
        liveness.vouch(0, &b, "reconnects");
        liveness.connection_ended(0, 3, false);
        liveness.swept_ms = GONE - 1;
        let mut gone = liveness.sweep(GONE);
        gone.silent.sort();
        assert_eq!(gone.lost, ["cut".into()]);
        assert_eq!(
            gone.silent,
            ["busy", "moved", "of-b", "reconnects"].map(Arc::from),
            "b was silent, and no more"
        );
        assert!(!liveness.client_lost(GONE, "a", "busy", true), "a connection breaks in the end");
        assert_eq!(liveness.sweep(GONE).lost, ["busy".into()]);
        liveness.not_released(GONE, &gone);
        assert_eq!(liveness.sweep(GONE).lost, gone.lost);
    }

    #[test]
    fn the_number_of_vouchers_is_bounded() {
        let mut liveness = Liveness::new(0, GONE);
        for n in 0..100 {
            liveness.vouch(n, &format!("s{n}").into(), "c");
        }
        assert_eq!(liveness.clients["c"].vouchers.len(), limits::VOUCHERS_PER_CLIENT_MAX);
        assert!(liveness.clients["c"].vouchers.iter().any(|voucher| &*voucher.sidecar == "s99"));
    }
}

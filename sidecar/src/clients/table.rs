//! The table of this sidecar's clients, and of what each broker has yet to hear. Pure.
//!
//! A client is *registered* from its first settings until it terminates or is inactive for
//! `channelExpiredTimeout`. In between it may depart: its telemetry stream is closed and a short
//! grace period has passed without calls. It then keeps its settings in case it returns.
//!
//! A consumer also calls without settings if it comes from a sidecar that restarted or died. It has
//! not reopened its telemetry stream yet, or takes minutes to notice the loss.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use waybill_protocol::internal::sessions::is_session;

use super::profile::Profile;
use super::report::{LivenessReport, Presence};
use crate::limits;
use crate::link::{Link, LinkState};

/// The table has no space for another client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistryFull;

/// A client that has left without a termination notice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DepartedClient {
    pub(super) client_id: String,
    /// Its settings were removed.
    pub(super) forgotten: bool,
    /// It is a consumer, so it may have leases.
    pub(super) consumes: bool,
    /// It did not close or lose its connection, so it may just be busy or suspended.
    pub(super) silent: bool,
}

/// The meaning of a call without settings.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UnconfiguredCall {
    /// The client is new.
    First,
    /// The client has been calling since this time.
    Since(i64),
    /// The call was already in flight when the client terminated.
    Late,
}

/// The conclusion from the brokers' answers to a departure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DepartureOutcome {
    /// Another sidecar vouches for the client.
    Moved,
    /// The client's leases are being released.
    Dead,
}

#[derive(Debug)]
struct Client<S> {
    /// `None` unless the client is registered.
    profile: Option<Profile>,
    /// A consumer's group, from its settings or its first call.
    group: Option<Arc<str>>,
    presence: Presence,
    /// The time at which `presence` last changed.
    changed_ms: i64,
    fate: Option<DepartureOutcome>,
    /// Its loss is certain, so nothing waits for its return.
    is_dead: bool,
    active_ms: i64,
    /// The start of its last call. Unlike other activity, a call shows that the client is reachable.
    called_ms: i64,
    /// The number and sender of the open telemetry stream.
    stream: Option<(u64, S)>,
    /// The time at which the stream closed.
    closed_ms: i64,
    /// The client keeps calling without a stream.
    streamless: bool,
    /// The number of waiting calls or of a session's streams, any of which keeps the client alive.
    calls: usize,
    /// The connection of the last call.
    link: Option<Arc<Link>>,
    /// The latest time at which, according to any broker, the client can have finished a message.
    busy_since_ms: i64,
}

impl<S> Client<S> {
    fn new(now_ms: i64, presence: Presence) -> Self {
        Self {
            profile: None,
            group: None,
            presence,
            changed_ms: now_ms,
            fate: None,
            is_dead: false,
            active_ms: now_ms,
            called_ms: now_ms,
            stream: None,
            closed_ms: now_ms,
            streamless: true,
            calls: 0,
            link: None,
            busy_since_ms: i64::MIN,
        }
    }

    fn is_present(&self) -> bool {
        self.presence == Presence::Alive
    }

    /// Only the stream of a session proves its life, since its calls may reach any sidecar.
    fn is_session(&self, id: &str) -> bool {
        // Most calls come from clients with a telemetry stream, which are spared the parsing.
        self.stream.is_none() && is_session(id)
    }

    fn silence_ms(&self) -> Option<i64> {
        self.profile.as_ref()?.silence_ms.map(i64::from)
    }

    fn set_presence(&mut self, now_ms: i64, presence: Presence) {
        (self.presence, self.changed_ms, self.fate) = (presence, now_ms, None);
        self.is_dead = false;
    }

    /// Returns whether inactivity is the only evidence that the client has left.
    fn is_only_silent(&self) -> bool {
        match self.link.as_ref().map(|link| link.state()) {
            Some(LinkState::ClosedLocally) => true,
            // A proxy may close a dead client's stream but keep the connection for other clients.
            Some(LinkState::Open) => self.stream.is_some() || self.streamless,
            Some(LinkState::ClosedByPeer) | None => false,
        }
    }

    /// Returns whether the grace period of a present client is over.
    fn departs(&self, id: &str, idle_ms: i64) -> bool {
        let grace_ms = match self.streamless {
            _ if self.is_session(id) => limits::SESSION_GRACE_MS,
            true => limits::STREAMLESS_GRACE_MS,
            false => limits::STREAM_CLOSED_GRACE_MS,
        };
        let is_frozen = self.silence_ms().is_some_and(|ms| idle_ms >= ms);
        self.is_present() && (is_frozen || (self.stream.is_none() && idle_ms >= grace_ms))
    }
}

/// The latest state of the clients that changed since a broker's last report.
#[derive(Debug, Default)]
struct PendingReports {
    by_broker: BTreeMap<Arc<str>, BTreeMap<String, Presence>>,
    /// The changes while no broker is known, for the first ones.
    early: BTreeMap<String, Presence>,
}

impl PendingReports {
    /// A change that does not fit is made up for by the next full report or by `clientGoneAfter`.
    fn add(&mut self, client_id: &str, presence: Presence) {
        let early = self.by_broker.is_empty().then_some(&mut self.early);
        for changes in self.by_broker.values_mut().chain(early) {
            if changes.len() < limits::CLIENTS || changes.contains_key(client_id) {
                changes.insert(client_id.to_owned(), presence);
            }
        }
    }
}

/// The clients of this sidecar. `S` is the sender of a telemetry stream.
#[derive(Debug)]
pub(super) struct ClientTable<S> {
    clients: HashMap<String, Client<S>>,
    /// The number of clients that have a profile.
    registered: usize,
    unreported: PendingReports,
}

impl<S> Default for ClientTable<S> {
    fn default() -> Self {
        Self { clients: HashMap::new(), registered: 0, unreported: PendingReports::default() }
    }
}

impl<S> ClientTable<S> {
    /// Registers a client's settings and telemetry stream, replacing any older stream.
    ///
    /// Without a stream the settings are inferred, and do not replace known ones.
    pub(super) fn register(
        &mut self,
        now_ms: i64,
        client_id: &str,
        profile: Profile,
        stream: Option<(u64, S)>,
    ) -> Result<(), RegistryFull> {
        if self.find_registered(client_id).is_none() {
            if self.registered >= limits::CLIENTS {
                return Err(RegistryFull);
            }
            self.registered += 1;
        } else if stream.is_none() {
            return Ok(());
        }
        let entry = self.clients.entry(client_id.to_owned());
        let client = entry.or_insert_with(|| Client::new(now_ms, Presence::Alive));
        client.set_presence(now_ms, Presence::Alive);
        client.active_ms = now_ms;
        client.streamless = stream.is_none();
        client.stream = stream;
        client.group.clone_from(&profile.group);
        client.profile = Some(profile);
        self.vouch_again(client_id);
        Ok(())
    }

    /// Records the call of a consumer that has no settings.
    pub(super) fn record_unconfigured(
        &mut self,
        now_ms: i64,
        client_id: &str,
        group: &str,
        link: Option<&Arc<Link>>,
    ) -> UnconfiguredCall {
        match self.clients.get_mut(client_id) {
            // Its settings have just overtaken the call.
            Some(client) if client.profile.is_some() => return UnconfiguredCall::Since(now_ms),
            Some(client) if client.is_present() => {
                (client.active_ms, client.link) = (now_ms, link.cloned());
                return UnconfiguredCall::Since(client.changed_ms);
            }
            Some(client)
                if client.presence == Presence::Left
                    && now_ms.saturating_sub(client.changed_ms) < limits::TERMINATION_GRACE_MS =>
            {
                return UnconfiguredCall::Late;
            }
            _ => {}
        }
        let (group, link) = (Some(group.into()), link.cloned());
        self.put_unregistered(
            client_id,
            Client { group, link, ..Client::new(now_ms, Presence::Alive) },
        );
        self.vouch_again(client_id);
        UnconfiguredCall::First
    }

    /// Replaces a client's entry with one that has no profile, or removes it if there is no space.
    fn put_unregistered(&mut self, client_id: &str, client: Client<S>) {
        let old = self.clients.remove(client_id);
        self.registered -= usize::from(old.is_some_and(|old| old.profile.is_some()));
        if self.clients.len() - self.registered < limits::UNREGISTERED_CLIENTS {
            self.clients.insert(client_id.to_owned(), client);
        }
    }

    fn find_registered(&mut self, client_id: &str) -> Option<&mut Client<S>> {
        self.clients.get_mut(client_id).filter(|client| client.profile.is_some())
    }

    /// Finds a registered client whose calls are signs of life.
    fn find_caller(&mut self, client_id: &str) -> Option<&mut Client<S>> {
        self.find_registered(client_id).filter(|client| !client.is_session(client_id))
    }

    /// Counts a further stream of a registered session. Returns false if there is no such session.
    pub(super) fn session_opened(&mut self, client_id: &str, link: &Arc<Link>) -> bool {
        let Some(client) = self.find_registered(client_id) else { return false };
        (client.calls, client.streamless) = (client.calls + 1, false);
        client.link = Some(Arc::clone(link));
        true
    }

    /// Records the end of such a stream. Streams may overlap, and end in any order.
    pub(super) fn session_closed(&mut self, now_ms: i64, client_id: &str) {
        if let Some(client) = self.find_registered(client_id) {
            (client.calls, client.active_ms) = (client.calls.saturating_sub(1), now_ms);
        }
    }

    /// Records that a telemetry stream closed, unless a newer one has replaced it.
    pub(super) fn stream_closed(&mut self, now_ms: i64, client_id: &str, stream: u64) {
        let Some(client) = self.clients.get_mut(client_id) else { return };
        if client.stream.take_if(|(open, _)| *open == stream).is_some() {
            client.closed_ms = now_ms;
            client.active_ms = now_ms;
        }
    }

    /// Records the death of a consumer whose last stream has closed. Returns whether it counts.
    pub(super) fn record_death(&mut self, now_ms: i64, client_id: &str) -> bool {
        let Some(client) = self.find_registered(client_id) else { return false };
        let is_session = client.is_session(client_id);
        let has_stream = client.stream.is_some() || (is_session && client.calls > 0);
        if has_stream || !client.is_present() || client.group.is_none() {
            return false;
        }
        client.set_presence(now_ms, Presence::Lost);
        client.is_dead = true;
        if is_session {
            client.profile = None;
            self.registered -= 1;
        }
        self.unreported.add(client_id, Presence::Lost);
        true
    }

    pub(super) fn is_dead(&self, client_id: &str) -> bool {
        self.clients.get(client_id).is_some_and(|client| client.is_dead)
    }

    /// Records a registered client's call and its connection. Returns true if it had departed.
    pub(super) fn record_activity(
        &mut self,
        now_ms: i64,
        client_id: &str,
        link: Option<&Arc<Link>>,
    ) -> bool {
        let Some(client) = self.find_caller(client_id) else { return false };
        (client.active_ms, client.called_ms) = (now_ms, now_ms);
        if client.link.as_ref().map(Arc::as_ptr) != link.map(Arc::as_ptr) {
            client.link = link.cloned();
        }
        client.streamless |= client.stream.is_none()
            && now_ms.saturating_sub(client.closed_ms) >= limits::STREAMLESS_AFTER_MS;
        if client.is_present() {
            return false;
        }
        client.set_presence(now_ms, Presence::Alive);
        self.vouch_again(client_id);
        true
    }

    /// Records the start of a waiting call. [`Self::call_ended`] must follow.
    pub(super) fn call_began(&mut self, client_id: &str) {
        if let Some(client) = self.find_caller(client_id) {
            client.calls += 1;
        }
    }

    /// Records that a waiting call was answered or lost its connection.
    pub(super) fn call_ended(&mut self, now_ms: i64, client_id: &str) {
        if let Some(client) = self.find_caller(client_id) {
            client.calls = client.calls.saturating_sub(1);
            // A frozen client's poll ends too.
            if client.silence_ms().is_none() {
                client.active_ms = now_ms;
            }
        }
    }

    /// Returns a client's profile.
    pub(super) fn profile(&self, client_id: &str) -> Option<Profile> {
        self.clients.get(client_id)?.profile.clone()
    }

    /// Returns the sender of a client's open telemetry stream.
    pub(super) fn sender(&self, client_id: &str) -> Option<&S> {
        self.clients.get(client_id)?.stream.as_ref().map(|(_, sender)| sender)
    }

    /// Passes a registered client's profile to `change`, with the sender of its open stream.
    pub(super) fn update_profile(
        &mut self,
        client_id: &str,
        change: impl FnOnce(&mut Profile, Option<&S>),
    ) {
        if let Some(Client { profile: Some(profile), stream, .. }) = self.clients.get_mut(client_id)
        {
            change(profile, stream.as_ref().map(|(_, sender)| sender));
        }
    }

    /// Records a client's termination. Returns false if it was unknown.
    pub(super) fn terminate(&mut self, now_ms: i64, client_id: &str) -> bool {
        let known = self.clients.get(client_id);
        let known = known.is_some_and(|client| client.profile.is_some() || client.is_present());
        self.put_unregistered(client_id, Client::new(now_ms, Presence::Left));
        if known {
            self.unreported.add(client_id, Presence::Left);
        }
        known
    }

    /// Excludes the last `gap_ms` from the inactivity of the clients for which it matters.
    pub(super) fn discount_stall(&mut self, now_ms: i64, gap_ms: i64) {
        let is_long = gap_ms >= limits::STALL_THRESHOLD_MS;
        for (id, client) in &mut self.clients {
            if is_long || client.silence_ms().is_some() || client.is_session(id) {
                client.active_ms =
                    client.active_ms.saturating_add(gap_ms).min(now_ms).max(client.active_ms);
            }
        }
    }

    /// Returns new departures. A client appears when it departs, and again when it is forgotten
    /// after `expired_ms` of inactivity.
    pub(super) fn sweep(&mut self, now_ms: i64, expired_ms: i64) -> Vec<DepartedClient> {
        let mut departures = Vec::new();
        self.clients.retain(|client_id, client| {
            let idle_ms = now_ms.saturating_sub(client.active_ms);
            let is_registered = client.profile.is_some();
            if !is_registered && !client.is_present() {
                // The entry only serves stragglers and the brokers' answers.
                return now_ms.saturating_sub(client.changed_ms) < limits::TERMINATION_GRACE_MS;
            }
            if client.calls > 0 {
                return true;
            }
            let expired = match client.is_session(client_id) {
                // Each of its streams brings its settings.
                true => client.departs(client_id, idle_ms),
                false => is_registered && idle_ms >= expired_ms,
            };
            if !(expired || client.departs(client_id, idle_ms)) {
                return true;
            }
            let silent = client.is_only_silent();
            if silent && !is_registered {
                // It may only be busy, so its leases are left to the broker's `clientGoneAfter`.
                return false;
            }
            client.set_presence(now_ms, if silent { Presence::Silent } else { Presence::Lost });
            if expired {
                (client.profile, client.stream) = (None, None);
                self.registered -= 1;
            }
            let (forgotten, consumes) = (client.profile.is_none(), client.group.is_some());
            if consumes {
                self.unreported.add(client_id, client.presence);
            }
            let client_id = client_id.clone();
            departures.push(DepartedClient { client_id, forgotten, consumes, silent });
            true
        });
        departures
    }

    /// Returns the topics of all present producers.
    pub(super) fn published(&self) -> BTreeSet<String> {
        let present = self.clients.values().filter(|client| client.is_present());
        let profiles = present.filter_map(|it| it.profile.as_ref());
        profiles.flat_map(|profile| profile.published.iter().cloned()).collect()
    }

    /// Returns a bounded number of a topic's producers with open streams.
    pub(super) fn producers_of(&self, topic: &str) -> Vec<(Profile, S)>
    where
        S: Clone,
    {
        let producers = self.clients.values().filter_map(|client| {
            let profile = client.profile.as_ref()?;
            let (_, sender) = client.stream.as_ref()?;
            let publishes = profile.published.iter().any(|name| name == topic);
            publishes.then(|| (profile.clone(), sender.clone()))
        });
        producers.take(limits::PRODUCERS_TRIED).collect()
    }

    /// Returns whether a client is present, with or without settings.
    #[cfg(test)]
    pub(super) fn is_present(&self, client_id: &str) -> bool {
        self.clients.get(client_id).is_some_and(Client::is_present)
    }

    /// Returns the ids of all present consumers.
    fn consumers(&self) -> impl Iterator<Item = &String> {
        let consumers = self.clients.iter().filter(|(_, it)| it.is_present() && it.group.is_some());
        consumers.map(|(client_id, _)| client_id)
    }

    pub(super) fn has_connected_consumer(&self) -> bool {
        self.consumers().filter_map(|client_id| self.clients.get(client_id)).any(|client| {
            let is_linked = client.link.as_ref().is_some_and(|it| it.state() == LinkState::Open);
            is_linked || client.stream.is_some() || client.calls > 0
        })
    }

    /// Returns the number of registered clients.
    pub(super) fn len(&self) -> usize {
        self.registered
    }

    /// Puts a present consumer into the next report to each broker.
    pub(super) fn vouch_again(&mut self, client_id: &str) {
        if self.clients.get(client_id).is_some_and(|it| it.is_present() && it.group.is_some()) {
            self.unreported.add(client_id, Presence::Alive);
        }
    }

    /// Returns the brokers that get reports.
    pub(super) fn brokers(&self) -> Vec<Arc<str>> {
        self.unreported.by_broker.keys().cloned().collect()
    }

    /// Returns whether there are brokers to report to, or a reason to look for some.
    pub(super) fn needs_brokers(&self) -> bool {
        !self.unreported.by_broker.is_empty()
            || !self.unreported.early.is_empty()
            || self.consumers().next().is_some()
    }

    /// Replaces the list of brokers that get reports.
    pub(super) fn set_brokers(&mut self, brokers: &[Arc<str>]) {
        let PendingReports { by_broker, early } = &mut self.unreported;
        by_broker.retain(|known, _| brokers.contains(known));
        for broker in brokers {
            by_broker.entry(Arc::clone(broker)).or_insert_with(|| early.clone());
        }
        if !brokers.is_empty() {
            early.clear();
        }
    }

    /// Returns the changes that a broker has not heard, and with `full` all present consumers.
    pub(super) fn take_report(&mut self, broker: &str, full: bool) -> LivenessReport {
        let changes = self.unreported.by_broker.get_mut(broker);
        let mut states = changes.map(std::mem::take).unwrap_or_default();
        if full {
            states.extend(self.consumers().map(|client_id| (client_id.clone(), Presence::Alive)));
        }
        let mut report = LivenessReport::default();
        for (client_id, presence) in states {
            let client = self.clients.get(&client_id).filter(|client| client.is_present());
            if client.is_some() != (presence == Presence::Alive) {
                continue;
            }
            let address = client.and_then(|client| client.link.as_ref()?.peer);
            report.addresses.extend(address.map(|address| (client_id.clone(), address)));
            report.list_mut(presence).push(client_id);
        }
        report
    }

    /// Adds to a report which jobs have reached each departed client.
    pub(super) fn add_reached(&self, now_ms: i64, report: &mut LivenessReport) {
        let age_ms = |id: &String| match is_session(id) {
            // It repeats its receives, which reveals the jobs of lost responses.
            true => Some(0),
            false => u32::try_from(now_ms.saturating_sub(self.clients.get(id)?.called_ms)).ok(),
        };
        let departed = report.gone.iter().chain(&report.silent);
        report.reached_ms = departed.filter_map(|id| Some((id.clone(), age_ms(id)?))).collect();
    }

    /// Keeps the departures of a failed report for the next, unless the client has changed since.
    pub(super) fn report_failed(&mut self, broker: &str, report: &LivenessReport) {
        let Some(changes) = self.unreported.by_broker.get_mut(broker) else { return };
        for (client_id, presence) in report.departures() {
            if changes.len() < limits::CLIENTS {
                changes.entry(client_id.clone()).or_insert(presence);
            }
        }
    }

    /// Records an answer about a departed client. Returns its fate and whether that is news, or
    /// `None` if it has returned or terminated. A move outweighs the brokers that know of none.
    pub(super) fn conclude(
        &mut self,
        client_id: &str,
        fate: DepartureOutcome,
    ) -> Option<(DepartureOutcome, bool)> {
        let Some(client) = self.clients.get_mut(client_id) else { return Some((fate, true)) };
        if matches!(client.presence, Presence::Alive | Presence::Left) {
            return None;
        }
        let fate = client.fate.filter(|known| *known == DepartureOutcome::Moved).unwrap_or(fate);
        Some((fate, client.fate.replace(fate) != Some(fate)))
    }

    /// Records that a client has finished none of one broker's messages after `since_ms`.
    pub(super) fn record_busy(&mut self, client_id: &str, since_ms: i64) {
        if let Some(client) = self.clients.get_mut(client_id) {
            client.busy_since_ms = client.busy_since_ms.max(since_ms);
        }
    }

    /// Returns whether a client has closed its stream, and does not go on without one.
    pub(super) fn is_leaving(&self, client_id: &str) -> bool {
        let client = self.clients.get(client_id);
        client.is_some_and(|it| it.stream.is_none() && !it.streamless && it.calls == 0)
    }

    /// Returns for how long a member of `group` has certainly finished no message, or `None` if the
    /// client was not authorized for that group here.
    pub(super) fn busy_ms(&self, now_ms: i64, client_id: &str, group: &str) -> Option<i64> {
        let client = self.clients.get(client_id).filter(|it| it.group.as_deref() == Some(group))?;
        Some(now_ms.checked_sub(client.busy_since_ms).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests;

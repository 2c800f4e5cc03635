//! A pure table of clients that detects departures. Time is passed in.
//!
//! A client is registered from its first settings until it terminates or is inactive for
//! `channelExpiredTimeout`. In between it may be *away*: its telemetry stream is closed and a short
//! grace period has passed without calls. An away client keeps its settings in case it returns, but
//! its leases are released.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use waybill_protocol::grpc::v2::{Resource, Settings, settings::PubSub};

use crate::limits;
use crate::serve::{Link, LinkState};

/// A client's own and effective settings.
#[derive(Debug, Clone)]
pub struct Profile {
    /// The consumer group; none for producers.
    pub group: Option<Arc<str>>,
    /// The settings as the client sent them.
    pub own: Arc<Settings>,
    /// The effective settings, as last sent to the client.
    pub merged: Arc<Settings>,
    /// All topics that a consumer subscribes to, sorted and joined by commas; empty if they are not
    /// known.
    pub subscribed: Arc<str>,
}

impl Profile {
    /// Builds a profile from settings.
    #[must_use]
    pub fn new(group: Option<Arc<str>>, own: Arc<Settings>, merged: Arc<Settings>) -> Self {
        let mut topics: Vec<&str> = match &own.pub_sub {
            Some(PubSub::Subscription(subscription)) => subscription
                .subscriptions
                .iter()
                .filter_map(|entry| Some(entry.topic.as_ref()?.name.as_str()))
                .collect(),
            _ => Vec::new(),
        };
        topics.sort_unstable();
        topics.dedup();
        let subscribed = topics.join(",").into();
        Self { group, own, merged, subscribed }
    }

    /// Returns all subscribed topics, or `None` if the list lacks `topic` and so is unreliable:
    /// some clients subscribe without announcing it.
    #[must_use]
    pub fn subscribed_with(&self, topic: &str) -> Option<Arc<str>> {
        self.subscribed.split(',').any(|known| known == topic).then(|| self.subscribed.clone())
    }

    /// Returns a producer's topics, or none for a consumer.
    fn publishes(&self) -> &[Resource] {
        match &self.own.pub_sub {
            Some(PubSub::Publishing(publishing)) => &publishing.topics,
            _ => &[],
        }
    }
}

/// The registry is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistryFull;

/// A client that has left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DepartedClient {
    /// The client.
    pub(super) client_id: String,
    /// The client was removed, rather than only marked as away.
    pub(super) forgotten: bool,
    /// The client is a consumer, so it may have leases.
    pub(super) consumes: bool,
    /// The client did not close or lose its connection, so it may just be busy or suspended.
    pub(super) silent: bool,
}

/// Inactivity timeouts for clients.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientTimeouts {
    /// Marks a client as away after its telemetry stream closed.
    pub(super) stream_closed_ms: i64,
    /// Marks a client as away that was working without a telemetry stream.
    pub(super) streamless_ms: i64,
    /// Removes any client.
    pub(super) expired_ms: i64,
}

#[derive(Debug)]
struct Client<S> {
    profile: Profile,
    active_ms: i64,
    /// The number and sender of the open telemetry stream.
    stream: Option<(u64, S)>,
    /// The time at which the stream closed.
    closed_ms: i64,
    /// The client kept calling after its stream closed.
    streamless: bool,
    /// The number of waiting calls, any of which keeps the client alive.
    calls: usize,
    away: bool,
    /// The connection of the last call.
    link: Option<Arc<Link>>,
}

impl<S> Client<S> {
    /// Returns whether inactivity is the only evidence that the client has left.
    fn is_only_silent(&self) -> bool {
        match self.link.as_ref().map(|link| link.state()) {
            Some(LinkState::ClosedLocally) => true,
            // A proxy may close a dead client's stream but keep the connection for other clients.
            Some(LinkState::Open) => self.stream.is_some() || self.streamless,
            Some(LinkState::ClosedByPeer) | None => false,
        }
    }
}

/// The clients of this sidecar. `S` is the sender of a telemetry stream.
#[derive(Debug)]
pub(super) struct Registry<S> {
    clients: HashMap<String, Client<S>>,
}

impl<S> Default for Registry<S> {
    fn default() -> Self {
        Self { clients: HashMap::new() }
    }
}

impl<S> Registry<S> {
    /// Registers a client's settings and telemetry stream, replacing any older stream.
    pub(super) fn register(
        &mut self,
        now_ms: i64,
        client_id: &str,
        profile: Profile,
        stream: (u64, S),
    ) -> Result<(), RegistryFull> {
        if let Some(client) = self.clients.get_mut(client_id) {
            client.profile = profile;
            client.active_ms = now_ms;
            client.stream = Some(stream);
            client.streamless = false;
            client.away = false;
            return Ok(());
        }
        self.insert(now_ms, client_id, profile, Some(stream))
    }

    /// Registers a client with inferred settings and no telemetry stream.
    pub(super) fn adopt(
        &mut self,
        now_ms: i64,
        client_id: &str,
        profile: Profile,
    ) -> Result<(), RegistryFull> {
        match self.clients.contains_key(client_id) {
            true => Ok(()),
            false => self.insert(now_ms, client_id, profile, None),
        }
    }

    fn insert(
        &mut self,
        now_ms: i64,
        client_id: &str,
        profile: Profile,
        stream: Option<(u64, S)>,
    ) -> Result<(), RegistryFull> {
        if self.clients.len() >= limits::CLIENTS {
            return Err(RegistryFull);
        }
        let streamless = stream.is_none();
        let client = Client {
            profile,
            active_ms: now_ms,
            stream,
            closed_ms: now_ms,
            streamless,
            calls: 0,
            away: false,
            link: None,
        };
        self.clients.insert(client_id.to_owned(), client);
        Ok(())
    }

    /// Records that a telemetry stream closed, unless a newer one has replaced it.
    pub(super) fn stream_closed(&mut self, now_ms: i64, client_id: &str, stream: u64) {
        let Some(client) = self.clients.get_mut(client_id) else { return };
        if client.stream.as_ref().is_some_and(|(open, _)| *open == stream) {
            client.stream = None;
            client.closed_ms = now_ms;
            client.active_ms = now_ms;
        }
    }

    /// Records a call and its connection. Returns true if the client had been away.
    pub(super) fn record_activity(
        &mut self,
        now_ms: i64,
        client_id: &str,
        link: Option<&Arc<Link>>,
    ) -> bool {
        let Some(client) = self.clients.get_mut(client_id) else { return false };
        client.active_ms = now_ms;
        if client.link.as_ref().map(Arc::as_ptr) != link.map(Arc::as_ptr) {
            client.link = link.cloned();
        }
        let without_stream = client.stream.is_none();
        client.streamless |= without_stream
            && now_ms.saturating_sub(client.closed_ms) >= limits::STREAMLESS_AFTER_MS;
        std::mem::take(&mut client.away)
    }

    /// Returns the address of a client's last call.
    pub(super) fn address(&self, client_id: &str) -> Option<SocketAddr> {
        self.clients.get(client_id)?.link.as_ref()?.peer
    }

    /// Records the start of a waiting call. [`Registry::call_ended`] must follow.
    pub(super) fn call_began(&mut self, client_id: &str) {
        if let Some(client) = self.clients.get_mut(client_id) {
            client.calls += 1;
        }
    }

    /// Records that a waiting call was answered or lost its connection.
    pub(super) fn call_ended(&mut self, now_ms: i64, client_id: &str) {
        if let Some(client) = self.clients.get_mut(client_id) {
            client.calls = client.calls.saturating_sub(1);
            client.active_ms = now_ms;
        }
    }

    /// Returns a client's profile.
    #[must_use]
    pub(super) fn profile(&self, client_id: &str) -> Option<Profile> {
        self.clients.get(client_id).map(|client| client.profile.clone())
    }

    /// Stores new effective settings and returns the stream's sender if it is open.
    pub(super) fn update_settings(&mut self, client_id: &str, merged: Arc<Settings>) -> Option<&S> {
        let client = self.clients.get_mut(client_id)?;
        client.profile.merged = merged;
        client.stream.as_ref().map(|(_, sender)| sender)
    }

    /// Removes a client. Returns false if it was unknown.
    pub(super) fn terminate(&mut self, client_id: &str) -> bool {
        self.clients.remove(client_id).is_some()
    }

    /// Excludes the last `gap_ms` from every client's inactivity.
    pub(super) fn discount_stall(&mut self, now_ms: i64, gap_ms: i64) {
        for client in self.clients.values_mut() {
            client.active_ms =
                client.active_ms.saturating_add(gap_ms).min(now_ms).max(client.active_ms);
        }
    }

    /// Returns new departures. A client appears once when it goes away and once when it is removed.
    pub(super) fn sweep(&mut self, now_ms: i64, timeouts: ClientTimeouts) -> Vec<DepartedClient> {
        let mut departures = Vec::new();
        self.clients.retain(|client_id, client| {
            let silent_ms = now_ms.saturating_sub(client.active_ms);
            if client.calls > 0 {
                return true;
            }
            let forgotten = silent_ms >= timeouts.expired_ms;
            let grace_ms =
                if client.streamless { timeouts.streamless_ms } else { timeouts.stream_closed_ms };
            let goes_away = !client.away && client.stream.is_none() && silent_ms >= grace_ms;
            if forgotten || goes_away {
                client.away = true;
                let consumes = client.profile.group.is_some();
                let silent = client.is_only_silent();
                departures.push(DepartedClient {
                    client_id: client_id.clone(),
                    forgotten,
                    consumes,
                    silent,
                });
            }
            !forgotten
        });
        departures
    }

    /// Returns the topics of all present producers.
    #[must_use]
    pub(super) fn published(&self) -> BTreeSet<String> {
        let here = self.clients.values().filter(|client| !client.away);
        here.flat_map(|client| client.profile.publishes()).map(|topic| topic.name.clone()).collect()
    }

    /// Returns a bounded number of a topic's producers with open streams, each with its name for
    /// the topic.
    #[must_use]
    pub(super) fn producers_of(&self, topic: &str) -> Vec<(Resource, S)>
    where
        S: Clone,
    {
        let told = self.clients.values().filter_map(|client| {
            let called =
                client.profile.publishes().iter().find(|published| published.name == topic)?;
            Some((called.clone(), client.stream.as_ref()?.1.clone()))
        });
        told.take(limits::PRODUCERS_TRIED).collect()
    }

    /// Returns whether the client is registered and not away.
    #[must_use]
    pub(super) fn is_present(&self, client_id: &str) -> bool {
        self.clients.get(client_id).is_some_and(|client| !client.away)
    }

    /// Returns the ids of all present consumers.
    #[must_use]
    pub(super) fn consumers(&self) -> Vec<String> {
        let here = self
            .clients
            .iter()
            .filter(|(_, client)| !client.away && client.profile.group.is_some());
        here.map(|(client_id, _)| client_id.clone()).collect()
    }

    /// Returns the number of registered clients.
    #[must_use]
    pub(super) fn len(&self) -> usize {
        self.clients.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: ClientTimeouts =
        ClientTimeouts { stream_closed_ms: 5_000, streamless_ms: 15_000, expired_ms: 120_000 };

    fn profile() -> Profile {
        Profile::new(Some("g".into()), Arc::default(), Arc::default())
    }

    fn with_client() -> Registry<()> {
        let mut registry = Registry::default();
        registry.register(0, "c", profile(), (1, ())).expect("room");
        registry
    }

    fn away(id: &str) -> Vec<DepartedClient> {
        vec![DepartedClient {
            client_id: id.into(),
            forgotten: false,
            consumes: true,
            silent: false,
        }]
    }

    fn forgotten(id: &str) -> Vec<DepartedClient> {
        vec![DepartedClient {
            client_id: id.into(),
            forgotten: true,
            consumes: true,
            silent: false,
        }]
    }

    #[test]
    fn a_silent_client_with_an_open_stream_is_forgotten_at_the_timeout_and_not_before() {
        let mut registry = with_client();
        assert_eq!(registry.sweep(119_999, TIMEOUTS), []);
        assert_eq!(registry.sweep(120_000, TIMEOUTS), forgotten("c"));
        assert!(registry.profile("c").is_none());
        assert_eq!(registry.sweep(900_000, TIMEOUTS), []);
    }

    #[test]
    fn a_heartbeat_starts_the_timeout_again() {
        let mut registry = with_client();
        assert!(!registry.record_activity(100_000, "c", None));
        assert_eq!(registry.sweep(219_999, TIMEOUTS), []);
        assert_eq!(registry.sweep(220_000, TIMEOUTS), forgotten("c"));
    }

    #[test]
    fn a_closed_stream_and_silence_is_away_once_and_keeps_the_settings() {
        let mut registry = with_client();
        registry.stream_closed(10_000, "c", 1);
        assert_eq!(registry.sweep(14_999, TIMEOUTS), []);
        assert_eq!(registry.sweep(15_000, TIMEOUTS), away("c"));
        assert_eq!(registry.sweep(16_000, TIMEOUTS), []);
        assert!(registry.profile("c").is_some());
        assert_eq!(registry.sweep(130_000, TIMEOUTS), forgotten("c"));
    }

    #[test]
    fn a_reconnect_within_the_grace_cancels() {
        let mut registry = with_client();
        registry.stream_closed(10_000, "c", 1);
        registry.register(11_000, "c", profile(), (2, ())).expect("room");
        assert_eq!(registry.sweep(100_000, TIMEOUTS), []);
    }

    #[test]
    fn the_late_end_of_an_old_stream_does_not_count() {
        let mut registry = with_client();
        registry.register(1_000, "c", profile(), (2, ())).expect("room");
        registry.stream_closed(2_000, "c", 1);
        assert_eq!(registry.sweep(60_000, TIMEOUTS), []);
    }

    #[test]
    fn a_client_that_calls_is_not_away_though_its_stream_is_closed() {
        let mut registry = with_client();
        registry.stream_closed(10_000, "c", 1);
        registry.record_activity(10_999, "c", None); // on its way when the stream closed
        assert_eq!(registry.sweep(15_998, TIMEOUTS), []);
        assert_eq!(registry.sweep(15_999, TIMEOUTS), away("c"));
        assert!(registry.record_activity(30_000, "c", None), "it is back");
        assert!(!registry.record_activity(30_001, "c", None));
        assert_eq!(
            registry.sweep(45_000, TIMEOUTS),
            [],
            "it goes on without a stream: heartbeats are enough"
        );
        assert_eq!(registry.sweep(45_001, TIMEOUTS), away("c"));
        registry.register(50_000, "c", profile(), (2, ())).expect("room");
        registry.stream_closed(60_000, "c", 2);
        assert_eq!(registry.sweep(65_000, TIMEOUTS), away("c"), "it minds its stream");
    }

    #[test]
    fn a_client_may_be_known_without_a_stream() {
        let mut registry: Registry<()> = Registry::default();
        registry.adopt(0, "c", profile()).expect("room");
        assert_eq!(registry.consumers(), ["c"]);
        assert_eq!(registry.sweep(14_999, TIMEOUTS), []);
        assert_eq!(registry.sweep(15_000, TIMEOUTS), away("c"));
        registry.register(16_000, "c", profile(), (1, ())).expect("room");
        registry.adopt(17_000, "c", profile()).expect("known");
        assert_eq!(registry.sweep(100_000, TIMEOUTS), [], "it has a stream now");
    }

    #[test]
    fn a_waiting_call_is_a_sign_of_life() {
        let mut registry = with_client();
        registry.stream_closed(0, "c", 1);
        registry.call_began("c");
        registry.call_began("c");
        assert_eq!(registry.sweep(500_000, TIMEOUTS), []);
        registry.call_ended(500_000, "c");
        assert_eq!(registry.sweep(510_000, TIMEOUTS), []);
        registry.call_ended(510_000, "c");
        registry.call_ended(510_000, "c"); // one too many does no harm
        assert_eq!(registry.sweep(514_999, TIMEOUTS), []);
        assert_eq!(registry.sweep(515_000, TIMEOUTS), away("c"));
    }

    #[test]
    fn a_client_is_only_silent_unless_the_other_side_ended_something() {
        let departs = |stream_closes: bool, calls_on: bool, end: fn(&Link)| {
            let (mut registry, link) = (with_client(), Arc::new(Link::default()));
            registry.record_activity(0, "c", Some(&link));
            if stream_closes {
                registry.stream_closed(0, "c", 1);
            }
            if calls_on {
                registry.record_activity(2_000, "c", Some(&link));
            }
            end(&link);
            registry.sweep(200_000, TIMEOUTS).pop().expect("it left").silent
        };
        type LinkEvent = fn(&Link);
        let (open, cut, left): (LinkEvent, LinkEvent, LinkEvent) =
            (|_| {}, Link::mark_closed_by_peer, Link::mark_closed_locally);
        assert!(departs(false, false, open), "busy");
        assert!(departs(true, true, open), "busy, and it does not mind its stream");
        assert!(departs(true, false, left), "it did not answer a ping");
        assert!(!departs(true, false, open), "behind something that ends streams of the dead");
        assert!(
            !departs(true, false, cut) && !departs(true, true, cut) && !departs(false, false, cut)
        );
    }

    #[test]
    fn a_clock_that_is_set_back_makes_nobody_leave() {
        let mut registry = with_client();
        registry.record_activity(1_000_000, "c", None);
        registry.stream_closed(1_000_000, "c", 1);
        assert_eq!(registry.sweep(0, TIMEOUTS), []);
        assert_eq!(registry.sweep(i64::MIN, TIMEOUTS), []);
    }

    #[test]
    fn termination_applies_to_known_clients_only() {
        let mut registry = with_client();
        assert!(!registry.terminate("d"));
        assert!(registry.terminate("c"));
        assert!(!registry.terminate("c"));
        assert_eq!(registry.len(), 0);
    }

    fn producer(topics: &[&str]) -> Profile {
        let topics = topics
            .iter()
            .map(|name| Resource { name: (*name).into(), ..Resource::default() })
            .collect();
        let publishing = waybill_protocol::grpc::v2::Publishing { topics, ..Default::default() };
        let own = Settings { pub_sub: Some(PubSub::Publishing(publishing)), ..Settings::default() };
        Profile::new(None, Arc::new(own), Arc::default())
    }

    #[test]
    fn producers_are_found_by_their_topics_while_they_listen() {
        let mut registry = Registry::default();
        registry.register(0, "consumer", profile(), (1, "consumer")).expect("room");
        registry.register(0, "a", producer(&["t", "u"]), (2, "a")).expect("room");
        registry.register(0, "b", producer(&["u"]), (3, "b")).expect("room");
        let of = |registry: &Registry<&'static str>, topic: &str| {
            let mut found: Vec<_> =
                registry.producers_of(topic).into_iter().map(|(_, sender)| sender).collect();
            found.sort_unstable();
            found
        };
        assert_eq!(
            (of(&registry, "t"), of(&registry, "u"), of(&registry, "v")),
            (vec!["a"], vec!["a", "b"], vec![])
        );
        registry.stream_closed(1_000, "a", 2);
        assert_eq!(of(&registry, "t"), [""; 0], "it cannot be told");
        assert!(registry.published().contains("t"), "it may be back in a moment");
        registry.sweep(10_000, TIMEOUTS);
        assert_eq!(registry.published().into_iter().collect::<Vec<_>>(), ["u"]);
        registry.terminate("b");
        assert!(registry.published().is_empty());
    }

    #[test]
    fn unknown_clients_leave_no_trace() {
        let mut registry: Registry<()> = Registry::default();
        registry.record_activity(1, "x", None);
        registry.call_began("x");
        registry.call_ended(1, "x");
        registry.stream_closed(1, "x", 1);
        assert!(registry.update_settings("x", Arc::default()).is_none());
        assert_eq!(registry.len(), 0);
    }

    #[test]
    fn capacity_is_never_exceeded() {
        let mut registry = Registry::default();
        for n in 0..limits::CLIENTS {
            registry.register(0, &n.to_string(), profile(), (1, ())).expect("room");
        }
        assert_eq!(registry.register(0, "one more", profile(), (1, ())), Err(RegistryFull));
        assert_eq!(
            registry.register(0, "7", profile(), (2, ())),
            Ok(()),
            "a known client is not one more"
        );
    }
}

//! Tracks the implementation, clock and supported features of each broker.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{collections::HashMap, time::Duration};

use parking_lot::RwLock;
use tokio::time::Instant;
use waybill_protocol::remoting::Language;

use crate::limits;

/// A request that only some brokers support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    /// BATCH_CHANGE_MESSAGE_INVISIBLETIME.
    BatchChange,
    /// BATCH_ACK_MESSAGE answered with one result per entry.
    BatchAckResults,
    /// VOUCH_FOR_CLIENTS.
    HolderLiveness,
    /// The list of members in VOUCH_FOR_CLIENTS.
    MemberList,
    /// CONFIRM_DELIVERIES.
    Confirmation,
    /// REPORT_AND_POP.
    ReportAndPop,
    /// GET_MANAGED_USERS.
    ManagedUsers,
}

/// A broker's entry limit for one feature (0 if unsupported), and when to probe again.
struct FeatureSupport {
    feature: Feature,
    max_entries: usize,
    ask_again: Instant,
}

#[derive(Default)]
struct BrokerInfo {
    /// Empty until the broker has responded.
    address: String,
    language: Option<Language>,
    /// The broker's time minus the local steady time; a slight underestimate.
    ahead_ms: Option<i64>,
    support: Vec<FeatureSupport>,
    /// The connection on which `support` was observed.
    connection: u64,
}

impl BrokerInfo {
    fn is_apache(&self) -> bool {
        self.language == Some(Language::Java)
    }
}

/// Brokers by name. Observations last for one connection, as the next may reach another program.
#[derive(Default)]
pub(super) struct BrokerFeatures {
    known: RwLock<HashMap<String, BrokerInfo>>,
    /// The times of recent connection failures.
    failures: RwLock<HashMap<String, Instant>>,
    /// The language of each broker's latest response, which outlasts its connection.
    languages: RwLock<HashMap<String, Language>>,
    generation: AtomicU64,
}

impl BrokerFeatures {
    /// Records a response from a broker.
    pub(super) fn record_response(&self, broker: &str, address: &str, language: Language) {
        let same = |peer: &BrokerInfo| peer.language == Some(language) && peer.address == address;
        if self.known.read().get(broker).is_some_and(same) {
            return;
        }
        let peer = BrokerInfo {
            address: address.to_owned(),
            language: Some(language),
            ..BrokerInfo::default()
        };
        self.known.write().insert(broker.to_owned(), peer);
        self.languages.write().insert(broker.to_owned(), language);
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns a number that rises whenever a broker first responds, also after a failure.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Returns whether the broker's latest response, however old, came from Waybill.
    pub(super) fn was_waybill(&self, broker: &str) -> bool {
        self.languages.read().get(broker) == Some(&Language::Rust)
    }

    /// Forgets a broker after a connection failure, as it may come back as another program.
    pub(super) fn disconnected(&self, broker: &str) {
        self.known.write().remove(broker);
        let mut failures = self.failures.write();
        failures.retain(|_, at| at.elapsed() < limits::RECONNECT_GRACE);
        failures.insert(broker.to_owned(), Instant::now());
    }

    /// Returns whether a connection to the broker failed within [`limits::RECONNECT_GRACE`].
    pub(super) fn failed_recently(&self, broker: &str) -> bool {
        self.failures.read().get(broker).is_some_and(|at| at.elapsed() < limits::RECONNECT_GRACE)
    }

    /// Returns whether the broker is known to be Apache's, whose responses name Java as their
    /// language.
    pub(super) fn is_apache(&self, broker: &str) -> bool {
        self.known.read().get(broker).is_some_and(BrokerInfo::is_apache)
    }

    /// Estimates an Apache broker's time. Returns `None` for other brokers and before the first
    /// delivery.
    ///
    /// Apache answers OK to an ack of an expired lease and redelivers anyway, so the sidecar must
    /// check expiry. A Waybill broker rejects such an ack itself.
    pub(super) fn apache_time_ms(
        &self,
        broker: &str,
        steady_ms: impl FnOnce() -> i64,
    ) -> Option<i64> {
        let known = self.known.read();
        let peer = known.get(broker).filter(|peer| peer.is_apache())?;
        Some(peer.ahead_ms?.saturating_add(steady_ms()))
    }

    /// Records the broker's time from a pop that has just returned.
    pub(super) fn record_time(&self, broker: &str, time_ms: i64, steady_ms: impl FnOnce() -> i64) {
        if !self.known.read().get(broker).is_some_and(BrokerInfo::is_apache) {
            return;
        }
        let ahead_ms = time_ms.saturating_sub(steady_ms());
        if let Some(peer) = self.known.write().get_mut(broker) {
            peer.ahead_ms = Some(ahead_ms);
        }
    }

    /// Returns the entry limit per request: 0 if the feature is unsupported, `usize::MAX` if
    /// unknown.
    ///
    /// `connection` maps an address to its current connection number.
    pub(super) fn max_entries(
        &self,
        broker: &str,
        feature: Feature,
        connection: impl Fn(&str) -> u64,
    ) -> usize {
        let known = self.known.read();
        let support = |peer: &BrokerInfo| {
            let support = peer.support.iter().find(|support| support.feature == feature)?;
            let counts =
                Instant::now() < support.ask_again && connection(&peer.address) == peer.connection;
            counts.then_some(support.max_entries)
        };
        known.get(broker).and_then(support).unwrap_or(usize::MAX)
    }

    /// Records an entry limit (0 if unsupported), valid for `probe`. Returns whether it changed.
    pub(super) fn learn(
        &self,
        broker: &str,
        feature: Feature,
        max_entries: usize,
        probe: Duration,
        connection: impl Fn(&str) -> u64,
    ) -> bool {
        let mut known = self.known.write();
        let peer = known.entry(broker.to_owned()).or_default();
        let connection = connection(&peer.address);
        if connection != peer.connection {
            peer.connection = connection;
            peer.support.clear();
        }
        let is_new = !peer
            .support
            .iter()
            .any(|support| support.feature == feature && support.max_entries == max_entries);
        peer.support.retain(|support| support.feature != feature);
        peer.support.push(FeatureSupport {
            feature,
            max_entries,
            ask_again: Instant::now() + probe,
        });
        is_new
    }
}

//! What this process has learnt about each broker it spoke with.

use std::{collections::HashMap, time::Duration};

use parking_lot::RwLock;
use tokio::time::Instant;
use waybill_protocol::remoting::Language;

/// A request that not every broker knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    /// BATCH_CHANGE_MESSAGE_INVISIBLETIME.
    BatchChange,
    /// BATCH_ACK_MESSAGE answered with one result per entry.
    BatchAckResults,
    /// VOUCH_FOR_CLIENTS.
    HolderLiveness,
}

/// A broker takes at most so many entries of a feature; 0: it does not have it. Until when to believe that.
struct FeatureSupport {
    feature: Feature,
    max_entries: usize,
    ask_again: Instant,
}

#[derive(Default)]
struct BrokerInfo {
    /// Empty: it was never heard.
    address: String,
    language: Option<Language>,
    /// Its time minus our steady time, or a little less.
    ahead_ms: Option<i64>,
    support: Vec<FeatureSupport>,
    /// The connection over which it was learnt.
    connection: u64,
}

impl BrokerInfo {
    fn is_apache(&self) -> bool {
        self.language == Some(Language::Java)
    }
}

/// Brokers by name. What was learnt over one connection does not count for the next: it may be another program.
#[derive(Default)]
pub(super) struct BrokerFeatures {
    known: RwLock<HashMap<String, BrokerInfo>>,
}

impl BrokerFeatures {
    /// A broker answered.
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
    }

    /// The connection to a broker failed. It may be another program when it is back.
    pub(super) fn disconnected(&self, broker: &str) {
        self.known.write().remove(broker);
    }

    /// Whether this broker is known to be one of Apache's: all of them are Java, and say so in each answer.
    pub(super) fn is_apache(&self, broker: &str) -> bool {
        self.known.read().get(broker).is_some_and(BrokerInfo::is_apache)
    }

    /// The time at a broker that answers OK to the ack of a lease that is over, and delivers the message all the same. Apache's does.
    /// `None` for others, and if it has given no message out yet, by which its time is known.
    ///
    /// All brokers of Apache are Java, and say so in each answer; Waybill refuses such an ack itself, by its own clock.
    pub(super) fn apache_time_ms(
        &self,
        broker: &str,
        steady_ms: impl FnOnce() -> i64,
    ) -> Option<i64> {
        let known = self.known.read();
        let peer = known.get(broker).filter(|peer| peer.is_apache())?;
        Some(peer.ahead_ms?.saturating_add(steady_ms()))
    }

    /// A broker has just given messages out, and this was its time.
    pub(super) fn record_time(&self, broker: &str, time_ms: i64, steady_ms: impl FnOnce() -> i64) {
        if !self.known.read().get(broker).is_some_and(BrokerInfo::is_apache) {
            return;
        }
        let ahead_ms = time_ms.saturating_sub(steady_ms());
        if let Some(peer) = self.known.write().get_mut(broker) {
            peer.ahead_ms = Some(ahead_ms);
        }
    }

    /// The most entries to send with one request of a feature; 0 if the broker does not have it, `usize::MAX` if it may
    /// have it. `connection` tells the number of the connection to an address.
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

    /// A broker takes at most so many entries of a feature, 0 if it does not have it; ask again after `probe`. Returns
    /// whether that is news.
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

//! The identity of a broker's log, and what others remember of it. Pure.
//!
//! A broker on an emptied volume cannot tell that from its first start. So the other brokers and
//! the operator remember which log each name had, and the broker compares its own with that.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The file beside a broker's configuration in which the operator keeps a [`LogMemory`].
pub const KNOWN_LOGS_FILE: &str = "known-logs.json";
/// Ext field of a broker's summary: a description of the loss of its log.
pub const LOG_LOSS: &str = "logLoss";
/// Ext field of the refusal of a broker that has lost its log. The request has had no effect.
pub const NOT_SERVING: &str = "notServing";
/// The predecessors that a record names, and the lost logs that a broker reports.
const HISTORY_MAX: usize = 16;
/// The brokers whose logs are remembered.
const BROKERS_MAX: usize = 256;
/// The entry of a [`LogMemory`] that says that no log is meant to last. No broker has this name.
const EPHEMERAL: &str = "*ephemeral";
const ID_DIGITS: usize = 16;

/// Returns whether the text has the form of a log's id.
#[must_use]
pub fn is_log_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The log of one broker's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogRecord {
    /// The log's id, which its backups share.
    pub id: String,
    /// Logs of this name that nobody misses, oldest first: their broker was removed, or their loss
    /// was accepted. It has `id` itself once the broker has been removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<String>,
}

impl LogRecord {
    /// Returns whether nothing is lost if the broker now has the log `next`.
    #[must_use]
    pub fn is_continued_by(&self, next: &Self) -> bool {
        let is_removed = self.ended.contains(&self.id);
        // Somebody has restored a backup from before an accepted loss.
        let is_restored = self.ended.contains(&next.id);
        self.id == next.id || next.ended.contains(&self.id) || is_removed || is_restored
    }

    /// Returns whether all ids are well-formed, and few enough.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.ended.len() <= HISTORY_MAX
            && is_log_id(&self.id)
            && self.ended.iter().all(|id| is_log_id(id))
    }

    fn add_ended(&mut self, id: &str) {
        if self.ended.iter().any(|ended| ended == id) {
            return;
        }
        if self.ended.len() >= HISTORY_MAX {
            self.ended.remove(0);
        }
        self.ended.push(id.to_owned());
    }

    /// Takes over a predecessor's history, so that a broker with an older memory raises no alarm.
    fn succeed(&mut self, earlier: &Self) {
        if earlier.id != self.id {
            self.add_ended(&earlier.id);
        }
        // Older ids displace none, or two full histories would change each other for ever.
        for id in earlier.ended.iter().rev() {
            if *id != self.id && self.ended.len() < HISTORY_MAX && !self.ended.contains(id) {
                self.ended.insert(0, id.clone());
            }
        }
    }
}

/// What a broker knows about its own log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnLog {
    /// The log that the broker has.
    #[serde(flatten)]
    pub record: LogRecord,
    /// The logs that others remember instead.
    pub lost: Vec<LogRecord>,
    /// The id of the log's lost end, if the log is older than a move that its broker took part in.
    ///
    /// That is no entry of `lost`: the broker has the right log, which all must go on remembering.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<String>,
}

impl OwnLog {
    /// Compares the log with the one that somebody remembers for this broker.
    pub fn compare(&mut self, remembered: &LogRecord) {
        if !remembered.is_valid() {
            return;
        }
        if remembered.is_continued_by(&self.record) {
            self.settle(remembered);
        } else if self.lost.len() < HISTORY_MAX && !self.has_lost(&remembered.id) {
            self.lost.push(remembered.clone());
        }
    }

    /// Gives up a lost log. Returns whether the id names one, or one that has ended before.
    pub fn accept(&mut self, id: &str) -> bool {
        if let Some(lost) = self.lost.iter().find(|lost| lost.id == id).cloned() {
            self.settle(&lost);
        }
        self.record.ended.iter().any(|ended| ended == id)
    }

    /// Returns the ids of the lost logs.
    #[must_use]
    pub fn lost_ids(&self) -> Vec<String> {
        self.lost.iter().map(|lost| lost.id.clone()).collect()
    }

    /// Returns the ids of all that somebody must restore or accept: the lost logs, and the gap.
    #[must_use]
    pub fn loss_ids(&self) -> Vec<String> {
        self.lost_ids().into_iter().chain(self.gap.clone()).collect()
    }

    fn has_lost(&self, id: &str) -> bool {
        self.lost.iter().any(|lost| lost.id == id)
    }

    fn settle(&mut self, earlier: &LogRecord) {
        self.record.succeed(earlier);
        self.lost.retain(|lost| !self.record.ended.contains(&lost.id));
    }
}

/// The logs of brokers, by the broker's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMemory(BTreeMap<String, LogRecord>);

impl LogMemory {
    /// Returns the log that a broker should have.
    #[must_use]
    pub fn get(&self, broker: &str) -> Option<&LogRecord> {
        self.0.get(broker)
    }

    /// Returns whether no log is remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the brokers are meant to lose their logs.
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        self.0.contains_key(EPHEMERAL)
    }

    /// Says whether the brokers are meant to lose their logs, whoever remembers those.
    pub fn set_ephemeral(&mut self, is_ephemeral: bool) {
        if is_ephemeral {
            self.0.insert(EPHEMERAL.to_owned(), LogRecord::default());
        } else {
            self.0.remove(EPHEMERAL);
        }
    }

    /// Remembers the log that a broker reports, unless that would hide a loss.
    pub fn learn(&mut self, broker: &str, own: &OwnLog) {
        let known = self.0.get(broker);
        if !own.lost.is_empty() {
            // The empty log is a stopgap. A restore that replaces it must not count as a loss.
            // But a record that has seen those logs end stays, since it clears the alarm.
            let is_stopgap = |known: &LogRecord| {
                known.id == own.record.id
                    && own.lost.iter().any(|lost| !known.ended.contains(&lost.id))
            };
            if known.is_some_and(is_stopgap) {
                self.0.remove(broker);
            }
            return;
        }
        let may_follow = match known {
            Some(known) => known.is_continued_by(&own.record),
            None => self.0.len() < BROKERS_MAX,
        };
        if may_follow && own.record.is_valid() {
            let mut record = own.record.clone();
            if let Some(known) = known {
                record.succeed(known);
            }
            self.0.insert(broker.to_owned(), record);
        }
    }

    /// Lets the brokers that were removed on purpose come back with any log.
    pub fn retire(&mut self, is_removed: impl Fn(&str) -> bool) {
        for (broker, record) in &mut self.0 {
            if broker != EPHEMERAL && is_removed(broker) {
                let id = record.id.clone();
                record.add_ended(&id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> String {
        format!("{number:016x}")
    }

    /// Starts the broker `b` on a log, and lets it talk with each of its peers twice.
    fn start(number: u64, peers: &mut [LogMemory]) -> OwnLog {
        let mut own = OwnLog::default();
        own.record.id = id(number);
        exchange(&mut own, peers);
        own
    }

    fn exchange(own: &mut OwnLog, peers: &mut [LogMemory]) {
        for _round in 0..2 {
            for peer in peers.iter_mut() {
                peer.learn("b", own);
                if let Some(remembered) = peer.get("b") {
                    own.compare(remembered);
                }
            }
        }
    }

    #[test]
    fn a_restore_ends_a_loss_even_if_a_new_peer_has_met_the_empty_log() {
        let mut peers = vec![LogMemory::default()];
        assert!(start(1, &mut peers).lost.is_empty());
        peers.insert(0, LogMemory::default());
        assert_eq!(start(2, &mut peers).lost_ids(), [id(1)]);
        assert_eq!(start(3, &mut peers).lost_ids(), [id(1)]);
        assert!(start(1, &mut peers).lost.is_empty());
    }

    #[test]
    fn an_accepted_loss_covers_no_later_one_and_an_older_backup_is_none() {
        let mut peers = vec![LogMemory::default()];
        start(1, &mut peers);
        let mut own = start(2, &mut peers);
        assert!(!own.accept(&id(7)));
        assert!(own.accept(&id(1)) && own.lost.is_empty());
        exchange(&mut own, &mut peers);
        assert_eq!(start(3, &mut peers).lost_ids(), [id(2)]);
        assert!(start(1, &mut peers).lost.is_empty());
        assert_eq!(start(4, &mut peers).lost_ids(), [id(1)]);
    }

    #[test]
    fn a_removed_broker_may_return_empty_whatever_an_absent_peer_remembers() {
        let mut peers = vec![LogMemory::default(), LogMemory::default()];
        start(1, &mut peers);
        let absent = peers.remove(0);
        for number in 2..5 {
            peers[0].retire(|broker| broker == "b");
            assert!(start(number, &mut peers).lost.is_empty());
        }
        peers.insert(0, absent);
        assert!(start(4, &mut peers).lost.is_empty());
        peers[0].retire(|broker| broker == "b");
        start(4, &mut peers);
        assert_eq!(start(5, &mut peers).lost_ids(), [id(4)], "it came back with its volume");
    }
}

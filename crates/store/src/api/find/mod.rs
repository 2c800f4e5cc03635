//! From an id or a key to log positions, and from a position to the message's queue.

pub(crate) mod by_property;
mod catch_up;
pub(crate) mod indexed;

use std::ops::Range;

use super::Store;
use crate::error::StoreError;
use crate::keys::posting::{
    self, DEDUPLICATION, ID, KEY, KeyHash, LINKED_OFFSET, LINKED_QUEUE, MANY_KEYS,
};
use crate::keys::view::{Amount, Selection};
use crate::log::record::{APPEND, APPEND_HEAD, COPY, PARK};
use crate::rows::parked::ParkedMessage;
use crate::rows::{Entry, Keyspace, QueueKey, u32_at, u64_at};

/// More than the number of times that one payload joins a queue.
const LINKS_MAX: usize = 8;

/// The messages that [`Store::find`] looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// Those with this producer-assigned id, in any topic.
    Id(&'a str),
    /// The same, by the hash of the id.
    HashedId(KeyHash),
    /// Those of a topic that have a key.
    Key {
        /// The topic's number.
        topic: u32,
        /// One key.
        key: &'a str,
    },
    /// Those of a topic that have a deduplication key. An unknown key usually costs no read.
    Deduplicated {
        /// The topic's number.
        topic: u32,
        /// The value of the message's property.
        key: &'a str,
        /// Messages stored before this time, in Unix milliseconds, may be left out.
        since_ms: i64,
    },
}

/// Where a stored message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// In a queue.
    Queued(QueueKey, Entry),
    /// Parked in [`Keyspace::Timer`] or [`Keyspace::Half`].
    Parked(Keyspace, ParkedMessage),
}

impl Location {
    /// Returns the queue that the message is in or destined for.
    #[must_use]
    pub fn queue(&self) -> QueueKey {
        match self {
            Self::Queued(queue, _) => *queue,
            Self::Parked(_, row) => row.queue,
        }
    }
}

/// How the log has a payload.
#[derive(Debug, Clone, Copy)]
enum Origin {
    Appended { queue: QueueKey, offset: u64 },
    Parked { keyspace: Keyspace, time_ms: u64 },
}

impl Store {
    /// Returns up to `max` of the `positions` at which such a message may be, the highest first.
    ///
    /// The caller reads each and compares it, then asks [`Store::locate`] whether it still exists.
    /// No message is missed if [`Store::is_indexed`] was true before.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn find(
        &self,
        lookup: Lookup<'_>,
        positions: Range<u64>,
        max: usize,
    ) -> Result<Vec<u64>, StoreError> {
        let select = |scope, key| Selection::of_key(scope, key, positions.clone());
        match lookup {
            Lookup::Id(id) => self.highest(select(ID, posting::id_hash(id)), max),
            Lookup::HashedId(id) => self.highest(select(ID, id.0 >> posting::SPARED_BITS), max),
            Lookup::Key { topic, key } => {
                let of = |key| self.highest(select(KEY, posting::key_hash(topic, key)), max);
                let mut found = [of(key)?, of(MANY_KEYS)?].concat();
                found.sort_unstable_by(|one, other| other.cmp(one));
                found.dedup();
                found.truncate(max);
                Ok(found)
            }
            Lookup::Deduplicated { topic, key, since_ms } => {
                let all = select(DEDUPLICATION, posting::deduplication_hash(topic, key));
                self.highest(Selection { since_ms, ..all }, max)
            }
        }
    }

    /// Returns true only if [`Lookup::Deduplicated`] would find nothing. It reads no file and waits
    /// for no commit, and is wrong about few new keys.
    #[must_use]
    pub fn is_new_key(&self, topic: u32, key: &str, since_ms: i64) -> bool {
        self.shared().deduplication.is_new(posting::deduplication_hash(topic, key), since_ms)
    }

    fn highest(&self, selection: Selection, max: usize) -> Result<Vec<u64>, StoreError> {
        let view = self.shared().state.read().keys.view(selection, Amount::Highest(max));
        if view.is_empty() {
            return Ok(Vec::new());
        }
        self.shared().check_index(self.shared().index.watching_damage(|| view.values()))
    }

    /// Returns where the message at `position` is, which the caller has just read.
    ///
    /// Returns `None` if it was recalled, rolled back or dropped, or its topic was deleted. Unless
    /// [`Store::is_indexed`], it may also have been parked and have joined its queue.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`], [`StoreError::Away`].
    pub fn locate(&self, position: u64) -> Result<Option<Location>, StoreError> {
        let queued = |queue, offset| {
            let entry = self.entries(queue, offset, 1)?.pop();
            let entry = entry.filter(|entry| entry.position == position);
            Ok(entry.map(|entry| Location::Queued(queue, entry)))
        };
        let (keyspace, time_ms) = match self.origin(position)? {
            None => return Ok(None),
            Some(Origin::Appended { queue, offset }) => return queued(queue, offset),
            Some(Origin::Parked { keyspace, time_ms }) => (keyspace, time_ms),
        };
        // The row is read first, so that a message that joins its queue meanwhile is not missed.
        let key = ParkedMessage::key(time_ms, position);
        if let Some(value) = self.get(keyspace, &key)? {
            return Ok(ParkedMessage::read(&key, &value).map(|it| Location::Parked(keyspace, it)));
        }
        let linked =
            |scope| self.highest(Selection::of_key(scope, position, 0..u64::MAX), LINKS_MAX);
        for number in linked(LINKED_QUEUE)? {
            let queue = QueueKey { topic: (number >> 32) as u32, queue: number as u32 };
            for offset in linked(LINKED_OFFSET)? {
                if let Some(location) = queued(queue, offset)? {
                    return Ok(Some(location));
                }
            }
        }
        Ok(None)
    }

    /// Returns the keyspace and time with which the message at `position` was parked, if it was.
    ///
    /// # Errors
    /// Those of [`Store::read`].
    pub fn parked_as(&self, position: u64) -> Result<Option<(Keyspace, u64)>, StoreError> {
        Ok(match self.origin(position)? {
            Some(Origin::Parked { keyspace, time_ms }) => Some((keyspace, time_ms)),
            _ => None,
        })
    }

    /// Reads the head of the operation at `position`, which reading its payload has verified.
    fn origin(&self, position: u64) -> Result<Option<Origin>, StoreError> {
        let copy = if position < self.shared().log_start() {
            self.shared().copy_of(position)?
        } else {
            None
        };
        let start = copy.map_or(position, |copy| copy.position);
        let range = start..start.saturating_add(APPEND_HEAD as u64);
        let decode = |head: &[u8]| {
            let queue = QueueKey { topic: u32_at(head, 16)?, queue: u32_at(head, 20)? };
            let number = u64_at(head, 24)?;
            match *head.get(4..6)? {
                [APPEND, _] | [COPY, 0] => Some(Origin::Appended { queue, offset: number }),
                [PARK | COPY, keyspace] => Keyspace::from_number(keyspace)
                    .map(|keyspace| Origin::Parked { keyspace, time_ms: number }),
                _ => None,
            }
        };
        match self.shared().segments.read_range(range).and_then(|(_, head)| decode(&head)) {
            Some(origin) => Ok(Some(origin)),
            // A full read tells a missing message from an evicted or unreadable one.
            None => match self.read(position) {
                Ok(_) | Err(StoreError::NotFound(_)) => Ok(None),
                Err(error) => Err(error),
            },
        }
    }

    /// Returns the size of the index by key on disk.
    #[must_use]
    pub fn key_index_bytes(&self) -> u64 {
        self.shared().state.read().keys.stored_bytes()
    }
}

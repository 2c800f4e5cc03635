//! The keyspaces, and the rows that the store itself reads and writes.

pub(crate) mod index;
pub(crate) mod moved;
pub mod parked;
pub(crate) mod version;

/// Keys with their values, in the order of the keys.
pub type Rows = Vec<(bytes::Bytes, bytes::Bytes)>;

/// A separately ordered set of keys. The numbers are stored on disk and must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Keyspace {
    /// The broker's own state.
    Meta = 0,
    /// Topics and their settings.
    Topic = 1,
    /// Consumer groups and their settings.
    Group = 2,
    /// The delivery progress of each group in each queue.
    Progress = 3,
    /// The leases of delivered messages.
    Lease = 4,
    /// The clients that hold leases.
    Holder = 5,
    /// Offsets committed by consumers.
    Offset = 6,
    /// Delayed messages awaiting their due time ([`parked::ParkedMessage`]).
    Timer = 7,
    /// Half messages awaiting a decision ([`parked::ParkedMessage`]).
    Half = 8,
    /// Final transaction decisions, and the check counts of open transactions.
    Decision = 9,
    /// The store's own rows about messages that outlive their segments.
    Moved = 10,
    /// Marks for the dead letters that were redriven.
    Redriven = 11,
    /// Lite topics, the positions of groups in them, and subscriptions.
    Lite = 12,
    /// The unread messages that each group has passed over, by key.
    Lane = 15,
}

impl Keyspace {
    /// All keyspaces in numeric order.
    pub const ALL: [Keyspace; 14] = [
        Keyspace::Meta,
        Keyspace::Topic,
        Keyspace::Group,
        Keyspace::Progress,
        Keyspace::Lease,
        Keyspace::Holder,
        Keyspace::Offset,
        Keyspace::Timer,
        Keyspace::Half,
        Keyspace::Decision,
        Keyspace::Moved,
        Keyspace::Redriven,
        Keyspace::Lite,
        Keyspace::Lane,
    ];

    /// One more than the highest keyspace number.
    pub(crate) const NUMBERS: usize = Self::Lane as usize + 1;

    /// Returns the keyspace with this number, if any.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|keyspace| *keyspace as u8 == number)
    }
}

/// One queue of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct QueueKey {
    /// The topic's number in the catalog, which is never reused.
    pub topic: u32,
    /// The number of the queue within the topic.
    pub queue: u32,
}

/// A queue entry: the location and metadata of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The offset in the queue.
    pub offset: u64,
    /// The log position, for [`crate::Store::read`].
    pub position: u64,
    /// The payload's length in bytes.
    pub len: u32,
    /// Hash of the tag; 0 for a message without one.
    pub tag_hash: u32,
    /// The time at which the broker stored the message, in Unix milliseconds.
    pub store_time_ms: i64,
}

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().copied().map(u16::from_le_bytes)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes)
}

/// Returns the smallest key greater than `key`.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_numbers_never_change() {
        let numbers: Vec<u8> = Keyspace::ALL.into_iter().map(|keyspace| keyspace as u8).collect();
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 15]);
        for number in 0..=u8::MAX {
            let known = Keyspace::from_number(number);
            assert_eq!(
                known.map(|keyspace| keyspace as u8),
                Some(number).filter(|number| numbers.contains(number))
            );
            assert!(known.is_none_or(|keyspace| (keyspace as usize) < Keyspace::NUMBERS));
        }
    }
}

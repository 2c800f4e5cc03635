//! Small types of the store's public interface.

/// Message metadata that allows filtering by tag or time without reading the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryMeta {
    /// Hash of the tag; 0 for a message without one.
    pub tag_hash: u32,
    /// The time at which the broker stored the message, in Unix milliseconds.
    pub store_time_ms: i64,
}

/// One file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The position of its first byte.
    pub base: u64,
    /// The position after its last byte; `end - base` is also its size on disk.
    pub end: u64,
    /// The store time of its first message in Unix milliseconds, if known.
    pub first_ms: Option<i64>,
    /// An upper bound on the time at which a message was stored or joined a queue in it, in Unix
    /// milliseconds. `None` if neither has happened.
    pub newest_ms: Option<i64>,
    /// The number of payloads in it, or 0 if unknown.
    pub messages: u64,
}

/// The kind of a change, which decides how much of the free space it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admit {
    /// New messages, which are rejected first when space runs out.
    Append,
    /// Acks, leases and settings. They may use the rest of the active segment.
    State,
    /// Deletions, which let a truncation free space. They are accepted a little longer.
    Deletion,
}

/// Whether the store accepts changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// All changes are accepted.
    Ok,
    /// Messages are rejected until space is free. State changes continue while the reserve lasts.
    DiskFull,
    /// The log failed for this reason. All changes are rejected until the store is reopened.
    Failed(String),
    /// Another broker has taken the log. All changes are rejected, and reopening does not help.
    Fenced,
}

//! The words the store's users speak: keyspaces, queues and their entries.

/// What is kept about a message beside its payload, so that filtering by tag or time needs no read of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryMeta {
    /// Hash of the tag; 0 for a message without one.
    pub tag_hash: u32,
    /// When the broker took the message, in milliseconds since 1970.
    pub store_time_ms: i64,
}

/// One file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The position of its first byte.
    pub base: u64,
    /// The position after its last byte; `end - base` is also its size on disk.
    pub end: u64,
    /// When the first message in it was taken, milliseconds since 1970, if it is known.
    pub first_ms: Option<i64>,
    /// When the newest message in it was taken or came into its queue, milliseconds since 1970, at the latest; `None` if there are none.
    pub newest_ms: Option<i64>,
    /// Messages whose payloads are in it, as far as it is known.
    pub messages: u64,
}

/// What a change is for; decides which of the free space it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admit {
    /// New messages. Refused first when space runs out.
    Append,
    /// Acks, leases, settings: small, and often what frees space. May use the reserve.
    State,
}

/// Whether the store can take changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// It can.
    Ok,
    /// It takes no messages until there is free space again; changes of state go on while the reserve lasts.
    DiskFull,
    /// A write or a sync of the log failed, for this reason. Nothing is taken until the store is opened again.
    Failed(String),
}

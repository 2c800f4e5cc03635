//! The errors of the store.

use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The reason why a store operation failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// There is no space for this kind of change. Nothing was changed, and the store recovers by
    /// itself once space is free.
    #[error("no space left for the log")]
    DiskFull,
    /// The object store rejects puts for this reason, so what space is left is kept for acks.
    /// Nothing was changed, and the store recovers by itself.
    #[error("the object store rejects puts: {0}")]
    PutsRejected(Arc<str>),
    /// Too many bytes await commit. Nothing was changed; try again.
    #[error("too many changes are waiting for the disk")]
    Busy,
    /// A write or sync of the log failed. Only reopening the store shows if the change survived.
    #[error("the log failed: {0}")]
    Failed(Arc<str>),
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// Data that had been durable is damaged.
    #[error("{file} is damaged at log position {position}: {reason}", file = .file.display())]
    Corrupt {
        /// The damaged file.
        file: PathBuf,
        /// The log position of the damage.
        position: u64,
        /// The check that failed.
        reason: Arc<str>,
    },
    /// There is no message at this log position.
    #[error("there is no message at log position {0}")]
    NotFound(u64),
    /// The batch does not fit into a segment, or a key or value is longer than the format allows.
    #[error("a change of {bytes} bytes is larger than the {max} allowed")]
    TooLarge {
        /// The requested size.
        bytes: u64,
        /// The maximum size.
        max: u64,
    },
    /// An appended offset is not above all earlier ones of its queue. The batch had no effect.
    #[error("offset {offset} of queue {queue} of topic {topic} was appended when {next} was next")]
    OutOfOrder {
        /// The topic's number.
        topic: u32,
        /// The queue's number.
        queue: u32,
        /// The requested offset.
        offset: u64,
        /// The lowest free offset.
        next: u64,
    },
    /// Another process has this directory open.
    #[error("{} is open in another process", .0.display())]
    Locked(PathBuf),
    /// An option has an invalid value.
    #[error("option {name}: {reason}")]
    Options {
        /// The option's name.
        name: &'static str,
        /// The rule that the value breaks.
        reason: &'static str,
    },
    /// A file could not be read or written.
    #[error("{what}: {error}")]
    Io {
        /// The operation and its file.
        what: Arc<str>,
        /// The operating system's error.
        error: Arc<std::io::Error>,
    },
    /// An index operation failed. The index repairs itself, at the latest on the next start.
    #[error("the index failed: {0}")]
    Index(Arc<str>),
    /// Another broker has taken the log. A pending change may or may not be in it.
    #[error("another broker has taken over the log")]
    Fenced,
    /// The payload at this log position is not in the cache. Fetch it and read again.
    #[error("the message at log position {0} must be fetched from the object store")]
    Away(u64),
    /// The object store does not respond. Nothing was changed; try again.
    #[error("the object store is unavailable: {0}")]
    ObjectStore(Arc<str>),
    /// An object of the log is damaged or missing. Its messages must not be skipped.
    #[error("the object {name} {reason}")]
    BadObject {
        /// The object's name within the log.
        name: Arc<str>,
        /// The problem and its remedy.
        reason: Arc<str>,
    },
    /// Using this object store or directory is impossible or could lose messages.
    #[error("{0}")]
    Unusable(Arc<str>),
}

impl StoreError {
    /// Wraps an error from the operating system.
    pub(crate) fn io(what: impl AsRef<str>, error: std::io::Error) -> Self {
        Self::Io { what: what.as_ref().into(), error: Arc::new(error) }
    }
}

pub(crate) fn io_error(what: &str, path: &Path, error: std::io::Error) -> StoreError {
    StoreError::io(format!("{what} {}", path.display()), error)
}

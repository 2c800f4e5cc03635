//! The requests to an object store, behind a trait so that tests can inject failures.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

/// One request to an object store. It may take effect even if it fails or is dropped.
pub type ObjectFuture<'a, T> = BoxFuture<'a, Result<T, ObjectError>>;

/// The objects of one log, by names relative to its prefix.
///
/// Each call is one attempt: retries and timeouts are the caller's. A read must show every object
/// that was created before it began, and a listing within [`crate::LISTING_DELAY_MAX`].
pub trait Objects: Debug + Send + Sync {
    /// Names the object store and the prefix in messages.
    fn location(&self) -> String;

    /// Returns the advice for when this store lets a put overwrite an object.
    fn fence_remedy(&self) -> String {
        "use an object store that creates objects atomically".to_owned()
    }

    /// Returns the figures by which a log adapts to this store.
    fn tuning(&self) -> Tuning {
        Tuning {
            checkpoint_chunks: 500,
            removals: 8,
            has_quick_puts: false,
            bulk_delays_chunks: false,
        }
    }

    /// Measures the table, if the objects are in a database.
    fn table_stats(&self) -> Option<ObjectFuture<'_, TableStats>> {
        None
    }

    /// Measures a store that has a limit. Beyond that, yields the bytes that are left for messages.
    fn bytes_left(&self) -> Option<ObjectFuture<'_, Option<u64>>> {
        None
    }

    /// Returns the reason why requests get no response, if it is known.
    fn stall_cause(&self) -> Option<String> {
        None
    }

    /// Returns an explanation if requests have found the objects elsewhere than the URL says.
    fn misplacement(&self) -> Option<String> {
        None
    }

    /// Returns the claims of logs with this name at places where the URL may have led before.
    fn stray_claims(&self) -> Vec<StrayClaim> {
        Vec::new()
    }

    /// Creates an object atomically, unless its name is in use.
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, Creation>;

    /// Reads a whole object. Returns `None` if it does not exist.
    fn read<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, Option<Bytes>>;

    /// Lists, in any order, the objects under `prefix` whose names sort after `after`.
    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>>;

    /// Removes an object. A missing object is not an error.
    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()>;
}

/// The figures by which a log adapts to its object store.
#[derive(Debug, Clone, Copy)]
pub struct Tuning {
    /// The default of [`crate::ObjectOptions::checkpoint_chunks`].
    pub checkpoint_chunks: u64,
    /// The most objects that are removed at a time.
    pub removals: usize,
    /// Whether a put is so quick that waking a thread adds noticeably to it.
    pub has_quick_puts: bool,
    /// Whether chunks queue behind parts and removals, as in the one WAL of a database.
    pub bulk_delays_chunks: bool,
}

/// A claim in another table of the database.
#[derive(Debug, Clone)]
pub struct StrayClaim {
    /// The schema of that table.
    pub schema: String,
    /// The name of the object.
    pub name: String,
    /// Its content.
    pub bytes: Bytes,
}

/// The state of the table that has the objects of all logs in a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableStats {
    /// Its size on disk, with indexes, dead rows and free space.
    pub table_bytes: u64,
    /// The size of its objects.
    pub live_bytes: u64,
    /// The changes of the primary that this process has seen.
    pub failovers: u64,
}

/// The outcome of [`Objects::create`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creation {
    /// This request created the object.
    Created,
    /// The object exists, or another request is creating it.
    Exists,
}

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The name, including the listed prefix.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// The time of creation, in Unix milliseconds.
    pub modified_ms: i64,
}

/// The reason why a request to an object store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// The object store is unreachable or overloaded.
    #[error("{0}")]
    Unavailable(String),
    /// The credentials, the bucket or the request are unacceptable.
    #[error("{0}")]
    Rejected(String),
}

/// The objects below a URL, which may be divided among logs and backups.
pub trait ObjectFolder: Objects {
    /// Returns the objects below `name`.
    fn folder(&self, name: &str) -> Arc<dyn ObjectFolder>;

    /// Returns the same objects for a writer that has a lock of its own, and needs no atomic puts.
    fn for_locked_writer(&self) -> Arc<dyn ObjectFolder>;

    /// Returns what an operator should know about the store, as far as requests have shown it.
    fn advice(&self) -> Vec<&'static str>;
}

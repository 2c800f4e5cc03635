//! The options of a log in an object store.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use waybill_ops::clock::{Clock, SystemClock};

use crate::bucket::interface::Objects;
use crate::error::StoreError;

/// The options of a log in an object store. [`ObjectOptions::new`] returns the defaults.
#[derive(Clone)]
pub struct ObjectOptions {
    /// The objects of this log.
    pub objects: Arc<dyn Objects>,
    /// The cluster's name. The log of another cluster is rejected.
    pub cluster: String,
    /// The name of the hosting broker, for those who observe the log.
    pub owner: String,
    /// The address of the hosting broker, likewise.
    pub address: String,
    /// Stamps the objects. Ownership does not depend on it.
    pub clock: Arc<dyn Clock>,
    /// Whether a missing log is created, from the volume in the directory if any. Default: true.
    pub create: bool,
    /// If set, the log is taken only while this is its newest epoch.
    pub after_epoch: Option<u64>,
    /// Whether to [`probe`](crate::probe()) the object store first. Default: true.
    pub probe: bool,
    /// The least time between the puts of two chunks, unless one is large. Default: 50 ms.
    pub put_interval: Duration,
    /// The most unconfirmed chunks, from 1 to 64. Default: 8.
    pub puts_in_flight: usize,
    /// The interval between the empty chunks of an idle owner. Default: 1 s.
    pub heartbeat: Duration,
    /// The size beyond which segment files are evicted, once shipped. Default: 1 GiB.
    pub cache_bytes_max: u64,
    /// The room kept in the object store for acks and deletions at a full quota. Default: none.
    pub reserve_bytes: u64,
    /// The number of chunks that triggers a checkpoint. Default: from [`Objects::tuning`].
    pub checkpoint_chunks: u64,
    /// `admit` fails after waiting this long for any chunk to be confirmed. Default: 3 s.
    pub stall_limit: Duration,
    /// The time for which opening and fetching retry a small request. Default: 30 s.
    pub request_timeout: Duration,
    /// The longest time that closing waits for the object store. Default: 10 s.
    pub close_timeout: Duration,
    /// The store fails if one write to the cache takes this long. Default: 10 s.
    pub disk_timeout: Duration,
    /// Keeps a store that is reopened from taking its log back from another broker.
    pub ownership: Ownership,
}

/// The identity of a log's owner. Clones share it.
#[derive(Clone, Default)]
pub struct Ownership(pub(crate) Arc<Mutex<OwnerState>>);

#[derive(Default)]
pub(crate) struct OwnerState {
    /// The random id in this owner's objects.
    pub(crate) writer: Option<u128>,
    pub(crate) has_claimed: bool,
    /// The log, between `Store::acquire` and `Store::open`. Only `objects/` knows its type.
    pub(crate) acquired: Option<Box<dyn Any + Send>>,
}

impl ObjectOptions {
    /// Returns the defaults for a new owner of the log in `objects`.
    #[must_use]
    pub fn new(objects: Arc<dyn Objects>, cluster: &str) -> Self {
        Self {
            checkpoint_chunks: objects.tuning().checkpoint_chunks,
            objects,
            cluster: cluster.to_owned(),
            owner: String::new(),
            address: String::new(),
            clock: Arc::new(SystemClock::new()),
            create: true,
            after_epoch: None,
            probe: true,
            put_interval: Duration::from_millis(50),
            puts_in_flight: 8,
            heartbeat: Duration::from_secs(1),
            cache_bytes_max: 1 << 30,
            reserve_bytes: 0,
            stall_limit: Duration::from_secs(3),
            request_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(10),
            disk_timeout: Duration::from_secs(10),
            ownership: Ownership::default(),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), StoreError> {
        let (name, reason) = if !(1..=64).contains(&self.puts_in_flight) {
            ("puts_in_flight", "must be from 1 to 64")
        } else if self.heartbeat.is_zero() {
            ("heartbeat", "must not be zero")
        } else if self.checkpoint_chunks == 0 {
            ("checkpoint_chunks", "must not be zero")
        } else {
            return Ok(());
        };
        Err(StoreError::Options { name, reason })
    }
}

impl fmt::Debug for ObjectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.objects.location();
        f.debug_struct("ObjectOptions").field("objects", &location).finish_non_exhaustive()
    }
}

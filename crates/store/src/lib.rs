//! The store: a key-value store with atomic batches, whose write-ahead log is the message log.
//!
//! Every change is a [`Batch`] passed to [`Store::submit`]. It becomes one record in an append-only
//! segmented log. Message bodies stay in the log, written once and read by position. Everything
//! that is looked up by key is also in an index, which is written by checkpoints, records how much
//! of the log it covers, and can be rebuilt from the log.
//!
//! Reads show exactly the committed batches, which with [`Flush::Sync`] are durable.
//!
//! The broker changes its state in memory first and submits the batch under the same lock. If any
//! commit fails, the store rejects all further changes ([`Options::refused_is_fatal`]), and the
//! broker rebuilds its state from the reopened store. No change ever has to be undone.
//!
//! ```text
//! submit → commit queue → committer: write, sync, apply, complete
//!                                                   │
//! get, scan, entries ← state (commits since the last checkpoint) → checkpoint → index
//! read               ← log segments (the next one is reserved in advance)
//! ```
//!
//! On disk: `lock`, `log/<base position>.log` (see `log/segment.rs` and `log/record.rs`),
//! `confirmed` (see `log/confirmed.rs`), `spare-*` (see `log/spares.rs`) and `index/` (see
//! `rows/index.rs` and `keys/`). With [`Options::objects`] these are only a cache, and the log is
//! in an object store (see `objects/`).
//!
//! Each folder uses only those on the lines below it, which `make lint` checks:
//!
//! ```text
//! tools/                  check, repair, restore, reading a version
//! api/                    Store: open, write, read, find, truncate, export
//! objects/                the log in an object store
//! engine/                 state, admission, commit, checkpoint, recovery, truncation
//! keys/                   the index by key
//! index/                  the ordered index; the log can rebuild both
//! log/                    records and segment files
//! options/                what a store is opened with
//! rows/, disk/, bucket/   the bytes of rows; system calls; clients of object stores
//! ```

mod api;
mod bucket;
mod disk;
mod engine;
mod error;
mod index;
mod keys;
mod log;
mod objects;
mod options;
pub mod rows;
mod tools;

pub use api::Store;
pub use api::find::by_property::{KeyCounts, KeyPage};
pub use api::find::indexed::Direction;
pub use api::find::{Location, Lookup};
pub use api::read_ahead::ReadAhead;
pub use api::status::Health;
pub use api::truncate::SegmentInfo;
pub use bucket::client::Bucket;
pub use bucket::interface::{
    Creation, ObjectError, ObjectFolder, ObjectFuture, ObjectInfo, Objects, StrayClaim, TableStats,
    Tuning,
};
pub use bucket::memory::MemoryObjects;
pub use bucket::open::open_objects;
pub use bucket::options::{BucketCredentials, BucketOptions, DatabaseLimits, Replication};
pub use disk::calls::{Disk, DiskUsage, RealDisk};
pub use disk::parents::sync_parents;
pub use engine::admission::Admit;
pub use engine::commit::{Commit, Committed};
pub use engine::stats::Stats;
pub use engine::truncate::live_scan::LiveScan;
pub use engine::truncate::pinned::{PinnedBytes, Pins, QueuePins};
pub use engine::truncate::room::{ReservedSpace, TruncationNeed};
pub use engine::truncate::{Truncation, TruncationPlan};
pub use error::StoreError;
pub use keys::posting::KeyHash;
pub use keys::view::KeyCount;
pub use log::batch::Batch;
pub use log::outline::{LogOutline, PART_BYTES, SegmentContents, SegmentOutline, part_checksum};
pub use log::record::EntryMeta;
pub use objects::open::observe::{LogStatus, observe};
pub use objects::open::probe::{
    LARGE_PUT_BYTES, LISTING_DELAY_MAX, LISTING_PAUSE, probe, probe_size,
};
pub use objects::progress::Moment;
pub use objects::stats::ObjectStats;
pub use options::objects::{ObjectOptions, Ownership};
pub use options::{Drive, Flush, Options};
pub use rows::parked::ParkedMessage;
pub use rows::version::FormatVersion;
pub use rows::{Entry, Keyspace, QueueKey, Rows};
pub use tools::import::Import;
pub use tools::objects::ObjectProblem;
pub use tools::objects::inspect::LogInspection;
pub use tools::objects::repair::Salvage;
pub use tools::volume::findings::{Findings, Problem, UnknownLoss};
pub use tools::volume::inspect::Inspection;
pub use tools::volume::repair::{Additions, Repaired, finish_repair};
pub use tools::volume::replay::Replayed;

//! The store: a batch-capable key-value store whose write-ahead log is the message log.
//!
//! One verb changes it: [`Store::submit`] of a [`Batch`], atomic and, once answered, durable. Every batch is one record in an append-only
//! segmented log. Message bodies stay there, written once and read by position. What must be found again is in an index beside it, which
//! is written in checkpoints, says how much of the log it has, and can be built again from the log.
//!
//! ```text
//! submit → inbox → committer ─ write, sync ─ apply ─ answer      space: reserves the next segment
//!                                            │
//!          get, scan, entries ← state (what is committed since the last checkpoint) → checkpoint → index
//!          read ← log segments
//! ```
//!
//! On disk: `lock`, `log/<base position>.log` (`segment.rs`, `record.rs`), `index/` (`schema.rs`).

// The users' side.
mod api;
mod batch;
mod commit;
mod error;
mod options;
mod stats;
mod types;

// Committing and reading.
mod commit_queue;
mod committer;
mod delayed_counts;
mod overlay;
mod queues;
mod shared;
mod state;

// On disk.
mod checkpoint;
mod index;
mod log;

// Opening.
mod lock;
mod recovery;

// Shortening.
mod living;
mod truncate;

pub use api::Store;
pub use batch::Batch;
pub use commit::{Commit, Committed};
pub use error::StoreError;
pub use living::Living;
pub use log::disk::{Disk, DiskUsage, RealDisk};
pub use options::{Drive, Flush, Options};
pub use stats::Stats;
pub use truncate::{Cut, Held, Shortened};
pub use types::{Admit, EntryMeta, Health, SegmentInfo};

pub use crate::rows::parked::HeldRow;
pub use crate::rows::{Entry, Keyspace, QueueKey};

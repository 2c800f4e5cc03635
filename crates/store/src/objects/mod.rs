//! The log in an object store, with the store's directory as a cache.
//!
//! A commit completes when its *chunk* and all earlier ones are objects. Objects are created only
//! if their name is free, which is also how a new owner fences the old one: see `epochs.rs`.
//! `format.rs` describes every object.
//!
//! ```text
//! open:    acquire (claim, seal) → restore (index, chunks) → recovery as on a volume
//! commit:  pipeline (write) → upload (chunks) → pipeline (apply, complete)
//! then:    checkpoint → ship (parts, index files, checkpoint) → clean
//! beside:  audit (replaces lost objects); reserve (for a full bucket); journal (for the next open)
//! read:    cache, or `Away` and fetch; proof (of ownership)
//! ```

pub(crate) mod open;
pub(crate) mod read;
pub(crate) mod write;

// The objects of a log, and the requests for them.
mod client;
mod epochs;
mod format;
pub(crate) mod names;

// Checking and repairing.
mod mend;

// An open log.
mod api;
mod files;
mod journal;
pub(crate) mod link;
mod options;
mod proof;
pub(crate) mod session;
mod stats;
pub(crate) mod tasks;

pub use crate::bucket::interface::{Creation, ObjectError, ObjectFuture, ObjectInfo, Objects};
pub use crate::bucket::memory::MemoryObjects;
pub use mend::{LogInspection, ObjectProblem, Salvage};
pub use open::observe::{LogStatus, observe};
pub use open::probe::{LARGE_PUT_BYTES, LISTING_DELAY_MAX, LISTING_PAUSE, probe, probe_size};
pub use options::{ObjectOptions, Ownership};
pub use proof::Moment;
pub use stats::ObjectStats;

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
pub(crate) mod client;
pub(crate) mod epochs;
pub(crate) mod format;
pub(crate) mod names;

// An open log.
pub(crate) mod files;
pub(crate) mod journal;
pub(crate) mod link;
pub(crate) mod progress;
mod proof;
pub(crate) mod session;
pub(crate) mod stats;
pub(crate) mod tasks;

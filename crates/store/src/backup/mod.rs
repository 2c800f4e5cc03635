//! Backups: reading the log of an open store, and building a store from its segments.

pub(crate) mod export;
pub(crate) mod import;

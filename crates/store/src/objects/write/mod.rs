//! Writes a log to an object store, and removes what is obsolete there.

pub(crate) mod audit;
pub(crate) mod clean;
mod gentle;
pub(crate) mod limit;
pub(crate) mod outbox;
mod pace;
pub(crate) mod pipeline;
pub(crate) mod reserve;
pub(crate) mod ship;
pub(crate) mod snapshot;
pub(crate) mod upload;

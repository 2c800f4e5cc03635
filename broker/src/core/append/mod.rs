//! Every way into a queue.

pub(crate) mod admission;
pub(crate) mod deduplication;
pub mod delay;
pub(crate) mod priority;
pub(crate) mod send;
pub mod transactions;

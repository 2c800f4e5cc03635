//! Every row on disk: its key, its value and their versions, with one file per keyspace.
//!
//! Rows only encode and decode. The feature that owns a row adds it to a batch. `aftermath`
//! judges the rows of a damaged store for a repair.

pub mod aftermath;
pub(crate) mod cancellations;
pub(crate) mod clients;
pub mod decision;
pub(crate) mod deleted_queue;
pub(crate) mod end;
pub(crate) mod filters;
pub(crate) mod format;
pub mod group;
pub(crate) mod holder;
pub(crate) mod home;
pub(crate) mod ids;
pub(crate) mod join;
pub mod lane;
pub mod lease;
pub mod lease_state;
pub(crate) mod limits;
pub(crate) mod lite;
pub(crate) mod logs;
pub(crate) mod mark;
pub(crate) mod meta;
pub(crate) mod note;
pub(crate) mod offset;
pub(crate) mod output;
pub(crate) mod redriven;
pub(crate) mod schedule;
mod settings;
pub(crate) mod shipment;
pub(crate) mod stranded;
pub mod topic;
pub(crate) mod undue;

pub use waybill_store::rows::{Entry, Keyspace, QueueKey, parked};

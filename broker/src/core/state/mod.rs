//! Shared tables, creation on first use, and reading bodies.

pub(crate) mod attributes;
pub mod catalog;
pub(crate) mod create;
pub(crate) mod filter;
pub(crate) mod floor;
pub(crate) mod group_copies;
pub(crate) mod group_topic;
pub(crate) mod holders;
pub(crate) mod implicit;
pub(crate) mod journal;
pub(crate) mod lease_clock;
pub(crate) mod line;
pub(crate) mod lite;
pub(crate) mod notes;
pub(crate) mod objects;
pub(crate) mod queues;
pub(crate) mod record;
pub(crate) mod redrive_marks;
pub(crate) mod subscriptions;
pub(crate) mod suspects;
pub(crate) mod validate;
pub(crate) mod waiters;

//! Delivery: leasing messages to consumers, and ending or extending the leases.
//!
//! The pure [`ledger`] makes the decisions. The other modules lock it, submit its changes to the
//! store and wake waiting polls.

pub(super) mod ack;
pub(super) mod cancel;
pub(super) mod candidates;
pub(super) mod filter;
pub(crate) mod grace;
pub(super) mod group_topic;
pub(super) mod holders;
pub(super) mod journal;
pub(super) mod lease_clock;
pub mod ledger;
pub(super) mod limits;
mod line;
mod members;
pub(super) mod notes;
pub(super) mod pop;
pub(crate) mod pull;
pub(super) mod record;
pub(super) mod reset;
mod stranded;
pub(super) mod subscriptions;
pub(super) mod waiters;

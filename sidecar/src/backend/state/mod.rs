//! The queues and tables that the service owns. They make no requests themselves.

pub(super) mod arrivals;
pub(super) mod open_sends;
pub(super) mod pending_lease;
pub(super) mod pending_reports;
pub(super) mod replaced_handles;
mod sleepers;
mod slow_brokers;
pub(super) mod turns;

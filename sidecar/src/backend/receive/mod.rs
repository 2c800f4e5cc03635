//! The requests that a receive makes to brokers. `messaging` decides when to make them.

mod after_reports;
mod introduction;
pub(crate) mod loads;
pub(crate) mod permit;
mod pop;
pub(crate) mod pop_response;
mod recount;
mod silence;
mod turns;
pub(crate) mod watch;

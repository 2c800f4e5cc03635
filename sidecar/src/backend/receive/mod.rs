//! The requests that a receive makes to brokers. `messaging` decides when to make them.

mod introduction;
pub(crate) mod loads;
mod pop;
pub(crate) mod pop_response;
mod recount;
mod silence;
pub(crate) mod turns;
pub(crate) mod watch;

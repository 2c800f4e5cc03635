//! Tracks clients' receipt handles: renews them by earliest deadline, resolves them for acks and
//! releases them when a client leaves.

mod changer;
pub mod core;
mod driver;
mod manager;
mod metrics;
mod outlived_log;
mod overload_log;
mod policy;
mod releaser;
mod scrape;
mod shared;
mod ticket;
mod types;
mod work_limits;

pub use self::{
    changer::{ChangeError, Changer},
    manager::Receipts,
    policy::{
        DEFAULT_MAX_HANDLES, DEFAULT_MAX_HANDLES_PER_CLIENT, LeaseSettings, MAX_HANDLES,
        MAX_REQUESTS_PER_BROKER, Policy, group_lease_ms, initial_lease,
    },
    releaser::Releaser,
    ticket::{AckTicket, ChangeTicket},
    types::*,
};
pub use crate::batching::{Cause, LeaseChange};

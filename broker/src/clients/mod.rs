//! Clients of the broker: which are connected, and which are alive.

pub(crate) mod liveness;
pub(crate) mod registry;

//! Clients of the broker: which are connected, and which are alive.

pub(crate) mod liveness;
pub(crate) mod locks;
pub(crate) mod registry;

//! Clients of the broker: which are connected, and which are alive.

pub(crate) mod absent;
pub(crate) mod liveness;
pub(crate) mod locks;
pub(crate) mod moves;
pub(crate) mod registry;
pub(crate) mod saved;
pub(crate) mod verdict;
pub(crate) mod wrong_keys;

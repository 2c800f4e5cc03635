//! The clients that are connected to the broker itself.

pub(crate) mod absent;
pub(crate) mod locks;
pub(crate) mod moves;
pub(crate) mod registry;
pub(crate) mod saved;
pub(crate) mod wrong_keys;

//! Helpers shared by the tests.

pub(crate) mod broker;
pub(crate) mod client;
pub(crate) mod process;

/// Timeout for events that must happen, generous enough for a busy machine.
pub(crate) const PATIENCE: std::time::Duration = std::time::Duration::from_secs(60);

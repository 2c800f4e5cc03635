//! The other brokers, as they were last found.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct PeerList {
    /// The addresses that were configured.
    pub(crate) sources: BTreeSet<String>,
    /// Addresses by the name of the broker.
    pub(crate) brokers: BTreeMap<String, String>,
    /// The configured address at which the broker has last found itself.
    pub(crate) own_source: Option<String>,
    /// The number of addresses at which no broker was found.
    pub(crate) missing: usize,
    /// Set if a broker is missing: the time at which to look for it again.
    pub(crate) retry_at: Option<Instant>,
}

//! The state of a hosted log, as its port, its tenure and its moves all see it.

use std::time::Duration;

use crate::Broker;
use waybill_store::{Health, ObjectStats};

/// The field of TAKE_LOG with the epoch that the sender has sealed.
pub(super) const SEALED_EPOCH: &str = "epoch";
/// The field of TAKE_LOG with which the sender offers a log whose cache is full.
pub(super) const NEEDS_SPACE: &str = "needsSpace";
/// A put this old is an outage: by default, a sidecar has given up on its request.
pub(super) const STALL: Duration = Duration::from_secs(2);

/// The cause of a log's arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Start,
    Takeover,
    HandOver,
    HandBack,
    Manual,
}

impl Reason {
    pub(super) const ALL: [Self; 5] =
        [Self::Start, Self::Takeover, Self::HandOver, Self::HandBack, Self::Manual];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Takeover => "takeover",
            Self::HandOver => "handOver",
            Self::HandBack => "handBack",
            Self::Manual => "manual",
        }
    }
}

pub(super) fn stats(broker: &Broker) -> ObjectStats {
    broker.core().state.store().object_stats().unwrap_or_default()
}

/// Returns whether the cache's disk is full. A full bucket would be just as full for a peer.
pub(super) fn is_full(broker: &Broker) -> bool {
    broker.core().state.store().health() == Health::DiskFull && !stats(broker).is_full
}

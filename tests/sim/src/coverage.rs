//! Tracks the events that the seeds covered, since a fault that never happens proves nothing.

use std::collections::BTreeMap;

/// The events that a thousand seeds must cover.
const REQUIRED_EVENTS: [&str; 66] = [
    "acked_in_calm",
    "acks_in_drain",
    "broker_clock_steps",
    "broker_kills",
    "buffered_beyond_limit",
    "calm_drains",
    "clean_stops",
    "client_kills",
    "committed",
    "cuts",
    "dead_letters",
    "delayed",
    "downtimes",
    "drains_leave",
    "drains_release",
    "explained_group_leases",
    "explained_group_rate",
    "explained_key_leases",
    "explained_message_group",
    "explained_retry_delay",
    "explained_suspect",
    "failed_changes",
    "failed_nacks",
    "finished_in_outage",
    "flips_off",
    "flips_on",
    "forwards",
    "freezes",
    "full_consumers",
    "full_disks",
    "full_groups",
    "full_rates",
    "full_tenants",
    "half_open_closed",
    "halves",
    "hangs",
    "hollow_acks",
    "in_order",
    "in_order_again",
    "kept",
    "kept_over_flip",
    "left_by_drain",
    "lethal_dead_letters",
    "lite",
    "lite_again",
    "resumed_from_checkpoint",
    "long_outages",
    "moved_handles",
    "nacks",
    "oversized_dead_letters",
    "power_cuts",
    "recalled",
    "refused_for_space",
    "renewed",
    "renewed_over_flip",
    "repeats",
    "repeats_after_loss",
    "returned_by_drain",
    "returns_after_grace",
    "rolled_back",
    "sidecar_clock_steps",
    "sidecar_kills",
    "sidecar_restarts",
    "slow_disks",
    "waits_by_priority",
    "waits_by_share",
];

/// The events that a thousand seeds on objects must cover.
const REQUIRED_ON_OBJECTS: &[&str] = &[
    "acks_after_takeover",
    "broker_kills",
    "cache_misses",
    "committed",
    "cuts",
    "damaged_caches",
    "dead_letters",
    "decided_takeovers",
    "delayed",
    "empty_conflicts",
    "evictions",
    "fenced_owners",
    "forced_takeovers",
    "freezes",
    "hand_overs",
    "in_order_again",
    "late_requests",
    "late_responses",
    "locks_after_takeover",
    "lost_polls",
    "lost_responses",
    "lost_takeovers",
    "outages",
    "pulls_after_takeover",
    "recalled",
    "removed_parts",
    "repeats_after_loss",
    "requests_to_old_owners",
    "rolled_back",
    "throttled_requests",
];

/// The number of seeds in which each event occurred.
#[derive(Debug, Default)]
pub(crate) struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    /// Adds one seed's line of event counts.
    pub(crate) fn add(&mut self, counts: &str) {
        for what in counts.split(' ').filter_map(|count| Some(count.split_once('=')?.0)) {
            *self.0.entry(what.to_owned()).or_default() += 1;
        }
    }

    /// Formats the coverage as one line.
    pub(crate) fn summary(&self) -> String {
        self.0.iter().map(|(what, seeds)| format!("{what} {seeds}")).collect::<Vec<_>>().join(", ")
    }

    /// Returns the required events that no seed covered.
    pub(crate) fn missed(&self, on_objects: bool) -> Vec<&'static str> {
        let required = if on_objects { REQUIRED_ON_OBJECTS } else { &REQUIRED_EVENTS };
        required.iter().copied().filter(|what| !self.0.contains_key(*what)).collect()
    }
}

//! Counts and logs rejected calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;
use waybill_ops::logs::LogLimiter;

use super::AccessError;

/// Names and help texts of the metrics of the users file.
pub(super) const OF_THE_FILE: [(&str, &str); 4] = [
    ("waybill_users_reloads", "Changes of the file with the users that took effect"),
    ("waybill_users_reload_failures", "Changes of the file with the users that were refused"),
    ("waybill_users_generation", "Number of the state of the file with the users that is in force"),
    ("waybill_users_in_force", "1 while the file with the users as it is now is in force"),
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    reason: &'static str,
}

/// Counters. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Metrics {
    refused: Family<Labels, Counter>,
    limiters: Arc<Mutex<HashMap<&'static str, LogLimiter>>>,
}

impl Metrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Calls of clients refused by access control, by reason";
        registry.register("waybill_access_refused", help, self.refused.clone());
    }

    /// Records a rejected call.
    pub(super) fn refused(&self, refusal: &AccessError) {
        let reason = refusal.reason();
        self.refused.get_or_create(&Labels { reason }).inc();
        let Some(unsaid) = self.to_be_said(reason, Instant::now()) else { return };
        tracing::warn!(reason, unsaid, "a call is refused: {refusal}");
    }

    /// If a log line for `reason` is due, returns the number of lines suppressed since the last.
    fn to_be_said(&self, reason: &'static str, now: Instant) -> Option<u64> {
        self.limiters.lock().entry(reason).or_default().record(now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_log_is_not_flooded_and_nothing_is_forgotten() {
        let metrics = Metrics::default();
        let start = Instant::now();
        let said =
            |reason, seconds| metrics.to_be_said(reason, start + Duration::from_secs(seconds));
        assert_eq!(said("unsigned", 0), Some(0));
        assert_eq!((said("unsigned", 1), said("unsigned", 4)), (None, None));
        assert_eq!(said("forbidden", 4), Some(0), "each reason has its own line");
        assert_eq!(said("unsigned", 5), Some(2));
        assert_eq!((said("unsigned", 9), said("unsigned", 10)), (None, Some(1)));
    }
}

//! Counts and logs rejected calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;

use super::{AccessError, wrong_keys};
use crate::logs::LogLimiter;

/// Names and help texts of the metrics of the users file.
pub(super) const USERS_FILE: [(&str, &str); 4] = [
    ("waybill_users_reloads", "Changes of the users file that took effect"),
    ("waybill_users_reload_failures", "Changes of the users file that were rejected"),
    ("waybill_users_generation", "Generation of the effective users file"),
    ("waybill_users_in_force", "1 while the current users file is in effect"),
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    reason: &'static str,
}

crate::metrics! {
    /// Counters. Cheap to clone.
    #[derive(Clone, Debug)]
    pub(super) struct Metrics {
        /// Client calls rejected by access control, by reason
        refused: Family<Labels, Counter> = "waybill_access_refused";
    }
    unregistered {
        limiters: Arc<Mutex<HashMap<&'static str, LogLimiter>>>,
    }
}

impl Metrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        self.register_table(registry);
    }

    /// Records a rejected call.
    pub(super) fn refused(&self, refusal: &AccessError) {
        self.refused_as(None, refusal);
    }

    /// Records a rejected call that named this access key.
    pub(super) fn refused_as(&self, access_key: Option<&str>, refusal: &AccessError) {
        let reason = refusal.reason();
        self.refused.get_or_create(&Labels { reason }).inc();
        // An unknown access key is never shown: it may be a secret key in the wrong place.
        let user = access_key.filter(|_| *refusal == AccessError::WrongSignature);
        if let Some(user) = user {
            wrong_keys::record(user);
        }
        let Some(suppressed) = self.log_due(reason, Instant::now()) else { return };
        match user {
            Some(user) => tracing::warn!(
                reason,
                suppressed,
                user,
                "call rejected: {refusal}; check the secret key in the user's client"
            ),
            None => tracing::warn!(reason, suppressed, "call rejected: {refusal}"),
        }
    }

    /// If a log line for `reason` is due, returns the number of lines suppressed since the last.
    fn log_due(&self, reason: &'static str, now: Instant) -> Option<u64> {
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
        let due = |reason, seconds| metrics.log_due(reason, start + Duration::from_secs(seconds));
        assert_eq!(due("unsigned", 0), Some(0));
        assert_eq!((due("unsigned", 1), due("unsigned", 4)), (None, None));
        assert_eq!(due("forbidden", 4), Some(0), "each reason has its own line");
        assert_eq!(due("unsigned", 5), Some(2));
        assert_eq!((due("unsigned", 9), due("unsigned", 10)), (None, Some(1)));
    }
}

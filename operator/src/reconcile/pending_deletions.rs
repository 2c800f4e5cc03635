//! Tracks deletions that keep failing.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The failed deletion attempts of this operator, by resource UID.
///
/// The deletion timestamp is not used, because it comes from another machine's clock. A restart
/// resets the timer, so a deletion always gets the full timeout.
#[derive(Debug, Clone, Default)]
pub struct PendingDeletions(Arc<Mutex<HashMap<String, DeletionAttempts>>>);

#[derive(Debug)]
struct DeletionAttempts {
    first_ms: i64,
    last_ms: i64,
}

impl PendingDeletions {
    /// Records a failure and returns the time since the first. Entries idle for `forgotten` are
    /// dropped, because their resources were removed by other means.
    pub(super) fn failed(&self, uid: &str, now_ms: i64, forgotten: Duration) -> Duration {
        let mut all = self.0.lock();
        let most = i64::try_from(forgotten.as_millis()).unwrap_or(i64::MAX);
        all.retain(|_, tries| now_ms.saturating_sub(tries.last_ms) <= most);
        let tries = all
            .entry(uid.to_owned())
            .or_insert(DeletionAttempts { first_ms: now_ms, last_ms: now_ms });
        tries.last_ms = now_ms;
        Duration::from_millis(u64::try_from(now_ms.saturating_sub(tries.first_ms)).unwrap_or(0))
    }

    /// Forgets a finished deletion.
    pub(super) fn done(&self, uid: &str) {
        self.0.lock().remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn externally_deleted_resources_are_forgotten() {
        let pending_deletions = PendingDeletions::default();
        let (second, patience) = (Duration::from_secs(1), Duration::from_secs(300));
        assert_eq!(pending_deletions.failed("a", 0, patience), Duration::ZERO);
        assert_eq!(pending_deletions.failed("b", 1_000, patience), Duration::ZERO);
        assert_eq!(pending_deletions.failed("a", 300_000, patience), second * 300);
        assert_eq!(pending_deletions.0.lock().len(), 2);
        assert_eq!(pending_deletions.failed("a", 301_001, patience).as_millis(), 301_001);
        assert_eq!(pending_deletions.0.lock().len(), 1);
        pending_deletions.done("a");
        assert!(pending_deletions.0.lock().is_empty());
    }
}

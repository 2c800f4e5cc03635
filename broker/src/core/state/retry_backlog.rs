//! Bounds the memory of snoozed and retrying jobs, over all groups.
//!
//! A periodic count costs pops and acks nothing. In exchange, the limit can be exceeded by the jobs
//! that are released between two counts.

use std::num::NonZeroU32;
use std::sync::atomic::Ordering;

use tracing::warn;

use super::State;

impl State {
    /// Compares the released rows of all ledgers with `maxRetryingMessages`.
    pub fn count_retry_backlog(&self) {
        let group_topics: Vec<_> = {
            let all = self.ledgers.read();
            all.values().filter(|of| of.has_released.load(Ordering::Relaxed)).cloned().collect()
        };
        let mut jobs = 0;
        for of in &group_topics {
            let Some(ledger) = of.open_ledger() else { continue };
            let released = ledger.released_len();
            of.has_released.store(released > 0, Ordering::Relaxed);
            jobs += released;
        }
        let limit = self.config.load().max_retrying_messages;
        let reached = if jobs >= limit { u32::try_from(limit).unwrap_or(u32::MAX) } else { 0 };
        if self.retry_backlog.swap(reached, Ordering::Relaxed) == 0 && reached > 0 {
            warn!(
                jobs,
                limit,
                "queues with many snoozed and retrying jobs begin no new ones; let them run, \
                 cancel some, or raise maxRetryingMessages and the memory"
            );
        }
    }

    /// Returns the limit if the latest count has reached it.
    #[inline]
    pub(in crate::core) fn retry_backlog(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.retry_backlog.load(Ordering::Relaxed))
    }
}

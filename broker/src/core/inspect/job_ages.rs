//! How long the running jobs of a queue have been silent, for the alert on stuck workers.

use std::collections::BTreeMap;

use super::Inspector;
use crate::core::state::group_topic::GroupTopic;

/// The most running jobs whose function is looked up. Those with the longest silence come first.
const LOOKUPS_MAX: usize = 256;

impl Inspector {
    /// Returns for each function the longest time in milliseconds since the start, the progress or
    /// the checkpoint of a running attempt.
    pub(crate) fn silence_by_function(&self, of: &GroupTopic) -> BTreeMap<String, i64> {
        let mut longest = BTreeMap::new();
        let Some(ledger) = of.open_ledger() else { return longest };
        let now_ms = self.state.now();
        let mut running = Vec::new();
        for (delivery, lease) in ledger.expiring(now_ms, i64::MAX) {
            if lease.is_leased(now_ms) {
                let heard_ms = of.notes.reported_ms(delivery).unwrap_or(lease.pop_time_ms);
                running.push((heard_ms, (delivery.queue, delivery.offset)));
            }
        }
        drop(ledger);
        running.sort_unstable();
        for (heard_ms, job) in running.into_iter().take(LOOKUPS_MAX) {
            let function = self.state.function_of_job(of, job);
            longest.entry(function).or_insert((now_ms - heard_ms).max(0));
        }
        longest
    }
}

//! What the functions of each job queue have done, minute by minute, in the last hour. Pure.

use std::collections::{BTreeMap, HashMap};

use waybill_protocol::internal::function_stats::{FunctionStats, Histogram};

pub(in crate::console) const MINUTE_MS: i64 = 60_000;
const MINUTES_KEPT: i64 = 60;
/// The minutes of all functions together, of about a kilobyte each. Beyond it, the oldest go early.
const ENTRIES_MAX: usize = 30_000;
/// The outcomes of an attempt that count as a failure.
const FAILURES: [&str; 3] = ["failed", "lost", "timed_out"];

/// The attempts of one function in some period.
#[derive(Debug, Clone, Default)]
pub(in crate::console) struct Work {
    pub(in crate::console) succeeded: u64,
    pub(in crate::console) failed: u64,
    pub(in crate::console) waits: Histogram,
    pub(in crate::console) runs: Histogram,
}

impl Work {
    fn of(counters: FunctionStats) -> Self {
        let count = |outcome: &str| counters.outcomes.get(outcome).copied().unwrap_or(0);
        let succeeded = count("succeeded");
        let failed = FAILURES.into_iter().map(count).fold(0, u64::saturating_add);
        Self { succeeded, failed, waits: counters.waits, runs: counters.runs }
    }

    fn counts(&self) -> [u64; 4] {
        [self.succeeded, self.failed, self.waits.count(), self.runs.count()]
    }

    /// Returns the work since an earlier reading. A counter that has fallen began again at zero.
    fn since(&self, earlier: &Self) -> Self {
        if self.counts().into_iter().zip(earlier.counts()).any(|(now, before)| now < before) {
            return self.clone();
        }
        Self {
            succeeded: self.succeeded - earlier.succeeded,
            failed: self.failed - earlier.failed,
            waits: self.waits.since(&earlier.waits),
            runs: self.runs.since(&earlier.runs),
        }
    }

    pub(in crate::console) fn add(&mut self, other: &Self) {
        self.succeeded = self.succeeded.saturating_add(other.succeeded);
        self.failed = self.failed.saturating_add(other.failed);
        self.waits.add(&other.waits);
        self.runs.add(&other.runs);
    }
}

/// The work of one function, by the minute since 1970. Minutes without work are absent.
pub(in crate::console) type Minutes = BTreeMap<i64, Work>;

#[derive(Debug, Default)]
struct QueueRecord {
    /// The latest counters, by broker and function.
    counters: HashMap<String, HashMap<String, Work>>,
    /// Whether a broker without counters had none, as opposed to not having been asked.
    is_known: bool,
    /// The first minute that is covered.
    first_minute: i64,
    functions: BTreeMap<String, Minutes>,
}

#[derive(Debug, Default)]
pub(in crate::console) struct FunctionHistory {
    queues: HashMap<String, QueueRecord>,
    /// The first minute that is still kept.
    horizon: i64,
}

impl FunctionHistory {
    /// Notes a queue that has just been created, so that its very first jobs count.
    pub(super) fn add_new(&mut self, queue: &str, now_ms: i64) {
        self.record_of(queue, now_ms).is_known = true;
    }

    pub(super) fn knows(&self, queue: &str) -> bool {
        self.queues.contains_key(queue)
    }

    fn record_of(&mut self, queue: &str, now_ms: i64) -> &mut QueueRecord {
        let first_minute = now_ms / MINUTE_MS;
        let new = || QueueRecord { first_minute, ..QueueRecord::default() };
        self.queues.entry(queue.to_owned()).or_insert_with(new)
    }

    /// Adds a reading of some brokers' counters. `is_whole` says that no broker is missing.
    pub(super) fn record(
        &mut self,
        queue: &str,
        brokers: Vec<(String, Vec<FunctionStats>)>,
        is_whole: bool,
        now_ms: i64,
    ) {
        let record = self.record_of(queue, now_ms);
        for (broker, functions) in brokers {
            let earlier = record.counters.remove(&broker);
            // The first reading has the work of an unknown time.
            let counts = earlier.is_some() || record.is_known;
            let earlier = earlier.unwrap_or_default();
            let mut latest = HashMap::new();
            for counters in functions {
                let function = counters.function.clone();
                let total = Work::of(counters);
                let work = total.since(earlier.get(&function).unwrap_or(&Work::default()));
                if counts && work.counts() != [0; 4] {
                    let minutes = record.functions.entry(function.clone()).or_default();
                    minutes.entry(now_ms / MINUTE_MS).or_default().add(&work);
                }
                latest.insert(function, total);
            }
            record.counters.insert(broker, latest);
        }
        record.is_known |= is_whole;
    }

    /// Forgets old minutes, and the queues that no longer exist.
    pub(super) fn trim(&mut self, exists: impl Fn(&str) -> bool, now_ms: i64) {
        self.queues.retain(|name, _| exists(name));
        let now = now_ms / MINUTE_MS;
        // A clock that was set back must not leave the horizon in the future.
        self.horizon = self.horizon.clamp(now - MINUTES_KEPT + 1, now);
        loop {
            let mut entries = 0;
            for record in self.queues.values_mut() {
                record.functions.retain(|_, minutes| {
                    minutes.retain(|minute, _| *minute >= self.horizon);
                    entries += minutes.len();
                    !minutes.is_empty()
                });
            }
            if entries <= ENTRIES_MAX || self.horizon >= now {
                return;
            }
            self.horizon += 1;
        }
    }

    /// Returns the first minute that is covered, and the work of each function since then.
    pub(in crate::console) fn of(&self, queue: &str) -> Option<(i64, BTreeMap<String, Minutes>)> {
        let record = self.queues.get(queue)?;
        Some((record.first_minute.max(self.horizon), record.functions.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(history: &mut FunctionHistory, brokers: &[(&str, u64)], is_whole: bool, minute: i64) {
        let counters = |succeeded| FunctionStats {
            function: "cut".to_owned(),
            outcomes: [("succeeded".to_owned(), succeeded)].into(),
            ..FunctionStats::default()
        };
        let brokers =
            brokers.iter().map(|(name, count)| ((*name).to_owned(), vec![counters(*count)]));
        history.record("videos", brokers.collect(), is_whole, minute * MINUTE_MS);
    }

    fn successes(history: &FunctionHistory) -> Vec<(i64, u64)> {
        let (_, functions) = history.of("videos").unwrap();
        functions.values().flatten().map(|(minute, work)| (*minute, work.succeeded)).collect()
    }

    #[test]
    fn only_work_since_the_first_reading_of_each_broker_counts_also_over_a_restart() {
        let mut history = FunctionHistory::default();
        read(&mut history, &[("a", 500)], false, 1);
        read(&mut history, &[("a", 503), ("b", 900)], true, 2);
        read(&mut history, &[("a", 2), ("b", 904), ("added", 10)], true, 3);
        assert_eq!(successes(&history), [(2, 3), (3, 16)]);
    }

    #[test]
    fn a_new_queue_counts_from_zero_and_its_work_is_kept_for_an_hour() {
        let mut history = FunctionHistory::default();
        history.add_new("videos", 0);
        read(&mut history, &[("a", 5)], true, 0);
        read(&mut history, &[("a", 7)], true, 1);
        assert_eq!(successes(&history), [(0, 5), (1, 2)]);
        history.trim(|_| true, 60 * MINUTE_MS);
        assert_eq!(successes(&history), [(1, 2)]);
        history.trim(|_| false, 60 * MINUTE_MS);
        assert!(history.of("videos").is_none());
    }
}

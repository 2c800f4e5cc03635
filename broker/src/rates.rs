//! The history of the broker's counters, from which tools get rates. Pure: time is an argument.
//!
//! Counters are sampled, so that sends and receives pay nothing. A series stores only changes, and
//! older changes more coarsely.

use std::collections::HashMap;

/// Interval between samples.
pub(crate) const SAMPLE_MS: i64 = 10_000;
pub(crate) const MINUTE_MS: i64 = 60_000;
pub(crate) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;
/// The resolution of the history up to each age. Older history has a resolution of one day.
const RESOLUTIONS: [(i64, i64); 4] = [
    (MINUTE_MS, SAMPLE_MS),
    (10 * MINUTE_MS, MINUTE_MS),
    (HOUR_MS, 10 * MINUTE_MS),
    (DAY_MS, HOUR_MS),
];
/// Tools report the totals of yesterday.
const HISTORY_MS: i64 = 2 * DAY_MS;

/// The name of a series.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    /// Messages sent to a topic.
    Sent(String),
    /// Messages of a topic delivered to a group.
    Delivered(String, String),
    /// Messages of a topic that a group sent back.
    SentBack(String, String),
    AllSent,
    AllDelivered,
    /// Pulls and pops that found messages.
    Hits,
    /// Pulls and pops that found none.
    Misses,
}

/// A number of messages or requests, and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    fn since(self, earlier: Self) -> Option<Self> {
        let count = self.count.checked_sub(earlier.count)?;
        Some(Self { count, bytes: self.bytes.checked_sub(earlier.bytes)? })
    }
}

#[derive(Debug, Default)]
struct Series {
    /// The latest reading of the counter, and its time.
    reading: Option<(i64, Amount)>,
    /// Running totals with their times, oldest first.
    totals: Vec<(i64, Amount)>,
}

impl Series {
    fn total_at(&self, time_ms: i64) -> Amount {
        let found = self.totals.iter().rfind(|(at_ms, _)| *at_ms <= time_ms);
        found.map(|(_, total)| *total).unwrap_or_default()
    }

    fn add(&mut self, now_ms: i64, more: Amount) {
        let Amount { count, bytes } = self.total_at(now_ms);
        self.totals.push((now_ms, Amount { count: count + more.count, bytes: bytes + more.bytes }));
        // A total is needed only if a window can start between it and the next one.
        self.totals.dedup_by(|later, earlier| {
            let age_ms = now_ms - later.0;
            let unused =
                age_ms > HISTORY_MS || round_down(later.0 - 1, resolution(age_ms)) < earlier.0;
            if unused {
                *earlier = *later;
            }
            unused
        });
    }
}

/// All series that have counted something.
#[derive(Debug)]
pub(crate) struct Rates {
    pub(crate) started_ms: i64,
    /// The time of the latest complete sample, at which all windows end.
    pub(crate) sampled_ms: i64,
    series: HashMap<Subject, Series>,
}

impl Rates {
    pub(crate) fn new(now_ms: i64) -> Self {
        Self { started_ms: now_ms, sampled_ms: now_ms, series: HashMap::new() }
    }

    /// Records one counter of the sample at `now_ms`, a multiple of [`SAMPLE_MS`].
    pub(crate) fn record(&mut self, now_ms: i64, subject: Subject, counter: Amount) {
        if counter.count == 0 {
            return;
        }
        let sum = match subject {
            Subject::Sent(_) => Some(Subject::AllSent),
            Subject::Delivered(..) => Some(Subject::AllDelivered),
            _ => None,
        };
        let series = self.series.entry(subject).or_default();
        let (_, earlier) = series.reading.replace((now_ms, counter)).unwrap_or_default();
        // A counter restarts when its topic or group is deleted and created again.
        let more = counter.since(earlier).unwrap_or(counter);
        if more == Amount::default() {
            return;
        }
        series.add(now_ms, more);
        if let Some(sum) = sum {
            self.series.entry(sum).or_default().add(now_ms, more);
        }
    }

    /// Returns the subjects that the sample at `now_ms` has not recorded yet.
    pub(crate) fn unrecorded(&self, now_ms: i64) -> Vec<Subject> {
        let is_old = |series: &Series| series.reading.is_some_and(|(at_ms, _)| at_ms != now_ms);
        self.series.iter().filter(|(_, one)| is_old(one)).map(|(name, _)| name.clone()).collect()
    }

    /// Completes a sample, and forgets the counters that it lacks.
    pub(crate) fn complete(&mut self, now_ms: i64) {
        self.sampled_ms = now_ms;
        self.series.retain(|_, series| series.reading.is_none_or(|(at_ms, _)| at_ms == now_ms));
    }

    pub(crate) fn has(&self, subject: &Subject) -> bool {
        self.series.contains_key(subject)
    }

    /// Returns the total from the start of the broker until `time_ms`.
    pub(crate) fn total_at(&self, subject: &Subject, time_ms: i64) -> Amount {
        self.series.get(subject).map(|series| series.total_at(time_ms)).unwrap_or_default()
    }

    /// Returns the amount in about the last `length_ms`, and the exact length in seconds.
    pub(crate) fn window(&self, subject: &Subject, length_ms: i64) -> (Amount, f64) {
        let start_ms = round_down(self.sampled_ms - length_ms, resolution(length_ms));
        let amount =
            self.total_at(subject, self.sampled_ms).since(self.total_at(subject, start_ms));
        let covered_ms = (self.sampled_ms - start_ms.max(self.started_ms)).max(SAMPLE_MS);
        (amount.unwrap_or_default(), covered_ms as f64 / 1_000.0)
    }

    pub(crate) fn per_second(&self, subject: &Subject, length_ms: i64) -> f64 {
        let (amount, seconds) = self.window(subject, length_ms);
        amount.count as f64 / seconds
    }
}

fn resolution(age_ms: i64) -> i64 {
    RESOLUTIONS.iter().find(|(max, _)| age_ms <= *max).map_or(DAY_MS, |(_, step)| *step)
}

pub(crate) fn round_down(time_ms: i64, step_ms: i64) -> i64 {
    time_ms - time_ms.rem_euclid(step_ms)
}

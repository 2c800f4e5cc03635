//! Schedules calls and records their results.
//!
//! In a closed loop, for throughput, a call starts as soon as another ends. In an open loop, for
//! latency, calls start at a fixed rate regardless of response times. Latency is then measured from
//! the scheduled start, so a server that stalls is charged for every call it delayed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::histogram::Histogram;
use crate::client::CallError;
use crate::failure::Failure;

/// The label of the error that ends a measurement.
pub(super) const FOREIGN: &str = "foreign message";
/// Pause after an error, to avoid a tight loop against a server that fails fast.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

/// The last stretch of a wait uses the system timer, because tokio's counts whole milliseconds.
const PRECISE_SLEEP: Duration = Duration::from_millis(3);

/// Wakes exactly at `due`. tokio alone can be 2 ms late, which would inflate the latency.
async fn wake_at(due: Instant) {
    sleep_until(due.checked_sub(PRECISE_SLEEP).unwrap_or(due)).await;
    let rest = due.saturating_duration_since(Instant::now());
    if !rest.is_zero() {
        // The task cannot panic, and is cancelled only when the runtime shuts down.
        let _slept = tokio::task::spawn_blocking(move || sleep_precisely(rest)).await;
    }
}

/// Sleeps on the system timer, accurate to about 0.1 ms.
#[expect(
    clippy::disallowed_methods,
    reason = "runs on a blocking thread, to wake at an exact time"
)]
fn sleep_precisely(rest: Duration) {
    std::thread::sleep(rest);
}

/// The schedule of one measurement, shared by its workers.
#[derive(Debug)]
pub(crate) struct Plan {
    begin: Instant,
    /// Calls that end before this instant are warm-up.
    pub(crate) measure_from: Instant,
    until: Instant,
    /// Nanoseconds between two calls; None for a closed loop.
    interval_ns: Option<u64>,
    /// Number of the next call of an open loop.
    next: AtomicU64,
    /// Calls that may still begin; None for no limit.
    quota: Option<AtomicI64>,
    /// Ends the measurement early.
    pub(crate) stop: CancellationToken,
}

impl Plan {
    /// Starts now. `rate` is in calls per second; `count` limits the total number of calls.
    pub(crate) fn new(
        warmup: Duration,
        duration: Duration,
        rate: Option<f64>,
        count: Option<u64>,
    ) -> Self {
        let begin = Instant::now();
        Self {
            begin,
            measure_from: begin + warmup,
            until: begin + warmup + duration,
            interval_ns: rate.map(|rate| (1e9 / rate) as u64),
            next: AtomicU64::new(0),
            quota: count.map(|count| AtomicI64::new(i64::try_from(count).unwrap_or(i64::MAX))),
            stop: CancellationToken::new(),
        }
    }

    /// Waits until the next call is due and returns its scheduled start, or `None` at the end.
    pub(crate) async fn next(&self) -> Option<Instant> {
        if self.is_over() || !self.take_quota() {
            return None;
        }
        let Some(interval_ns) = self.interval_ns else {
            return Some(Instant::now());
        };
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let due = self.begin + Duration::from_nanos(interval_ns.saturating_mul(number));
        if due >= self.until {
            return None;
        }
        tokio::select! {
            () = wake_at(due) => Some(due),
            () = self.stop.cancelled() => None,
        }
    }

    /// Whether no further call should begin.
    pub(crate) fn is_over(&self) -> bool {
        self.stop.is_cancelled() || Instant::now() >= self.until
    }

    fn take_quota(&self) -> bool {
        self.quota.as_ref().is_none_or(|quota| quota.fetch_sub(1, Ordering::Relaxed) > 0)
    }

    /// Waits until the measurement is over.
    pub(crate) async fn finished(&self) {
        tokio::select! {
            () = sleep_until(self.until) => {}
            () = self.stop.cancelled() => {}
        }
    }
}

/// A failed call, with the label under which it is counted.
#[derive(Debug)]
pub(crate) struct CallFailure {
    pub(crate) label: String,
    pub(crate) failure: Failure,
}

impl From<CallFailure> for Failure {
    fn from(error: CallFailure) -> Self {
        error.failure
    }
}

impl From<CallError> for CallFailure {
    fn from(error: CallError) -> Self {
        Self { label: error.label(), failure: error.into() }
    }
}

/// One worker's results, merged with the others at the end.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Messages (or lease changes) completed in the measured period.
    pub(crate) messages: u64,
    /// Latencies in microseconds, by operation.
    pub(crate) latencies: BTreeMap<&'static str, Histogram>,
    /// Errors of the whole run, warm-up included, by label.
    pub(crate) errors: BTreeMap<String, u64>,
    /// One example of each kind of error.
    pub(crate) examples: BTreeMap<String, Failure>,
}

impl Record {
    /// Records a call that has just succeeded. `from` is its actual or scheduled start.
    pub(crate) fn done(
        &mut self,
        plan: &Plan,
        operation: &'static str,
        from: Instant,
        messages: u64,
    ) {
        let now = Instant::now();
        if now >= plan.measure_from && now <= plan.until {
            self.messages += messages;
            self.latency(operation, now.saturating_duration_since(from));
        }
    }

    /// Records a call with `count` entries, whose result lists those that have failed.
    pub(crate) async fn batch(
        &mut self,
        plan: &Plan,
        (operation, from): (&'static str, Instant),
        count: usize,
        result: Result<Vec<CallFailure>, CallFailure>,
    ) {
        match result {
            Ok(failures) => {
                self.done(plan, operation, from, count.saturating_sub(failures.len()) as u64);
                failures.into_iter().for_each(|failure| self.error(failure));
            }
            Err(error) => self.failed(error).await,
        }
    }

    /// Like [`Record::done`], but records only the latency.
    pub(crate) fn timed(&mut self, plan: &Plan, operation: &'static str, from: Instant) {
        self.done(plan, operation, from, 0);
    }

    /// Records a latency, even outside the measured period.
    pub(crate) fn latency(&mut self, operation: &'static str, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latencies.entry(operation).or_default().record(micros);
    }

    /// Records a failed call and pauses briefly.
    pub(crate) async fn failed(&mut self, error: impl Into<CallFailure>) {
        self.error(error);
        sleep(PAUSE_AFTER_ERROR).await;
    }

    /// Records an error without pausing, such as one failed entry of a batch.
    pub(crate) fn error(&mut self, error: impl Into<CallFailure>) {
        let CallFailure { label, failure } = error.into();
        *self.errors.entry(label.clone()).or_default() += 1;
        self.examples.entry(label).or_insert(failure);
    }

    /// Returns the messages of a receive, and none after an error, which it records. A foreign
    /// message ends the measurement for all workers, and the result is `None`.
    pub(crate) async fn received<T>(
        &mut self,
        plan: &Plan,
        result: Result<Vec<T>, CallFailure>,
    ) -> Option<Vec<T>> {
        match result {
            Ok(messages) => Some(messages),
            Err(error) if error.label == FOREIGN => {
                plan.stop.cancel();
                self.error(error);
                None
            }
            Err(error) => {
                self.failed(error).await;
                Some(Vec::new())
            }
        }
    }

    /// Fails if a worker received a foreign message.
    pub(crate) fn reject_foreign(&self) -> Result<(), Failure> {
        self.examples.get(FOREIGN).cloned().map_or(Ok(()), Err)
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.messages += other.messages;
        for (operation, histogram) in &other.latencies {
            self.latencies.entry(operation).or_default().merge(histogram);
        }
        for (label, count) in other.errors {
            *self.errors.entry(label).or_default() += count;
        }
        self.examples.extend(other.examples);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_count_is_a_limit() {
        let plan = Plan::new(Duration::ZERO, Duration::from_secs(3600), None, Some(2));
        assert!(plan.next().await.is_some());
        assert!(plan.next().await.is_some());
        assert_eq!(plan.next().await, None);
        assert_eq!(plan.next().await, None, "and stays one");
    }

    #[tokio::test]
    async fn a_rate_spaces_the_calls() {
        let plan = Plan::new(Duration::ZERO, Duration::from_secs(3600), Some(1_000.0), None);
        let first = plan.next().await.expect("due at once");
        let second = plan.next().await.expect("due after a millisecond");
        assert_eq!(
            second - first,
            Duration::from_millis(1),
            "due times are exact, whenever the worker wakes"
        );
        assert!(Instant::now() >= second);
    }

    #[tokio::test]
    async fn nothing_begins_after_the_end() {
        let plan = Plan::new(Duration::ZERO, Duration::from_nanos(1), Some(0.001), None);
        sleep_until(plan.until).await;
        assert_eq!(plan.next().await, None);
        let plan = Plan::new(Duration::ZERO, Duration::from_secs(3600), Some(0.001), None);
        assert!(plan.next().await.is_some());
        plan.stop.cancel();
        assert_eq!(plan.next().await, None, "stopped");
        plan.finished().await;
    }

    #[tokio::test]
    async fn only_the_measured_time_counts() {
        let warming = Plan::new(Duration::from_secs(3600), Duration::from_secs(1), None, None);
        let measuring = Plan::new(Duration::ZERO, Duration::from_secs(3600), None, None);
        let mut record = Record::default();
        record.done(&warming, "send", Instant::now(), 1);
        assert_eq!((record.messages, record.latencies.len()), (0, 0));
        record.done(&measuring, "send", Instant::now(), 3);
        record.timed(&measuring, "ack", Instant::now());
        record.error(CallError::Refused { code: 40402, message: "no".into() });
        let mut all = Record::default();
        all.merge(record);
        assert_eq!(all.messages, 3);
        assert_eq!(all.latencies.values().map(Histogram::count).collect::<Vec<_>>(), [1, 1]);
        assert_eq!(all.errors, BTreeMap::from([("TOPIC_NOT_FOUND".to_owned(), 1)]));
    }
}

//! Tells a proxy without its application from jobs that get 502 for reasons of their own. Pure.
//!
//! The two look alike until a job succeeds. A pause would hold up the good jobs behind the bad
//! ones, and going on would use up the attempts of the backlog. So a worker in doubt goes on with
//! early attempts, which show whether the application is there, and spaces out the late ones.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

/// The different jobs that get 502, with no success between them, before the worker is in doubt.
const JOBS_MIN: usize = 5;
const FIRST_GAP: Duration = Duration::from_secs(1);
/// A broker pauses a failing worker for as long. With a longer gap, this worker would snooze the
/// retries that a sound one is about to run.
const GAP_MAX: Duration = Duration::from_secs(30);

/// The answers of 502 since the last success.
#[derive(Default)]
pub(super) struct GatewayDoubt {
    /// The message ids of the first [`JOBS_MIN`] jobs.
    jobs: BTreeSet<String>,
    /// Set by the latest retry that began in doubt.
    gap: Option<Gap>,
}

/// The time after a retry in which no other one begins.
#[derive(Clone, Copy)]
struct Gap {
    length: Duration,
    end: Instant,
}

impl GatewayDoubt {
    pub(super) fn record_bad_gateway(&mut self, job: &str) {
        if !self.is_in_doubt() {
            self.jobs.insert(job.to_owned());
            if self.is_in_doubt() {
                tracing::warn!(
                    "every job gets 502, so a proxy may lack its application; spacing out retries \
                     until a job succeeds"
                );
            }
        }
    }

    pub(super) fn record_success(&mut self) {
        *self = Self::default();
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.jobs.len() >= JOBS_MIN
    }

    /// Returns the time for which a retry must be snoozed. After `None`, it counts as begun.
    pub(super) fn postpone_retry(&mut self, now: Instant) -> Option<Duration> {
        if !self.is_in_doubt() {
            return None;
        }
        let length = match self.gap {
            Some(gap) if now < gap.end => return Some(gap.end - now),
            Some(gap) => (gap.length * 2).min(GAP_MAX),
            None => FIRST_GAP,
        };
        self.gap = Some(Gap { length, end: now + length });
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_different_jobs_space_out_retries_until_a_success() {
        let mut doubt = GatewayDoubt::default();
        let mut now = Instant::now();
        for job in ["a", "b", "c", "d", "a", "b", "e"] {
            assert_eq!(doubt.postpone_retry(now), None);
            doubt.record_bad_gateway(job);
        }
        for gap_s in [1, 2, 4, 8, 16, 30, 30] {
            assert_eq!(doubt.postpone_retry(now), None);
            assert_eq!(doubt.postpone_retry(now), Some(Duration::from_secs(gap_s)));
            now += Duration::from_secs(gap_s);
        }
        assert_eq!(doubt.postpone_retry(now), None);
        doubt.record_success();
        assert_eq!(doubt.postpone_retry(now), None);
    }
}

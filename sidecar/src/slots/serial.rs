//! Sizes the pops of ordered and lite groups. Pure.
//!
//! The messages of one pop may all be of one message group, and some clients run them one after the
//! other even if they are not. Only a pop of its own is sure to get a job a thread. Pops are
//! therefore as small as they can be without their round trips slowing the consumer down.

/// The weight of a new measurement is one in this many.
const SMOOTHING: usize = 4;
/// Under `auto`, pops keep up with this many times the consumer's jobs, so that it can grow.
const HEADROOM: usize = 8;
/// Added to those jobs, so that a single stream of quick jobs comes in batches.
const SPARE_JOBS: usize = 4;
/// Before any job has ended, each pop has one more message for this many open jobs.
const JOBS_PER_MESSAGE: usize = 64;

/// The durations that decide the size of a pop. Both are sums of [`SMOOTHING`] measurements.
#[derive(Debug, Default)]
pub(super) struct SerialTimings {
    job_ms: Option<usize>,
    trip_ms: Option<usize>,
}

impl SerialTimings {
    /// Records the time from the delivery of a pop to the end of its first job.
    pub(super) fn record_job(&mut self, ms: i64) {
        self.job_ms = Some(smooth(self.job_ms, ms));
    }

    /// Records the time of an ack at its broker. Like a pop, it is one request and one commit.
    pub(super) fn record_trip(&mut self, ms: i64) {
        self.trip_ms = Some(smooth(self.trip_ms, ms));
    }

    /// Returns the size of a pop that takes a slot for each message, `quiet_ms` after an ack.
    pub(super) fn exact(&self, slots: usize, quiet_ms: i64) -> usize {
        1 + self.ends_per_trip(slots, quiet_ms).unwrap_or(0).min(slots.saturating_sub(1) / 2)
    }

    /// Returns the size of a pop that takes one slot in all.
    pub(super) fn auto(&self, open: usize) -> usize {
        let jobs = HEADROOM * (open + SPARE_JOBS);
        1 + self.ends_per_trip(jobs, 0).unwrap_or(open / JOBS_PER_MESSAGE)
    }

    /// Returns how many of these parallel jobs end during one pop.
    fn ends_per_trip(&self, jobs: usize, least_job_ms: i64) -> Option<usize> {
        let job_ms = self.job_ms?.max(smooth(None, least_job_ms));
        Some(jobs.saturating_mul(self.trip_ms?) / job_ms)
    }
}

fn smooth(sum: Option<usize>, ms: i64) -> usize {
    let ms = usize::try_from(ms.max(1)).unwrap_or(usize::MAX);
    match sum {
        Some(sum) => (sum - sum / SMOOTHING).saturating_add(ms),
        None => ms.saturating_mul(SMOOTHING),
    }
}

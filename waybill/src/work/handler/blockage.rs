//! Remembers the jobs that were stopped while their server reacted to nothing. Pure.
//!
//! One job that blocks an event loop makes all jobs beside it time out. The broker isolates the
//! culprit among suspects, but these leases have ended, so each job is reported when it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The time after a reaction in which no job needs a probe, so that a slow server gets jobs too.
const TRUSTED_FOR: Duration = Duration::from_secs(1);
/// Suspects that other workers finish never return, so further ones replace them.
const SUSPECTS_MAX: usize = 4_096;

/// Jobs are named by their message ids.
#[derive(Default)]
pub(super) struct Blockage {
    lasts: bool,
    ended_at: Option<Instant>,
    /// The jobs that were stopped while it lasts. No new one is posted meanwhile.
    stopped: BTreeSet<String>,
    /// The jobs of earlier blockages, and whether the broker has yet to learn of the last one.
    suspects: BTreeMap<String, bool>,
}

impl Blockage {
    /// Records that the server does not react, with the job that has just lost its lease there.
    pub(super) fn record_silence(&mut self, stopped: Option<&str>) {
        self.lasts = true;
        self.stopped.extend(stopped.map(str::to_owned));
    }

    pub(super) fn end(&mut self, now: Instant) {
        (self.lasts, self.ended_at) = (false, Some(now));
        let stopped = std::mem::take(&mut self.stopped);
        // A job that has timed out alone has harmed no other.
        if stopped.len() > 1 {
            while self.suspects.len() + stopped.len() > SUSPECTS_MAX
                && self.suspects.pop_first().is_some()
            {}
            self.suspects.extend(stopped.into_iter().map(|job| (job, true)));
        }
    }

    pub(super) fn lasts(&self) -> bool {
        self.lasts
    }

    pub(super) fn has_just_ended(&self, now: Instant) -> bool {
        !self.lasts && self.ended_at.is_some_and(|at| now < at + TRUSTED_FOR)
    }

    /// Returns whether a job needs a probe first. A suspect may follow the culprit's next time-out.
    pub(super) fn concerns(&self, job: &str) -> bool {
        self.lasts || self.suspects.contains_key(job)
    }

    /// Returns `true` once for each blockage in which a job was stopped with others.
    pub(super) fn take_suspicion(&mut self, job: &str) -> bool {
        self.suspects.get_mut(job).is_some_and(std::mem::take)
    }
}

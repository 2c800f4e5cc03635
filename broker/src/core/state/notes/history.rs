//! The attempts in a note: who had the job and when, and what ended each.

use waybill_protocol::job::{Attempt, ERROR_BYTES_MAX, shorten_error, without_ansi};

use crate::core::ledger::Lease;
use crate::core::state::State;
use crate::core::state::exits::WORKER_DIED;
use crate::rows::lease_state::{LeaseState, ReleaseCause};
use crate::rows::note::{JobNote, NotedAttempt};

/// The attempts that a note keeps, and the bytes of the error of each.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_ERROR_BYTES: usize = 512;
const TIMED_OUT: &str = "the job timeout ended it; see --job-timeout";
const OWN_TIMEOUT: &str = "the job timeout that its sender chose ended it; see --job-timeout";
const STALLED: &str = "it stalled, with no progress or checkpoint in time; see --stall-timeout";

/// A timeout that ends an attempt while its worker lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum TimeLimit {
    Job,
    Stall,
    /// The one that the job has instead of its queue's.
    Own,
}

impl JobNote {
    pub(in crate::core) fn attempts(&self) -> Vec<Attempt> {
        self.history.iter().map(|noted| noted.facts.clone()).collect()
    }

    fn attempt(&mut self, pop_time_ms: i64) -> Option<&mut NotedAttempt> {
        self.history.iter_mut().rfind(|noted| noted.pop == pop_time_ms)
    }

    /// Stores a worker's error, without colours and the control characters that delimit properties.
    pub(in crate::core) fn set_error(&mut self, pop_time_ms: i64, error: &str) {
        let is_unwanted = |c: char| c.is_control() && c != '\n' && c != '\t';
        let mut error = without_ansi(error).replace(is_unwanted, " ");
        if let Some(noted) = self.attempt(pop_time_ms) {
            // The worker knows only that its lease is gone.
            if noted.is_timed_out {
                let cause = match noted {
                    NotedAttempt { is_own_timeout: true, .. } => OWN_TIMEOUT,
                    NotedAttempt { is_stalled: true, .. } => STALLED,
                    _ => TIMED_OUT,
                };
                error = format!("{error}\n{cause}").trim_start().to_owned();
            }
            noted.facts.error = Some(shorten_error(&error, ATTEMPT_ERROR_BYTES));
        }
        self.error = Some(shorten_error(&error, ERROR_BYTES_MAX));
    }

    pub(in crate::core) fn set_timed_out(&mut self, pop_time_ms: i64, limit: TimeLimit) {
        if let Some(noted) = self.attempt(pop_time_ms) {
            noted.is_timed_out = true;
            noted.is_stalled |= limit != TimeLimit::Job;
            noted.is_own_timeout |= limit == TimeLimit::Own;
            self.set_error(pop_time_ms, "");
        }
    }

    /// Records a success, which replaces the end that others had presumed.
    pub(in crate::core) fn set_succeeded(&mut self, pop_time_ms: i64, date_ms: i64) {
        if let Some(noted) = self.attempt(pop_time_ms) {
            (noted.facts.ended_at, noted.facts.error) = (Some(date_ms), None);
        }
        self.error = None;
        self.add_outcome(pop_time_ms);
    }

    /// Returns whether the delivery after `row` would only continue an interrupted attempt.
    pub(in crate::core) fn resumes(&self, row: &Lease) -> bool {
        row.is_interrupted()
            || row.has_lost_sidecar()
            || self.interrupted.is_some_and(|attempt| row.counted() < attempt)
    }

    /// Returns the note for a copy on another broker, where pop times begin anew.
    ///
    /// So do the attempts, except in a job queue.
    pub(in crate::core) fn for_transfer(&self, row: &Lease, is_job_queue: bool) -> Option<Self> {
        // A job may move again before its next delivery.
        let used = row.counted().max(self.earlier_attempts.unwrap_or(0));
        let earlier_attempts = if is_job_queue && used > 0 { Some(used) } else { None };
        let unnamed = |noted: &NotedAttempt| NotedAttempt { pop: 0, ..noted.clone() };
        let note = Self {
            error: self.error.clone(),
            history: self.history.iter().map(unnamed).collect(),
            interrupted: self.resumes(row).then_some(earlier_attempts.unwrap_or(0) + 1),
            earlier_attempts,
            ..Self::default()
        };
        (note != Self::default()).then_some(Self { is_transferred: true, ..note })
    }
}

impl State {
    /// Adds a delivery to a note, with the lease time of its end if it has none yet.
    pub(in crate::core) fn note_attempt(
        &self,
        note: &mut JobNote,
        lease: &Lease,
        end_ms: Option<i64>,
    ) {
        let (pop, shift) = (lease.pop_time_ms, self.date_shift());
        if note.attempt(pop).is_none() && note.resting_pop != Some(pop) {
            let worker = self.holders.name(lease.holder);
            let facts = Attempt {
                attempt: lease.delivered_attempt(),
                worker: worker.map(|name| name.replace(char::is_control, " ")),
                started_at: pop + shift,
                ..Attempt::default()
            };
            note.history.push(NotedAttempt { pop, facts, ..NotedAttempt::default() });
            note.history.drain(..note.history.len().saturating_sub(ATTEMPTS_MAX));
        }
        if let Some(NotedAttempt { facts, .. }) = note.attempt(pop) {
            facts.ended_at = facts.ended_at.or(end_ms.map(|ms| ms.max(pop) + shift));
        }
    }

    /// Adds a delivery that is over without an ack to a note.
    pub(in crate::core) fn note_unacknowledged(&self, note: &mut JobNote, lease: &Lease) {
        use {LeaseState::*, ReleaseCause::*};
        let (pop, now_ms) = (lease.pop_time_ms, self.now());
        if lease.may_still_succeed() {
            note.allow_late_ack(pop);
        }
        let cause = match lease.state {
            // These are no attempts, and must not push any out.
            Deferred | Transferring | InDoubt | Released(Snoozed | Undelivered)
                if note.attempt(pop).is_none() =>
            {
                return;
            }
            Unconfirmed | Running { .. } if !lease.is_live(now_ms) => Some(format!(
                "its lease expired after {} s; see {}",
                lease.invisible_ms / 1_000,
                if lease.client_chose_duration {
                    "the worker's invisible duration (invisibleMs)"
                } else {
                    "--invisible-duration and --consume-timeout"
                }
            )),
            PresumedDead(_) => Some(WORKER_DIED.to_owned()),
            Released(Stopped { .. } | Interrupted { .. }) => Some("its worker stopped".to_owned()),
            _ => None,
        };
        self.note_attempt(note, lease, Some(lease.deadline_ms().min(now_ms)));
        if let Some(NotedAttempt { facts, .. }) = note.attempt(pop) {
            facts.error = facts.error.take().or(cause);
        }
    }
}

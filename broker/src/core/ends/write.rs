//! Ends a job, and withdraws an end. Both add rows to a batch under the lock of the job's ledger.
//!
//! The caller ends or restores the lease, and appends dead letter and result, in the same batch.

use waybill_protocol::job::JobState;
use waybill_store::{Admit, Batch, Store};

use super::Job;
use super::deliveries::earlier_pops;
use super::notes::JobNotes;
use super::records::Letter;
use super::redrive_marks::LetterTable;
use crate::core::ledger::Lease;
use crate::rows::end::JobEnd;
use crate::rows::note::{CancelledDelivery, JobKey, JobNote};

/// The end that a job gets.
pub(in crate::core) enum NewEnd<'a> {
    /// A success with a result. The job joins those for [`JobNotes::mark_succeeded`].
    Success { unmarked: &'a mut Vec<Job> },
    /// A success without a result, which leaves no record.
    Ack,
    /// The same, but it has overtaken a delivery or a dead letter. `note` has its outcome.
    LateAck { note: &'a JobNote, attempts: u32, date_ms: i64 },
    /// A failure or an expiry.
    Failure(Failure<'a>),
    /// Scans skip the job from this lease time on. `lease` is the one that it had.
    Cancel { now_ms: i64, lease: Option<&'a Lease> },
    /// Another broker has stored the job. `note` is given if a worker has ever had it.
    Transfer { note: Option<&'a JobNote> },
}

/// The reason why a job fails or expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::core) enum LetterCause {
    /// No attempt is left, by the count of broker or client.
    #[default]
    Attempts,
    FailedForGood,
    Expired,
    /// The job ends like an expired one, but no copy is written.
    ExpiredAndDropped,
}

impl LetterCause {
    pub(in crate::core) fn state(self) -> JobState {
        match self {
            Self::Attempts | Self::FailedForGood => JobState::Failed,
            Self::Expired | Self::ExpiredAndDropped => JobState::Expired,
        }
    }
}

/// The facts about a failure or an expiry.
pub(in crate::core) struct Failure<'a> {
    pub(in crate::core) cause: LetterCause,
    /// The job's note with its last attempt. It becomes the note for the result.
    pub(in crate::core) note: &'a mut JobNote,
    pub(in crate::core) attempts: u32,
    /// The job's last delivery.
    pub(in crate::core) lease: Option<&'a Lease>,
    /// The pop time of the delivery that has asked for this end.
    pub(in crate::core) pop_time_ms: Option<i64>,
    pub(in crate::core) has_result: bool,
    pub(in crate::core) now_ms: i64,
    pub(in crate::core) date_ms: i64,
}

/// The row of a failure, which waits for the place of its dead letter.
pub(in crate::core) struct PendingEnd {
    job: JobKey,
    row: JobEnd,
}

impl PendingEnd {
    pub(in crate::core) fn put(mut self, letter: Letter, batch: &mut Batch) {
        self.row.note.dead_letter = Some((letter.queue.topic, letter.offset));
        self.row.put(self.job, batch);
    }
}

impl JobNotes {
    /// Replaces a job's note with the records of its end, and wakes the callers that wait for it.
    ///
    /// Returns a row if the job gets a dead letter.
    pub(in crate::core) fn end_job(
        &self,
        job: Job,
        end: NewEnd<'_>,
        batch: &mut Batch,
    ) -> Option<Box<PendingEnd>> {
        let mut pending = None;
        match end {
            NewEnd::Success { unmarked } => {
                unmarked.push(job);
                self.remove(job, batch);
            }
            NewEnd::Ack | NewEnd::Transfer { note: None } => self.remove(job, batch),
            // Other workers have had the job, and only this row tells them that they are too late.
            NewEnd::LateAck { note, attempts, date_ms } => {
                let row = JobEnd::finished(attempts, date_ms, note.put_off_pops.clone());
                row.put(self.key(job), batch);
                self.remove(job, batch);
            }
            NewEnd::Transfer { note: Some(note) } => {
                let mut row = JobEnd::default();
                row.note.put_off_pops.clone_from(&note.put_off_pops);
                row.note.is_transferred = true;
                row.put(self.key(job), batch);
                self.remove(job, batch);
            }
            NewEnd::Cancel { now_ms, lease } => {
                let mut note = JobNote { cancelled_ms: Some(now_ms), ..JobNote::default() };
                if let Some(lease) = lease.filter(|lease| !lease.is_deferred()) {
                    note.cancelled_delivery = Some(CancelledDelivery {
                        pop: lease.pop_time_ms,
                        attempt: lease.delivered_attempt(),
                        was_running: lease.is_leased(now_ms),
                    });
                }
                self.put(job, note, batch);
            }
            NewEnd::Failure(failure) => pending = self.record_failure(job, failure, batch),
        }
        self.announce_end(job);
        pending
    }

    #[cold]
    fn record_failure(
        &self,
        job: Job,
        failure: Failure<'_>,
        batch: &mut Batch,
    ) -> Option<Box<PendingEnd>> {
        let Failure { cause, note, attempts, lease, pop_time_ms, has_result, now_ms, date_ms } =
            failure;
        let is_dropped = cause == LetterCause::ExpiredAndDropped;
        let mut rest = JobNote { cancelled_ms: note.cancelled_ms, ..JobNote::default() };
        // Nothing else would tell such a job from one that has succeeded.
        if is_dropped && !has_result {
            rest.cancelled_ms = Some(now_ms);
        }
        rest.is_expired = cause.state() == JobState::Expired && rest.cancelled_ms.is_some();
        if let Some(pop_time_ms) = pop_time_ms {
            note.add_outcome(pop_time_ms);
        }
        // No success replaces a worker's own verdict, or an end that stays in the note.
        if cause == LetterCause::FailedForGood || rest.cancelled_ms.is_some() {
            note.late_pops.clear();
        }
        for &pop_time_ms in &note.late_pops {
            self.expect_late_acks(pop_time_ms);
        }
        self.unmark(job, batch);
        self.put(job, rest, batch);

        let mut row = JobEnd {
            state: Some(cause.state()),
            attempts,
            ended_at: date_ms,
            note: note.clone(),
            earlier_pops: 0..0,
        };
        if let Some(lease) = lease
            && !has_result
            && cause != LetterCause::FailedForGood
        {
            row.earlier_pops = earlier_pops(lease);
        }
        if !is_dropped {
            return Some(Box::new(PendingEnd { job: self.key(job), row }));
        }
        if has_result {
            row.put(self.key(job), batch);
        }
        None
    }

    /// Makes a job's failure void, and marks its dead letter as a redrive would.
    ///
    /// The caller has found the letter unmarked under the same lock of `letters`. It then gives the
    /// job another end, or its lease back.
    pub(in crate::core) fn withdraw_end(
        &self,
        store: &Store,
        job: Job,
        letter: Letter,
        letters: &mut LetterTable,
        batch: &mut Batch,
    ) {
        letters.mark(letter.queue, store.bounds(letter.queue).0, &[letter.offset], batch);
        JobEnd::default().put(self.key(job), batch);
    }

    /// Outdates the encoded row of a job that a reset delivers again.
    ///
    /// With results, an end stands until the next. Without them, a success would not replace it.
    pub(in crate::core) fn replay_end(&self, job: JobKey, value: &[u8], batch: &mut Batch) {
        let mut row = JobEnd::default();
        if self.keeps_results() {
            row = JobEnd::decode(value).unwrap_or_default();
            row.note.late_pops.clear();
            row.earlier_pops = 0..0;
        }
        row.put(job, batch);
    }

    /// Removes the note of a job that has ended without [`Self::end_job`].
    ///
    /// A job that was skipped keeps its attempts in a row, unless it has an earlier end.
    pub(in crate::core) fn forget(&self, store: &Store, job: Job, batch: &mut Batch) {
        let earlier_state = || self.read_row(store, job).map(|row| row.and_then(|row| row.state));
        if self.marks(job, &[]).was_skipped
            // A reset may be the way out of a full disk.
            && store.admit(Admit::Append).is_ok()
            && matches!(earlier_state(), Ok(None))
        {
            let mut row = JobEnd::default();
            row.note.history = self.get(store, job).history;
            row.put(self.key(job), batch);
        }
        self.remove(job, batch);
    }
}

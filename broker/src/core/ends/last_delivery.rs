//! The last delivery of a job that has ended without a success. Its worker may still clean up.

use waybill_protocol::job::JobState;
use waybill_store::{Store, StoreError};

use super::Job;
use super::notes::JobNotes;
use super::records::Letter;

/// The delivery that a job had at its cancel, failure or expiry.
pub(in crate::core) struct LastDelivery {
    pub(in crate::core) pop_time_ms: i64,
    pub(in crate::core) attempt: u32,
    /// The time since the job's end.
    pub(in crate::core) age_ms: i64,
    /// Whether a cancel or a timeout has ended it while its function ran.
    pub(in crate::core) is_cut_off: bool,
    pub(in crate::core) letter: Option<Letter>,
}

impl JobNotes {
    /// Reads the last delivery of a job without a lease. A failure must have been committed.
    ///
    /// `now_ms` is the lease time.
    pub(in crate::core) fn last_delivery(
        &self,
        store: &Store,
        job: Job,
        (now_ms, date_ms): (i64, i64),
    ) -> Result<Option<LastDelivery>, StoreError> {
        let note = self.read(store, job)?;
        if let Some((cancelled_ms, delivery)) = note.cancelled_ms.zip(note.cancelled_delivery) {
            return Ok(Some(LastDelivery {
                pop_time_ms: delivery.pop,
                attempt: delivery.attempt,
                age_ms: now_ms.saturating_sub(cancelled_ms),
                is_cut_off: delivery.was_running,
                letter: None,
            }));
        }
        let Some(row) = self.read_row(store, job)? else { return Ok(None) };
        if !matches!(row.state, Some(JobState::Failed | JobState::Expired)) {
            return Ok(None);
        }
        Ok(row.note.history.last().map(|last| LastDelivery {
            pop_time_ms: last.pop,
            attempt: last.facts.attempt,
            age_ms: date_ms.saturating_sub(row.ended_at),
            is_cut_off: last.is_timed_out,
            letter: Letter::named_in(&row.note),
        }))
    }
}

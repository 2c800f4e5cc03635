//! The stored records of one job's end, and which of them counts.
//!
//! Memory has nothing of the rows, so the other jobs do not pay for them. A reader therefore first
//! waits for the commits before it.

use waybill_protocol::job::JobRecord;
use waybill_store::{Keyspace, QueueKey, Store, StoreError};

use super::Job;
use super::deliveries::outcomes_in_result;
use super::facts::{DeliveryFacts, End, JobFacts, Listing};
use super::mark_table::Marks;
use super::notes::JobNotes;
use crate::rows::end::{ENDS, JobEnd};
use crate::rows::note::JobNote;

/// The place of a dead letter.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Letter {
    pub(in crate::core) queue: QueueKey,
    pub(in crate::core) offset: u64,
}

impl Letter {
    /// Returns the dead letter of an encoded row of `end/`, if a late success may withdraw it.
    pub(in crate::core) fn open_in_row(value: &[u8]) -> Option<Self> {
        Self::open_in(&JobEnd::decode(value)?)
    }

    fn open_in(row: &JobEnd) -> Option<Self> {
        if row.is_open() { Self::named_in(&row.note) } else { None }
    }

    pub(super) fn named_in(note: &JobNote) -> Option<Self> {
        let (topic, offset) = note.dead_letter?;
        Some(Self { queue: QueueKey { topic, queue: 0 }, offset })
    }
}

/// The records that are found by the place of a job's message.
#[derive(Default)]
pub(in crate::core) struct EndRecords {
    pub(super) note: JobNote,
    pub(super) row: Option<JobEnd>,
    marks: Marks,
    /// The job's dead letter, if it is stored and some delivery may still withdraw it.
    open_letter: Option<Letter>,
    /// The accepted deliveries in each result that was added.
    outcomes_in_results: Vec<Option<Vec<i64>>>,
}

/// The newest records that are found by a job's id or key, and so may outlive its message.
#[derive(Default)]
pub(in crate::core) struct EndMessages {
    pub(in crate::core) result: Option<JobRecord>,
    /// It is only needed if [`EndRecords::needs_letter`] says so.
    pub(in crate::core) letter: Option<JobRecord>,
}

/// The record that has the details of an end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Row,
    Result,
    Letter,
    None,
}

/// The end that counts.
#[derive(Clone, Copy)]
pub(super) struct Finding {
    pub(super) end: End,
    pub(super) source: Source,
}

impl JobNotes {
    /// Reads the records of a job. Its marks are only found with its `message`.
    pub(in crate::core) fn read_end(
        &self,
        store: &Store,
        job: Job,
        message: Option<&[u8]>,
        is_stored: impl FnOnce(Letter) -> bool,
    ) -> Result<EndRecords, StoreError> {
        let marks = message.map(|payload| self.marks(job, payload)).unwrap_or_default();
        let row = self.read_row(store, job)?;
        let note = self.read(store, job)?;
        let letter = match &row {
            Some(row) => Letter::open_in(row),
            // Up to 0.3.0, the note of a failed job stayed in place of the row.
            None if !note.late_pops.is_empty() => Letter::named_in(&note),
            None => None,
        };
        let mut records = EndRecords { note, row, marks, ..EndRecords::default() };
        if letter.is_some_and(is_stored) {
            records.open_letter = letter;
        }
        Ok(records)
    }

    /// Returns whether a job has failed with deliveries that may still succeed.
    pub(in crate::core) fn is_end_open(&self, store: &Store, job: Job) -> bool {
        matches!(self.read_row(store, job), Ok(Some(row)) if row.is_open())
    }

    pub(super) fn read_row(&self, store: &Store, job: Job) -> Result<Option<JobEnd>, StoreError> {
        let value = store.get(Keyspace::Meta, &self.key(job).encode(ENDS))?;
        Ok(value.and_then(|value| JobEnd::decode(&value)))
    }
}

impl EndRecords {
    /// Adds one of the job's results, for the deliveries that it names.
    pub(in crate::core) fn add_result(&mut self, payload: &[u8]) {
        self.outcomes_in_results.push(outcomes_in_result(payload));
    }

    pub(in crate::core) fn open_letter(&self) -> Option<Letter> {
        self.open_letter
    }

    /// Takes note that the dead letter can no longer be withdrawn.
    pub(in crate::core) fn close_letter(&mut self) {
        self.open_letter = None;
    }

    /// Returns the open dead letter, if this delivery was the last, and only lost its lease.
    pub(in crate::core) fn letter_of_lost_lease(&self, pop_time_ms: i64) -> Option<Letter> {
        let note = &self.row.as_ref()?.note;
        let last = note.history.last()?;
        if last.pop == pop_time_ms && !last.is_timed_out && note.late_pops.contains(&pop_time_ms) {
            return self.open_letter;
        }
        None
    }

    /// Returns the note that the job had at its end, without its checkpoint.
    pub(in crate::core) fn last_note(&self) -> &JobNote {
        self.row.as_ref().map_or(&self.note, |row| &row.note)
    }

    pub(in crate::core) fn attempts(&self) -> u32 {
        self.row.as_ref().map_or(0, |row| row.attempts)
    }

    /// Returns whether the job's dead letter could decide its end, or add details to it.
    pub(in crate::core) fn needs_letter(&self, messages: &EndMessages) -> bool {
        match self.stated_end(messages) {
            Some(finding) => matches!(finding.end, End::Failed | End::Expired { .. }),
            None => self.is_blank(),
        }
    }

    fn is_blank(&self) -> bool {
        self.row.is_none() && !self.marks.has_succeeded && !self.marks.was_skipped
    }

    /// Returns the row, unless a success has followed it.
    ///
    /// A failure removes the mark of a success. So if both exist, the job has failed, was replayed
    /// by a reset, and has then succeeded.
    fn current_row(&self) -> Option<&JobEnd> {
        if self.marks.has_succeeded { None } else { self.row.as_ref() }
    }

    /// Returns the newest end that a record states with its details.
    fn stated_end(&self, messages: &EndMessages) -> Option<Finding> {
        let finding = |state, source| Some(Finding { end: End::stated(state), source });
        let result = messages.result.as_ref().map(|record| &record.status);
        // The result may be that of an earlier run, if results were switched off since.
        if let Some(row) = self.current_row()
            && let Some(state) = row.state
            && result.is_none_or(|result| result.ended_at < Some(row.ended_at))
        {
            return finding(state, Source::Row);
        }
        match (result, &messages.letter) {
            (Some(result), _) => finding(result.state, Source::Result),
            // The job's message is gone, or an older version wrote neither row nor mark.
            (None, Some(letter)) if self.is_blank() => finding(letter.status.state, Source::Letter),
            (None, _) => None,
        }
    }

    /// Ranks all records. `noted` is the end in the job's note, or the cancel of a delayed job.
    pub(super) fn rank(&self, noted: Option<End>, messages: &EndMessages) -> Finding {
        let is_transferred = self.row.as_ref().is_some_and(|row| row.note.is_transferred);
        let end = match (noted, self.stated_end(messages)) {
            // Nothing follows a cancel, so a record with another end is from before a replay.
            (Some(end), Some(stated)) if stated.end.state() == end.state() => {
                return Finding { end, source: stated.source };
            }
            (Some(end), _) => end,
            (None, Some(stated)) => return stated,
            // A job that is replayed and then skipped keeps its earlier outcome.
            (None, None) if self.marks.has_succeeded => End::Succeeded,
            (None, None) if self.marks.was_skipped => End::Skipped,
            (None, None) if is_transferred => End::Transferred,
            (None, None) => End::Unknown,
        };
        Finding { end, source: Source::None }
    }

    /// Returns what the records say about a delivery of a job that the group is past.
    pub(in crate::core) fn delivery_facts(&self, pop_time_ms: i64) -> DeliveryFacts {
        let mut end = self.rank(End::noted(&self.note), &EndMessages::default()).end;
        let last_note = self.last_note();
        let mut facts = DeliveryFacts {
            has_reported: self.note.put_off_pops.contains(&pop_time_ms),
            is_timed_out: self.note.has_timed_out(pop_time_ms)
                || last_note.has_timed_out(pop_time_ms),
            listing: self.listing(pop_time_ms),
            ..DeliveryFacts::default()
        };
        if self.open_letter.is_some() {
            facts.is_late = last_note.late_pops.contains(&pop_time_ms);
            match &self.row {
                Some(row) => {
                    facts.is_earlier = row.earlier_pops.contains(&pop_time_ms)
                        && !row.note.put_off_pops.contains(&pop_time_ms);
                }
                // Only the note of an older version names the letter.
                None => end = End::Failed,
            }
        }
        facts.job = JobFacts::passed(Some(end));
        facts
    }

    fn listing(&self, pop_time_ms: i64) -> Listing {
        if End::noted(&self.note).is_some() {
            return Listing::Unlisted;
        }
        let mut lists = Vec::from_iter(self.outcomes_in_results.iter().map(Option::as_ref));
        // Any other row only says that an earlier end is void.
        if let Some(row) = self.current_row()
            && (row.state.is_some() || row.note.is_transferred)
        {
            lists.push(Some(&row.note.put_off_pops));
        }
        if lists.iter().flatten().any(|list| list.contains(&pop_time_ms)) {
            Listing::Listed
        } else if lists.contains(&None) || (lists.is_empty() && !self.marks.was_skipped) {
            Listing::Unknown
        } else {
            Listing::Unlisted
        }
    }
}

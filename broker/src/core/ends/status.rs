//! The status of a job that has ended, from the record that counts. Pure.

use waybill_protocol::job::{JobRecord, JobState, JobStatus, SKIPPED, UNKNOWN};

use super::facts::End;
use super::records::{EndMessages, EndRecords, Finding, Source};

const SKIPPED_ERROR: &str = "it was skipped: a reset, a filter or retention has moved the group \
                             past it, and no worker has reported its end";

impl EndRecords {
    /// Completes `known`, the status from a job's message and note. The job may have outlived both.
    pub(in crate::core) fn describe(
        &self,
        known: Option<JobStatus>,
        messages: EndMessages,
        keeps_results: bool,
    ) -> Option<JobRecord> {
        let noted = match known.as_ref().map(|known| known.state) {
            Some(JobState::Cancelled) => Some(End::Cancelled),
            Some(JobState::Expired) => Some(End::Expired { is_noted: true }),
            _ => None,
        };
        let Finding { end, source } = self.rank(noted, &messages);
        let EndMessages { result, letter } = messages;
        let details = match source {
            Source::Row => add_letter(self.describe_row(known.as_ref()), letter),
            Source::Result => add_letter(result, letter),
            Source::Letter => letter,
            Source::None => None,
        };
        let details = details.map(add_start);
        let Some(known) = known else { return details };
        if let Some(mut record) = details {
            let JobStatus { queue_id, offset, position, stored_at, .. } = known;
            record.status = JobStatus { queue_id, offset, position, stored_at, ..record.status };
            return Some(record);
        }
        let mut record = JobRecord::from(JobStatus { state: end.state(), ..known });
        match end {
            End::Skipped => {
                record.cause = Some(SKIPPED.to_owned());
                record.status.error = Some(SKIPPED_ERROR.to_owned());
                // After a filter, the attempts are in the note until the next clean-up.
                let note = if self.note.history.is_empty() { self.last_note() } else { &self.note };
                record.history = note.attempts();
            }
            End::Transferred | End::Unknown if keeps_results => {
                record.cause = Some(UNKNOWN.to_owned());
            }
            _ => {}
        }
        Some(record)
    }

    fn describe_row(&self, known: Option<&JobStatus>) -> Option<JobRecord> {
        let row = self.row.as_ref()?;
        let mut record = JobRecord::from(JobStatus {
            state: row.state?,
            attempts: row.attempts,
            ended_at: Some(row.ended_at),
            error: row.note.error.clone(),
            ..known?.clone()
        });
        record.history = row.note.attempts();
        Some(record)
    }
}

/// Adds what only the dead letter has: the checkpoint, and a message that can be shown.
fn add_letter(record: Option<JobRecord>, letter: Option<JobRecord>) -> Option<JobRecord> {
    let mut record = record?;
    if let Some(JobRecord { status: letter, .. }) = letter {
        record.status.checkpoint = letter.checkpoint;
        record.status.position = letter.position;
        record.status.error = record.status.error.take().or(letter.error);
    }
    Some(record)
}

/// A job that was cancelled or has timed out has the start of its last attempt only in its history.
fn add_start(mut record: JobRecord) -> JobRecord {
    let last_start = record.history.last().map(|attempt| attempt.started_at);
    record.status.started_at = record.status.started_at.or(last_start);
    record
}

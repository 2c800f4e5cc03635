//! Tells the output of a job from that of other jobs with its id. Pure.

use waybill_protocol::job::{JobStatus, results};
use waybill_protocol::message::{StoredMessage, properties, sys_flag};

use crate::rows::output::Chunk;

/// The job whose output a reader gets.
#[derive(Debug, Clone, Copy)]
pub(super) enum Owner {
    /// The job that was sent at `born_ms`. It has written nothing before `since_ms`.
    Sent { born_ms: i64, since_ms: i64 },
    /// The job that was stored at this time. Only its result is left, which knows no other.
    Stored(i64),
    /// The broker has no record of the job any more.
    Unknown,
}

impl Owner {
    /// `record` is the job's message, or else its dead letter or its result.
    pub(super) fn of(job: &JobStatus, record: &StoredMessage) -> Self {
        if job.position.is_none() {
            let born = properties::get(&record.properties, results::BORN_AT);
            return match born.and_then(|text| text.parse().ok()) {
                Some(born_ms) => Self::Sent { born_ms, since_ms: 0 },
                None => Self::Stored(job.stored_at),
            };
        }
        let is_copy = record.topic != job.topic || record.sys_flag & sys_flag::FOR_ONE_GROUP != 0;
        let since_ms = if is_copy { 0 } else { record.store_timestamp };
        Self::Sent { born_ms: record.born_timestamp, since_ms }
    }

    /// Returns whether the job has written a chunk that was stored at `written_ms`.
    ///
    /// A chunk without an origin counts as the job's, unless it is older than the job.
    pub(super) fn has_written(self, chunk: &Chunk, written_ms: i64) -> bool {
        match (self, chunk.origin) {
            (Self::Sent { born_ms, .. }, Some(origin)) => origin.born_ms == born_ms,
            (Self::Sent { since_ms, .. }, None) => written_ms >= since_ms,
            (Self::Stored(stored_ms), Some(origin)) => origin.stored_ms == stored_ms,
            (Self::Stored(_), None) | (Self::Unknown, _) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_without_an_origin_is_hidden_only_from_a_later_job() {
        let chunk = Chunk::default();
        assert!(Owner::Sent { born_ms: 9, since_ms: 5 }.has_written(&chunk, 5));
        assert!(!Owner::Sent { born_ms: 9, since_ms: 6 }.has_written(&chunk, 5));
        assert!(Owner::Stored(6).has_written(&chunk, 5));
    }
}

//! The ends of the jobs that have failed or expired, in keyspace `Meta`.
//!
//! ```text
//! Key:   "end/" · group u32 · topic u32 · queue u32 · offset u64, big-endian
//! Value: JobEnd as JSON
//! ```
//!
//! Versions that do not know these rows ignore them, and go by the dead letters.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use waybill_protocol::job::JobState;
use waybill_store::{Batch, Keyspace};

use super::note::{JobKey, JobNote};

pub(crate) const ENDS: &[u8] = b"end/";
/// The first key after all ends.
pub(crate) const ENDS_END: &[u8] = b"end0";

/// The end of a job. Only `core::ends` reads and writes it.
///
/// A row without a state makes an earlier failure void: the job was replayed, or its failure was
/// withdrawn. Such a row also keeps the attempts of a skipped job, or records a transfer.
///
/// `Finished` is a late success in a group without results, after which other workers are too late.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct JobEnd {
    pub(crate) state: Option<JobState>,
    pub(crate) attempts: u32,
    /// In milliseconds since 1970.
    pub(crate) ended_at: i64,
    /// The job's last note, without its checkpoint.
    pub(crate) note: JobNote,
    /// Without results, no note lists the earlier deliveries. Their pop times lie in this range.
    #[serde(skip_serializing_if = "Range::is_empty")]
    pub(crate) earlier_pops: Range<i64>,
}

impl JobEnd {
    pub(crate) fn finished(attempts: u32, ended_at: i64, put_off_pops: Vec<i64>) -> Self {
        let note = JobNote { put_off_pops, ..JobNote::default() };
        Self { state: Some(JobState::Finished), attempts, ended_at, note, earlier_pops: 0..0 }
    }

    /// Returns whether the success of any delivery may still replace this end.
    pub(crate) fn is_open(&self) -> bool {
        !self.note.late_pops.is_empty() || !self.earlier_pops.is_empty()
    }

    pub(crate) fn put(&self, job: JobKey, batch: &mut Batch) {
        batch.put(Keyspace::Meta, &job.encode(ENDS), &serde_json::to_vec(self).unwrap_or_default());
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }
}

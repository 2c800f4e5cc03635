//! The records from which a job's end is known.
//!
//! It may use only `ledger`.
//!
//! - `notes`, `job_set`: the note on each job, and the bits that say which jobs have one
//! - `marks`, `mark_table`: the jobs that have succeeded or were skipped
//! - `redrive_marks`: the dead letters that are dealt with

mod job_set;
mod mark_table;
mod marks;
mod notes;
mod redrive_marks;

pub(in crate::core) use job_set::JobSet;
pub(in crate::core) use mark_table::MarkEvent;
pub(in crate::core) use notes::{AllNotes, JobNotes, JobSignals, NOTE_BYTES_MAX, keeps_results};
pub(in crate::core) use redrive_marks::{LetterTable, RedriveMarks};

/// The queue and offset of a job.
pub(in crate::core) type Job = (u32, u64);

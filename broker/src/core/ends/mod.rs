//! The records of a job's end, and the one account of what they mean.
//!
//! It may use only `ledger`. The records have different lifetimes, so any of them may be the last
//! that is left of a job:
//!
//! | Record | Written for | Lasts as long as |
//! |---|---|---|
//! | the note | a cancel, and some expiries | the job's message |
//! | a row `undue/` | the cancel of a delayed job | the delay; it then becomes a note |
//! | a row `end/` | a failure, an expiry, a late success, a transfer | the message or its letter |
//! | a mark | a success or a skip, in a group with results | the job's message |
//! | the result | every end but a skip, in such a group | the retention of the result topic |
//! | the dead letter | a failure or an expiry | the retention of the dead-letter topic |
//! | a redrive mark | a letter that was redriven, dismissed or withdrawn | the dead letter |
//!
//! - `facts`: what is known of a job and of a delivery, and the job's `state`; pure
//! - `verdict`: `judge` says whether a worker's request still counts; pure
//! - `deliveries`: the deliveries that may still speak, and the facts that memory has
//! - `records`, `status`: the stored records of one job, their ranking, and the status from them
//! - `last_delivery`: the delivery that may still write output after a cancel or a failure
//! - `write`: `end_job` and `withdraw_end`
//! - `notes`, `job_set`, `marks`, `mark_table`, `redrive_marks`: the tables

mod deliveries;
mod facts;
mod job_set;
mod last_delivery;
mod mark_table;
mod marks;
mod notes;
mod records;
mod redrive_marks;
mod status;
mod verdict;
mod write;

pub(in crate::core) use deliveries::OUTCOMES_PROPERTY;
pub(in crate::core) use facts::{End, JobFacts, state};
pub(in crate::core) use job_set::JobSet;
pub(in crate::core) use notes::{AllNotes, JobNotes, JobSignals, NOTE_BYTES_MAX, keeps_results};
pub(in crate::core) use records::{EndMessages, EndRecords, Letter};
pub(in crate::core) use redrive_marks::{LetterTable, RedriveMarks};
pub use verdict::{Obstacle, Refusal};
pub(in crate::core) use verdict::{Request, Verdict, judge, stop_reason};
pub(in crate::core) use write::{Failure, LetterCause, NewEnd, PendingEnd};

/// The queue and offset of a job.
pub(in crate::core) type Job = (u32, u64);

//! The work on notes, ends and marks that needs the catalog, the log or other tables.
//!
//! `core::ends` has the records themselves, and says what they mean.
//!
//! - `ends`: the rows that remain of failed jobs
//! - `history`: the attempts in a note
//! - `lifetime`: whether a job is unfinished, and the removal of notes that no ack has removed
//! - `marks`: the offsets that a group skips or replays

mod ends;
mod history;
mod lifetime;
mod marks;

pub(in crate::core) use self::history::TimeLimit;

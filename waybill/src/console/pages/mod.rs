//! The pages that only read.

pub(super) mod body;
pub(super) mod compose;
mod dead_letters;
mod fairness;
pub(super) mod group;
pub(super) mod group_settings;
pub(super) mod job;
mod job_output;
mod jobs;
pub(super) mod leases;
pub(super) mod lists;
mod lite;
pub(super) mod message;
pub(super) mod overview;
pub(super) mod queue;
pub(super) mod queues;
pub(super) mod schedules;
pub(super) mod search;
mod sort;
mod timeline;
pub(super) mod topic;
mod waiting;

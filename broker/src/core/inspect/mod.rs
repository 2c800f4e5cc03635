//! Read-only views for administration: counts, searches, leases and the drain report.
//!
//! It may ask `receive` and the layers below it, but not `retention`. It changes no lease.

pub(crate) mod appearance;
mod browse;
mod catalog;
pub(super) mod counts;
pub(super) mod describe;
pub(super) mod drain_report;
mod find_id;
mod history;
mod job_ages;
mod job_columns;
mod job_counts;
mod job_end;
pub(super) mod job_filter;
mod job_list;
pub(super) mod job_names;
mod job_origin;
mod job_scan;
mod job_sources;
mod job_states;
pub(crate) mod job_status;
mod job_statuses;
mod job_tally;
mod lease_page;
pub(super) mod leases;
pub(crate) mod lite;
pub(super) mod lookup;
mod member_loads;
pub(crate) mod members;
mod oldest;
pub(super) mod query;
mod readers;
mod sent_ids;
mod summary;
mod trouble;
mod unfinished;
pub(super) mod waiting;

use std::sync::Arc;

use crate::core::append::Appender;
use crate::core::receive::Receiver;
use crate::core::state::State;
use job_names::JobNames;

/// Rows per page of the console's lists.
const PAGE_MAX: usize = 2_048;

/// Answers questions about messages, leases, topics and groups.
pub struct Inspector {
    state: Arc<State>,
    append: Arc<Appender>,
    receive: Arc<Receiver>,
    job_names: JobNames,
    end_tallies: job_counts::EndTallies,
    /// One count of selected jobs runs at a time, which bounds their memory.
    tally_turn: tokio::sync::Mutex<()>,
}

impl Inspector {
    pub(super) fn new(state: &Arc<State>, append: &Arc<Appender>, receive: &Arc<Receiver>) -> Self {
        Self {
            state: Arc::clone(state),
            append: Arc::clone(append),
            receive: Arc::clone(receive),
            job_names: JobNames::default(),
            end_tallies: job_counts::EndTallies::default(),
            tally_turn: tokio::sync::Mutex::default(),
        }
    }
}

//! Read-only views for administration: counts, searches, leases and the drain report.

pub(crate) mod appearance;
mod browse;
mod catalog;
mod check;
pub(super) mod counts;
pub(super) mod describe;
pub(super) mod drain_report;
mod find_id;
mod history;
pub(super) mod job_names;
mod lease_page;
pub(super) mod leases;
pub(crate) mod lite;
pub(super) mod lookup;
pub(crate) mod members;
mod oldest;
pub(super) mod query;
mod readers;
mod summary;

/// Rows per page of the console's lists.
const PAGE_MAX: usize = 2_048;

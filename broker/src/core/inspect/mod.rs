//! Read-only views for administration: counts, searches, leases and the drain report.

pub(super) mod counts;
pub(super) mod describe;
pub(super) mod drain_report;
pub(super) mod leases;
pub(super) mod query;

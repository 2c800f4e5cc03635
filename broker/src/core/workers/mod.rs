//! The one table of workers: whether each is there, and what that means for its leases. Pure.
//!
//! Three sentences carry `docs/failures.md`. Time in which a worker cannot be heard does not count
//! against its leases. If that lasts too long, others may begin its jobs. A worker that returns
//! gets the jobs that nobody has begun.
//!
//! It may use only `ledger`, and changes no lease: `settle` carries out what it returns.
//!
//! - `table`: the entries, and the questions about them
//! - `kind`: the kinds of workers, and all times
//! - `heartbeats`, `sidecars`: what the sidecars have said of a worker, and over which connection
//! - `contact`: whether a worker is present, away or just back
//! - `reports`, `absences`, `sweep`: the events that come from sidecars, outages and the clock
//! - `deadline`: the only rule for extra time
//! - `stranded`: the copies from which leases go on after a return
//! - `sessions`, `deliveries`: the deliveries that a session takes to be its own

mod absences;
mod contact;
mod deadline;
mod deliveries;
mod heartbeats;
mod kind;
mod reports;
mod sessions;
mod sidecars;
mod stranded;
mod sweep;
mod table;

pub(in crate::core) use deadline::{Interruption, Outage, deadline};
pub(in crate::core) use deliveries::WorkerJob;
pub(in crate::core) use heartbeats::Expiry;
pub(crate) use heartbeats::Profile;
pub(in crate::core) use kind::{ADOPTION_MS, MANAGED_GRACE_MS, OVERDUE_MS, RESUME_MS, host_of};
pub(crate) use kind::{SignOfWork, WorkerKind};
pub(in crate::core) use reports::Arrival;
pub(crate) use reports::ReportSource;
pub(in crate::core) use sessions::{DeliveryKey, SessionJob};
pub(crate) use sidecars::SidecarLink;
pub use sweep::ExpiredWorker;
pub(in crate::core) use sweep::Sweep;
pub(crate) use table::Workers;

#[cfg(test)]
mod tests;

//! Retention: truncates the log by age and disk usage, but never past a pin.
//!
//! - `plan`: chooses the segments to drop; pure
//! - `uptime`: measures message age; pure
//! - `pass`, `state`: one pass over the log, and the state kept between passes
//! - `floor`, `leases`: coordination with consumers
//! - `space`: whether a transfer from another broker fits
//! - `unread`, `forecast`: reports on unread messages that are dropped, or soon will be
//!
//! # Rules
//! - Whole segments are dropped, oldest first, once their newest message is older than
//!   `fileReservedTime`. Younger ones follow while the disk exceeds `diskMaxUsedSpaceRatio` or the
//!   log exceeds `logBytesMax`. Unconsumed messages are not exempt.
//! - Only uptime counts as age, so unread messages survive downtime.
//! - A leased, delayed or half message pins its segment and all later ones. A metric counts the
//!   segments kept this way.
//! - In segments that remain only because of leases, no further messages are leased. This also
//!   applies to new and reset groups.
//! - A delayed or half message ages from its arrival in its queue. Its early log position would be
//!   dropped first when space is short, so it stays pinned for ten minutes after arrival, or for
//!   one minute on a full disk.
//! - With a topic's `reserve.time`, older messages leave their queues up to the first leased one.
//!   Their bytes are freed with their segment.
//! - The log may always use a twentieth of the disk. If other files exceed the ratio on their own,
//!   shrinking the log to nothing would not help.

pub(super) mod floor;
pub(super) mod forecast;
pub(super) mod leases;
mod pass;
mod plan;
mod space;
mod state;
pub(super) mod unread;
pub(super) mod uptime;

pub use crate::rows::meta::Uptime;
pub(crate) use pass::Retention;
pub use plan::{Pin, PinReason, Plan, Policy, TruncationCause, arrival, plan};
pub use state::RetentionReport;
pub(crate) use state::RetentionState;

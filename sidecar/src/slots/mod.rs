//! Limits the leases of each consumer to its group's slots, over all brokers and topics.
//!
//! A message in a client's buffer cannot be taken back without running twice, so it must not get
//! there. A poll reserves slots before it pops, and waits here while there are none.
//!
//! - `demand`: what a poll asks for and gets
//! - `member`: the slots of one consumer (pure)
//! - `window`: their number under `auto` (pure)
//! - `serial`: the size of a pop whose jobs run one after the other (pure)
//! - `stated`: the number that a consumer may state instead
//! - `table`: all consumers, and the guards of polls and acks

mod demand;
mod member;
mod serial;
pub mod stated;
mod table;
mod window;

pub use self::demand::{Demand, Grant, Intake, LeaseKey};
pub use self::member::{Member, Recount};
pub(crate) use self::table::{FinishGuard, PendingRecount, SlotPoll, SlotTable, hash};
pub use self::window::DEFAULT_THREADS;

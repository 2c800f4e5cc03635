//! Why a job waits. A Waybill extension.
//!
//! `reasons.rs` has one row for each reason. Commands, console, metrics, scaler and manual read the
//! rows through the methods of [`Blocked`], so a new reason needs no edit there.

mod backlog;
mod explanation;
mod members;
mod queue_words;
mod reasons;
mod row;
mod waiting;

pub use backlog::{Backlog, DrainingLoad, LimitShare, MemberLoad, SharedLimit};
pub use explanation::{
    BLOCKED, BlockedKey, BlockedMessage, EXPLAIN, Explanation, ONLY_UNFINISHED, RecentLoss,
    UnreadTopic,
};
pub use members::MemberInterest;
pub use reasons::Blocked;
pub use row::{ReasonRow, UnknownReason};
pub use waiting::{ReasonCount, Waiting};

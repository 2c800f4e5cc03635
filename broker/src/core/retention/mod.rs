//! Retention: truncates the log by age and disk usage, and moves pinned messages.
//!
//! It may use `receive` and the layers below it, but not `inspect`.
//!
//! - `space`: the one account of space, which decides what goes and who waits; pure
//! - `measure`: the facts for that account
//! - `uptime`: measures message age; pure
//! - `pass`, `state`: one pass over the log, and the state kept between passes
//! - `pins`, `failed`, `awaited`: the queued messages, dead letters and results to keep
//! - `ids`: the chosen ids of jobs whose results are dropped early
//! - `output`: the text that jobs write, which stays as long as they do
//! - `lanes`: waiting jobs that would pin the finished ones after them
//! - `lite_expiry`, `lite_unread`: idle lite topics, and the unread messages of lite groups
//! - `leases`: coordination with consumers
//! - `purge`: removes a topic's messages on request
//! - `unread`: reports on the unfinished messages that a topic has chosen to drop
//!
//! # Rules
//! - Whole segments are dropped, oldest first, once their newest message is older than
//!   `fileReservedTime`. Younger ones follow while the disk exceeds `diskMaxUsedSpaceRatio` or the
//!   log exceeds `logBytesMax`. Pinned messages are exempt.
//! - Only uptime counts as age, so unread messages survive downtime.
//! - Leased, delayed and half messages are pinned, and so are unfinished messages and dead letters,
//!   unless their topic drops them. The store copies them out of the segments that it drops.
//! - A moved message whose lease has expired stays pinned for one more retention time, unless the
//!   log cannot keep within its space otherwise.
//! - Segments that mostly consist of pinned messages stay, until enough follows them that is free.
//!   If the log then exceeds its space, the largest topics that keep unfinished messages refuse
//!   sends. If delayed messages exceed the disk's limit, further ones are refused.
//! - A delayed or half message ages from its arrival in its queue. While space is short, it gives
//!   way once all groups have finished it.
//! - A message is dropped for space only by truncations that fit on the disk and gain some. None
//!   begins before the files of the last one are gone.
//! - With a topic's `reserve.time`, older messages leave their queues up to the first leased one.
//!   Their bytes are freed with their segment.
//! - The log may always use a twentieth of the disk. If other files exceed the ratio on their own,
//!   shrinking the log to nothing would not help.

mod awaited;
mod failed;
mod ids;
mod kept_results;
mod lanes;
mod leases;
mod lite_expiry;
mod lite_unread;
mod measure;
mod output;
mod pass;
mod pins;
mod purge;
pub mod space;
mod state;
mod unread;
mod uptime;

use std::sync::Arc;

use crate::core::append::Appender;
use crate::core::settle::Settler;
use crate::core::state::State;

pub use crate::rows::meta::Uptime;
pub(crate) use pass::Retention;
pub use space::{PinReason, Policy};
pub use state::RetentionReport;
pub(crate) use state::RetentionState;

/// Derives the retention policy from the configuration.
fn policy(retainer: &Retainer) -> Policy {
    let config = retainer.state.config.load();
    Policy {
        age_ms: i64::try_from(config.file_reserved_time.saturating_mul(3_600_000))
            .unwrap_or(i64::MAX),
        // A full cache drops files, never messages.
        disk_max_percent: if retainer.state.store.has_objects() {
            100
        } else {
            config.disk_max_used_space_ratio
        },
        log_bytes_max: config.log_bytes_max,
    }
}

/// Drops old messages, and keeps the pinned ones.
pub struct Retainer {
    state: Arc<State>,
    append: Arc<Appender>,
    settle: Arc<Settler>,
    output: output::Progress,
}

impl Retainer {
    pub(super) fn new(state: &Arc<State>, append: &Arc<Appender>, settle: &Arc<Settler>) -> Self {
        Self {
            state: Arc::clone(state),
            append: Arc::clone(append),
            settle: Arc::clone(settle),
            output: output::Progress::default(),
        }
    }
}

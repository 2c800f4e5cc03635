//! Every end or change of a lease that a consumer, an administrator or a timer asks for.
//!
//! It may use `append`, `state`, `ends`, `workers` and `ledger`, and delivers nothing.
//!
//! - `outcome`, `apply`, `statements`: what can become of a lease, and the function that does it
//! - `ack`, `reports`, `forward`, `send_back`, `release`, `last_attempts`: choose outcomes
//! - `ends`, `dead_letters`, `results`, `origin`, `attempts`: the other rows that an outcome writes
//! - `late_outcomes`: requests about a job that has ended, whose success may withdraw a dead letter
//! - `causes`: jobs that no worker knows, or that keep getting stuck
//! - `expiry`: jobs that have not begun by their deadline
//! - `slow_pops`: leases whose first write is slow
//! - `buffer_time`: leases whose jobs may be stuck in a buffer
//! - `write_watch`: the time that writes take
//! - `pace`: checkpoints that outrun retention
//! - `stalls`: attempts whose reports have ceased
//! - `own_settings`, `retry_delays`: a job's own retries and timeout; backoff and jitter
//! - `heartbeats`, `sessions`: the news of workers, and the news for them
//! - `grace`, `absence`, `comeback`, `adoption`: keep leases through an outage, or give them back

mod absence;
mod ack;
mod adoption;
pub(crate) mod apply;
mod attempts;
mod buffer_time;
mod causes;
mod comeback;
pub(crate) mod dead_letters;
pub(crate) mod ends;
pub(crate) mod expiry;
pub(crate) mod forward;
pub(crate) mod grace;
mod heartbeats;
mod last_attempts;
pub(crate) mod late_outcomes;
pub(crate) mod origin;
pub(crate) mod outcome;
mod own_settings;
mod pace;
mod release;
mod reports;
pub(crate) mod results;
mod retry_delays;
pub(crate) mod send_back;
mod sessions;
mod slow_pops;
mod stalls;
mod statements;
pub(crate) mod write_watch;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::core::append::Appender;
use crate::core::ledger::stalls::StallWatch;
use crate::core::state::State;
use last_attempts::LastAttempts;
use pace::CheckpointPace;

/// Ends and changes leases.
pub struct Settler {
    state: Arc<State>,
    append: Arc<Appender>,
    last_attempts: LastAttempts,
    pub(super) pace: CheckpointPace,
    /// By group. It is locked before any ledger.
    stalls: Mutex<BTreeMap<u32, StallWatch>>,
    /// No other lock is taken under this one.
    timed_attempts: Mutex<own_settings::TimedAttempts>,
    /// From the latest sample.
    write_delay: Mutex<write_watch::WriteDelay>,
}

impl Settler {
    pub(super) fn new(state: &Arc<State>, append: &Arc<Appender>) -> Self {
        Self {
            state: Arc::clone(state),
            append: Arc::clone(append),
            last_attempts: LastAttempts::default(),
            pace: CheckpointPace::default(),
            stalls: Mutex::default(),
            timed_attempts: Mutex::default(),
            write_delay: Mutex::default(),
        }
    }
}

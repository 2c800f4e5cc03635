//! Measures how long writes take, to tell a slow disk from one that hangs.
//!
//! Callers wait longer for a slow disk, so that work goes on at its pace. A write that outlasts
//! even that wait is an outage. Sampling keeps the measurement out of the path of each write.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;
use tracing::warn;
use waybill_protocol::internal::EXTRA_WAIT_MS_MAX;
use waybill_store::{Commit, Store};

use super::Settler;

/// The interval between calls of [`Settler::watch_outage`].
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Writes that are rejected or delayed for this long are an outage.
pub(super) const BLOCKED_MS: i64 = 2_000;
const WARNING_INTERVAL_S: u64 = 60;

/// The pace of the store. Both times are 0 while it is quick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteDelay {
    /// The age of the oldest write that is known to be unfinished.
    pub(super) pending_ms: i64,
    /// The time that callers should add to their timeouts, judging by the last finished write.
    pub(super) extra_wait_ms: u32,
}

impl WriteDelay {
    /// A disk that is steadily slow does not count, or no lease on it would ever expire.
    pub(super) fn is_hanging(self) -> bool {
        self.pending_ms >= BLOCKED_MS + i64::from(self.extra_wait_ms)
    }
}

impl Settler {
    /// Returns the time that callers should add to their timeouts, or `None` if writes are quick.
    pub(crate) fn extra_wait_ms(&self) -> Option<u32> {
        let delay = *self.write_delay.lock();
        if delay.is_hanging() { Some(0) } else { Some(delay.extra_wait_ms).filter(|ms| *ms > 0) }
    }
}

/// The state between two samples.
#[derive(Debug, Default)]
pub(crate) struct WriteWatch {
    /// Completes with the writes that were pending at its time.
    barrier: Option<(Commit, Instant)>,
    delay: WriteDelay,
    log_end: u64,
    warned_at: Option<Instant>,
}

impl WriteWatch {
    /// Returns the current delay. Call it every [`WATCH_INTERVAL`].
    pub(crate) fn sample(&mut self, store: &Store) -> WriteDelay {
        if let Some((barrier, since)) = &mut self.barrier
            && !is_complete(barrier)
        {
            self.delay.pending_ms = since.elapsed().as_millis().try_into().unwrap_or(i64::MAX);
            self.warn();
            return self.delay;
        }
        // An idle store says nothing new about its disk.
        if std::mem::replace(&mut self.log_end, store.log_end()) != self.log_end {
            self.delay.extra_wait_ms = extra_wait_ms(self.delay.pending_ms);
        }
        self.delay.pending_ms = 0;
        self.barrier = Some((store.barrier(), Instant::now()));
        self.delay
    }

    fn warn(&mut self) {
        let waited_ms = self.delay.pending_ms;
        if waited_ms >= BLOCKED_MS
            && self.warned_at.is_none_or(|at| at.elapsed().as_secs() >= WARNING_INTERVAL_S)
        {
            self.warned_at = Some(Instant::now());
            warn!(waited_ms, "writes are slow and calls wait for them; check the disk or store");
        }
    }
}

fn is_complete(barrier: &mut Commit) -> bool {
    // A task that has used up its budget would find every channel empty.
    unconstrained(barrier).now_or_never().is_some()
}

/// Returns the extra wait after a write that was last seen unfinished at this age.
fn extra_wait_ms(pending_ms: i64) -> u32 {
    if pending_ms == 0 {
        return 0;
    }
    // The next write may have to wait for a running sync before its own.
    let wait_ms = 2 * (u128::from(pending_ms.unsigned_abs()) + WATCH_INTERVAL.as_millis());
    u32::try_from(wait_ms).unwrap_or(u32::MAX).min(EXTRA_WAIT_MS_MAX)
}

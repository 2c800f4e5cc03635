//! Slows checkpoints that outrun retention on a disk that is tight for them.
//!
//! They would take the space that a truncation needs to free the replaced ones. Only the answer
//! waits, so nothing is refused or stored later.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::Settler;
use super::outcome::Effect;
use crate::error::BrokerError;

/// The longest delay, whatever the caller allows. The write counts towards it.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// A worker whose lease ends sooner needs its answer, to extend the lease in time.
const LEASE_LEFT_MIN_MS: i64 = 10_000;

/// The end of the log from which checkpoints wait for the next retention pass.
#[derive(Default)]
pub(in crate::core) struct CheckpointPace(watch::Sender<Option<u64>>);

impl CheckpointPace {
    pub(in crate::core) fn set_limit(&self, limit: Option<u64>) {
        self.0.send_replace(limit);
    }

    /// Delays the answer to a request that arrived at `began`, and took the log to `log_end`.
    async fn wait(&self, began: Instant, allowed: Duration, log_end: u64) {
        let mut limit = self.0.subscribe();
        let is_within = limit.wait_for(|limit| limit.is_none_or(|limit| log_end < limit));
        drop(timeout_at(began + allowed.min(DELAY_MAX), is_within).await);
    }
}

impl Settler {
    /// Delays the answer to checkpoints, until at most `allowed` after their request `began`.
    pub(crate) async fn pace_answer(
        &self,
        began: Instant,
        allowed: Duration,
        effects: &[Result<Effect, BrokerError>],
    ) {
        let now_ms = self.state.now();
        if effects.iter().all(|it| it.as_ref().is_ok_and(|it| can_wait(it, now_ms))) {
            self.pace.wait(began, allowed, self.state.store.log_end()).await;
        }
    }
}

/// Returns whether a late answer leaves the worker enough of its lease.
fn can_wait(effect: &Effect, now_ms: i64) -> bool {
    matches!(effect, Effect::Changed { pop_time_ms, invisible_ms }
        if pop_time_ms + invisible_ms - now_ms >= LEASE_LEFT_MIN_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_checkpoint_beyond_the_limit_waits_for_the_next_pass_but_at_most_a_second() {
        for (limit, next, allowed_ms, expected_ms) in [
            (None, None, 5000, 0),
            (Some(101), None, 5000, 0),
            (Some(100), None, 5000, 300),
            (Some(100), Some(200), 5000, 300),
            (Some(100), Some(100), 5000, 1000),
            (Some(100), Some(100), 250, 250),
        ] {
            let (pace, began) = (CheckpointPace::default(), Instant::now());
            pace.set_limit(limit);
            let answer = async {
                pace.wait(began, Duration::from_millis(allowed_ms), 100).await;
                assert_eq!(began.elapsed().as_millis(), expected_ms, "{limit:?}, then {next:?}");
            };
            let pass = async {
                tokio::time::sleep(Duration::from_millis(300)).await;
                pace.set_limit(next);
            };
            tokio::join!(answer, pass);
        }
    }
}

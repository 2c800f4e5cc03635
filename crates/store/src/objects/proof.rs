//! Proves to readers that no other broker had begun to serve the log at a given moment.
//!
//! A successor claims the next epoch and seals this one before it serves. Two facts from after the
//! moment therefore rule it out: a confirmed chunk, or a *check* that finds no such claim. A check
//! is a read, which is faster and cheaper than a put. One runs at a time, for all readers.

use std::sync::Arc;

use tokio::time::Instant;

use super::link::Link;
use super::names;
use super::progress::{EpochProgress, Moment};

impl Link {
    /// Waits for a proof. Returns false if the next epoch has a claim instead.
    pub(crate) async fn is_unclaimed(self: &Arc<Self>, moment: Moment) -> bool {
        loop {
            let is_due =
                |now: EpochProgress| now.proves(moment) || now.checks.pending_since.is_none();
            let progress = self.wait_until(is_due).await;
            if progress.proves(moment) || progress.checks.found_claim {
                return progress.proves(moment);
            }
            self.start_check();
        }
    }

    /// Starts a check, unless another reader has just done so.
    fn start_check(self: &Arc<Self>) {
        let mut is_first = false;
        self.update(|EpochProgress { checks, .. }| {
            is_first = checks.pending_since.is_none();
            if is_first {
                checks.begun += 1;
                checks.pending_since = Some(Instant::now());
            }
        });
        if is_first {
            self.tasks.spawn(self.clone().check());
        }
    }

    async fn check(self: Arc<Self>) {
        let name = names::claim(self.claim.epoch + 1);
        let claim = self.client.without_deadline().read(&name, 0).await;
        self.update(|EpochProgress { checks, .. }| {
            checks.pending_since = None;
            match claim {
                Ok(None) => checks.passed = checks.begun,
                Ok(Some(_)) => checks.found_claim = true,
                Err(_) => {}
            }
        });
    }
}

//! Reads a volume's old records again, so that damage shows before a consumer needs them.

use std::sync::Arc;
use std::time::Duration;

use tracing::error;
use waybill_store::StoreError;

use crate::Broker;

/// The shortest pause between two segments, which bounds the load on the disk.
const PAUSE_MIN_MS: u64 = 1_000;
/// The longest wait before a changed setting or a grown log is noticed.
const PAUSE_MAX: Duration = Duration::from_secs(60);

impl Broker {
    /// Verifies the segment whose turn it is, every `verifyLogEvery` divided by their number.
    pub(crate) async fn verify_log(self: Arc<Self>) {
        let mut verified_ms = self.core().state.date().cast_unsigned();
        loop {
            let (core, period_ms) = (self.core(), self.effective_config().verify_log_every);
            let segments = core.state.store().outline().map_or(0, |log| log.segments.len() as u64);
            let pause_ms = (period_ms / segments.max(1)).max(PAUSE_MIN_MS);
            // The turn follows from the date, so a broker that restarts often covers its log too.
            let now_ms = core.state.date().cast_unsigned();
            if period_ms > 0 && now_ms / pause_ms != verified_ms / pause_ms {
                self.verify_segment(now_ms / pause_ms).await;
            }
            verified_ms = now_ms;
            drop(core);
            let pause = tokio::time::sleep(Duration::from_millis(pause_ms).min(PAUSE_MAX));
            if self.stopping().run_until_cancelled(pause).await.is_none() {
                return;
            }
        }
    }

    async fn verify_segment(&self, turn: u64) {
        let store = self.core().state.store().clone();
        let verified = tokio::task::spawn_blocking(move || store.verify_segment(turn)).await;
        if let Ok(Err(error @ (StoreError::Corrupt { .. } | StoreError::Io { .. }))) = verified {
            self.metrics.damaged_message();
            error!(%error, "the log is damaged; stop the broker and run waybill store check");
        }
    }
}

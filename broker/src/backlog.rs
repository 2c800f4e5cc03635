//! Indexes the messages of an older version by id and key, while the broker serves.

use std::time::Duration;

use tracing::{info, warn};

use crate::Broker;
use crate::error::BrokerError;

/// The pause between two steps, which leaves most of a core to clients.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// The pause after an error, and between checks: a reopened store may have lost its last steps.
const LONG_PAUSE: Duration = Duration::from_secs(10);
/// The pause between two looks for jobs that the index lacks. A search reads those meanwhile.
const JOBS_PAUSE: Duration = Duration::from_secs(5);

impl Broker {
    /// Indexes the jobs that an older version has stored, or that have come from the timer.
    ///
    /// # Errors
    /// The store cannot be read. The call can be retried.
    pub async fn index_stored_jobs(&self) -> Result<(), BrokerError> {
        let missing = self.core().state.unindexed_jobs();
        let mut outcome = Ok(());
        for (queue, property) in missing {
            while !self.is_stopping() {
                let step = self.core().state.index_jobs(queue, &property).await;
                if !matches!(step, Ok(true)) {
                    outcome = outcome.and(step.map(drop));
                    break;
                }
                tokio::time::sleep(STEP_PAUSE).await;
            }
        }
        outcome
    }

    /// Runs until the broker stops.
    pub(crate) async fn index_jobs(&self) {
        while self.stopping().run_until_cancelled(tokio::time::sleep(JOBS_PAUSE)).await.is_some() {
            if let Err(error) = self.index_stored_jobs().await
                && !self.is_stopping()
            {
                warn!(%error, "cannot index stored jobs, retrying");
            }
        }
    }

    /// Runs until the broker stops.
    pub(crate) async fn index_older_messages(&self) {
        let mut is_running = false;
        loop {
            let (core, mut pause) = (self.core(), LONG_PAUSE);
            if !core.state.store().is_indexed(None) {
                if !std::mem::replace(&mut is_running, true) {
                    let messages = core.state.store().unindexed_messages();
                    info!(messages, "indexing the ids and keys of stored messages");
                }
                match core.inspect.index_backlog().await {
                    Ok(true) => pause = STEP_PAUSE,
                    Ok(false) => {
                        is_running = false;
                        info!("all stored messages are indexed by id and key");
                    }
                    Err(_) if self.is_stopping() => {}
                    Err(error) => warn!(%error, "cannot index stored messages, retrying"),
                }
            }
            drop(core);
            if self.stopping().run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }
}

//! Repeats the decision on a transaction while its broker is unavailable.
//!
//! Flink's committer never repeats a decision, and answers the later check with a rollback. So
//! whoever passes its decision on retries in its place. A repeated decision has no second effect.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use waybill_ops::logs::LogLimiter;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

/// Time for which a decision waits for its broker. It covers a restart or a takeover.
const DECISION_WAIT_MS: i64 = 60_000;
const PAUSE: Duration = Duration::from_millis(500);

/// The decisions of one process that wait for their brokers.
#[derive(Debug)]
pub struct DecisionRetries {
    waiting: Semaphore,
    waiting_max: usize,
    log: Mutex<LogLimiter>,
}

impl DecisionRetries {
    /// Allows half as many as a connection has `requests`, so that its others still get through.
    #[must_use]
    pub fn new(requests: usize) -> Self {
        let waiting_max = requests / 2;
        Self { waiting: Semaphore::new(waiting_max), waiting_max, log: Mutex::default() }
    }

    /// Repeats `attempt` until it succeeds, the wait is over or the process `is_stopping`.
    ///
    /// # Errors
    /// A sentence that names the transaction, the broker and the last attempt's reason.
    pub async fn run<T, F: Future<Output = Result<T, String>>>(
        &self,
        (decision, broker): (&Command, &str),
        now_ms: impl Fn() -> i64,
        is_stopping: impl Fn() -> bool,
        attempt: impl Fn() -> F,
    ) -> Result<T, String> {
        let deadline_ms = now_ms() + DECISION_WAIT_MS;
        let mut permit = None;
        loop {
            let error = match attempt().await {
                Ok(done) => return Ok(done),
                Err(reason) => format!(
                    "cannot forward the decision on transaction {:.64} to broker {broker:.127}: \
                     {reason}",
                    decision.ext.get("msgId").unwrap_or_default()
                ),
            };
            permit = permit.or_else(|| self.waiting.try_acquire().ok());
            if permit.is_none() {
                return Err(format!("{error}, and {} others are waiting", self.waiting_max));
            }
            if is_stopping() || now_ms() >= deadline_ms {
                return Err(error);
            }
            if let Some(suppressed) = self.log.lock().record(Instant::now()) {
                tracing::warn!(
                    error,
                    suppressed,
                    "a transaction's broker is unavailable, retrying"
                );
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Returns a broker's last word on a request.
///
/// # Errors
/// The reason why it has given none. A later call may succeed.
pub fn final_response(result: Result<Command, impl ToString>) -> Result<Command, String> {
    let answer = result.map_err(|error| error.to_string())?;
    if is_final(&answer) { Ok(answer) } else { Err(answer.remark.unwrap_or_default()) }
}

/// Returns whether a retry would not change the response.
#[must_use]
pub fn is_final(answer: &Command) -> bool {
    !matches!(answer.code, response::SERVICE_NOT_AVAILABLE | response::SYSTEM_BUSY)
}

//! Stores a job at another broker if its first one does not respond.
//!
//! A library would repeat such a send with `once`, which needs the very broker that is silent. The
//! sidecar tries that too, but only for a few seconds. A broker that stands still for longer drops
//! the first request, so only a job that it had stored before can then exist twice.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use waybill_protocol::internal::job_queue::is_queue_topic;

use super::RepeatCheck;
use crate::backend::error::BackendError;
use crate::backend::service::MessageService;
use crate::backend::types::{SendRequest, SendResult};

/// The time from the first try in which a repeat needs all brokers. A broker notices a standstill
/// of three seconds.
const EXACT_TIME: Duration = Duration::from_secs(4);
/// The time that a broker may need to find out that another one is silent.
const CHECK_TIME: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);

impl MessageService {
    /// Returns whether any broker would do for a send. A log in an object store is soon back, and
    /// then gives the exact answer.
    pub(crate) fn can_change_broker(&self, request: &SendRequest) -> bool {
        let routes = &self.inner.routes;
        let topic = &request.topic;
        request.message_group.is_none()
            && !routes.logs_can_move()
            && routes.is_spread(topic)
            && self.inner.topics.peek(topic).is_some_and(|known| is_queue_topic(&known.attributes))
    }

    /// Awaits the `first` try of a request, and repeats that if its broker stands still.
    pub(crate) async fn repeat_after(
        &self,
        first: impl Future<Output = Result<SendResult, BackendError>>,
        mut request: SendRequest,
    ) -> Result<SendResult, BackendError> {
        let exact_until = Instant::now() + EXACT_TIME;
        let doubt = match first.await {
            Err(doubt @ (BackendError::Timeout | BackendError::Silent(_))) => doubt,
            // A broker that has crashed is soon back, and the library's repeat then finds the job.
            other => return other,
        };
        request.timeout = request.timeout.saturating_add(CHECK_TIME);
        loop {
            let is_exact = Instant::now() < exact_until;
            let check = if is_exact { RepeatCheck::Id } else { RepeatCheck::IdIfPossible };
            match Box::pin(self.store(&request, check)).await {
                Ok(mut stored) => {
                    // The caller has sent it only once.
                    stored.receipts.iter_mut().for_each(|receipt| receipt.is_repeat = false);
                    return Ok(stored);
                }
                Err(error) if is_exact && error.is_retryable() => sleep(PAUSE).await,
                // The error of a repeat could claim that nothing was stored.
                Err(_) => return Err(doubt),
            }
        }
    }
}

//! The receipt manager's interface to brokers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use waybill_protocol::handle::ReceiptHandle;

use super::releaser::Releaser;
use crate::batching::LeaseChange;

/// The reason a lease was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ChangeError {
    /// The handle names no live delivery (expired, acked, topic or group deleted). Final.
    #[error("gone")]
    Gone,
    /// The broker is overloaded. Retried.
    #[error("busy")]
    Busy,
    /// The request timed out. Retried.
    #[error("timeout")]
    Timeout,
    /// The broker cannot be reached. Retried.
    #[error("unavailable")]
    Unavailable,
    /// The broker returned another error or omitted this entry. Retried.
    #[error("other")]
    Other,
    /// The broker forbids or does not support the request. Final, but the handle may still be
    /// acked.
    #[error("refused")]
    Refused,
}

impl ChangeError {
    /// All variants in discriminant order.
    pub const ALL: [Self; 6] =
        [Self::Gone, Self::Busy, Self::Timeout, Self::Unavailable, Self::Other, Self::Refused];

    /// Returns the metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Busy => "busy",
            Self::Timeout => "timeout",
            Self::Unavailable => "unavailable",
            Self::Other => "other",
            Self::Refused => "refused",
        }
    }
}

/// Changes leases at a broker; implemented by the backend.
#[async_trait]
pub trait Changer: Send + Sync + 'static {
    /// Changes leases of one group and topic, in one request if possible. Returns a result per
    /// entry, in order.
    ///
    /// All handles name the same broker and the same kind of topic (normal, or retry v1 or v2).
    async fn change_invisible(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        changes: Vec<LeaseChange>,
    ) -> Vec<Result<ReceiptHandle, ChangeError>>;

    /// Acknowledges deliveries whose client could not. Returns a result per handle, in order.
    async fn acknowledge(
        &self,
        _group: &Arc<str>,
        _topic: &Arc<str>,
        handles: Vec<ReceiptHandle>,
    ) -> Vec<Result<(), ChangeError>> {
        vec![Err(ChangeError::Refused); handles.len()]
    }

    /// Called when a manager starts, with the means to release the messages of abandoned pops.
    fn attach(&self, _releaser: Releaser) {}

    /// Returns whether a broker prolongs leases after an outage. Must be a cheap lookup.
    fn has_grace(&self, _broker: &str) -> bool {
        false
    }

    /// Returns the time that a slow disk may add to each request.
    fn extra_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns how many leases one call can change in the time of one request.
    ///
    /// The limit is lower for brokers without batches. Called often and under a lock, so it must be
    /// a cheap lookup.
    fn batch_limit(&self, _broker: &str) -> usize {
        usize::MAX
    }

    /// Returns the group's processing time limit: 0 if the sidecar's default applies, `None` if its
    /// settings are unknown. Must be as cheap as [`Self::batch_limit`].
    fn work_limit_ms(&self, _group: &str) -> Option<i64> {
        None
    }

    /// Returns the time that a lease has left at its broker, if that can be found out quickly.
    async fn left_ms(&self, _group: &str, _topic: &str, _handle: &ReceiptHandle) -> Option<i64> {
        None
    }

    /// Looks up a delivery's message id for logging.
    async fn message_id(&self, _topic: &str, _handle: &ReceiptHandle) -> Option<String> {
        None
    }

    /// Returns the group's retry delay after `reconsume_times` earlier deliveries.
    ///
    /// Returns `None` if the group's settings are unavailable, in which case the lease just
    /// expires.
    async fn retry_delay_ms(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        reconsume_times: i32,
    ) -> Option<i64>;
}

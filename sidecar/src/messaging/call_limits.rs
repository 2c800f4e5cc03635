//! Limits concurrent calls.
//!
//! Excess calls get TOO_MANY_REQUESTS, and clients retry. Receives are retried within milliseconds,
//! so their rejection is delayed.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::problem::Problem;
use crate::limits;

/// Admits one call until dropped.
pub(crate) type Permit = OwnedSemaphorePermit;

/// Groups of calls with separate limits, so that one cannot starve another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// QueryRoute, QueryAssignment.
    Route,
    /// SendMessage, ForwardMessageToDeadLetterQueue, RecallMessage, EndTransaction.
    Producer,
    /// AckMessage, ChangeInvisibleDuration.
    Consumer,
    /// Heartbeat, NotifyClientTermination, SyncLiteSubscription.
    Client,
    /// All calls of KEDA.
    Scaler,
    /// The streams of events about single jobs.
    Follower,
}

/// One semaphore per kind of call.
#[derive(Debug)]
pub(crate) struct CallLimits {
    route: Arc<Semaphore>,
    producer: Arc<Semaphore>,
    consumer: Arc<Semaphore>,
    client: Arc<Semaphore>,
    scaler: Arc<Semaphore>,
    follower: Arc<Semaphore>,
    receives: Arc<Semaphore>,
    refusals: Semaphore,
    /// In units of a kibibyte.
    send_kib: Arc<Semaphore>,
}

impl Default for CallLimits {
    fn default() -> Self {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Self {
            route: semaphore(limits::CALLS_IN_FLIGHT),
            producer: semaphore(limits::CALLS_IN_FLIGHT),
            consumer: semaphore(limits::CALLS_IN_FLIGHT),
            client: semaphore(limits::CALLS_IN_FLIGHT),
            scaler: semaphore(limits::SCALER_CALLS),
            follower: semaphore(limits::FOLLOWERS),
            receives: semaphore(limits::RECEIVES_IN_FLIGHT),
            refusals: Semaphore::new(limits::REJECTIONS_DELAYED),
            send_kib: semaphore(limits::SEND_BYTES_IN_FLIGHT / 1024),
        }
    }
}

impl CallLimits {
    pub(crate) fn call(&self, family: Family) -> Result<Permit, Problem> {
        let semaphore = match family {
            Family::Route => &self.route,
            Family::Producer => &self.producer,
            Family::Consumer => &self.consumer,
            Family::Client => &self.client,
            Family::Scaler => &self.scaler,
            Family::Follower => &self.follower,
        };
        semaphore.clone().try_acquire_owned().map_err(|_| Problem::FlowLimit)
    }

    pub(crate) fn receive(&self) -> Result<Permit, Problem> {
        self.receives.clone().try_acquire_owned().map_err(|_| Problem::FlowLimit)
    }

    /// Delays the rejection of a receive briefly, or until `stop`.
    pub(crate) async fn delay_rejection(&self, stop: &CancellationToken) {
        if let Ok(_waits) = self.refusals.try_acquire() {
            let _stopped = tokio::time::timeout(limits::REJECTION_DELAY, stop.cancelled()).await;
        }
    }

    pub(crate) fn send_bytes(&self, bytes: usize) -> Result<Permit, Problem> {
        let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        self.send_kib.clone().try_acquire_many_owned(kib).map_err(|_| Problem::FlowLimit)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn some_rejected_receives_are_answered_after_a_delay() {
        let (call_limits, stop) = (CallLimits::default(), CancellationToken::new());
        let began = tokio::time::Instant::now();
        call_limits.delay_rejection(&stop).await;
        assert_eq!(began.elapsed(), limits::REJECTION_DELAY);
        let waits = call_limits.delay_rejection(&stop);
        call_limits.refusals.forget_permits(limits::REJECTIONS_DELAYED);
        assert!(
            call_limits.delay_rejection(&stop).now_or_never().is_some(),
            "too many wait already"
        );
        call_limits.refusals.add_permits(1);
        stop.cancel();
        assert!(waits.now_or_never().is_some(), "nobody waits for the end");
    }
}

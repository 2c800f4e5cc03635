//! Charges calls to their users' shares of the [budgets](waybill_ops::budget).
//!
//! Excess calls get TOO_MANY_REQUESTS, and clients retry. Receives are retried within milliseconds,
//! so their rejection is delayed.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use waybill_ops::budget::{Charge, MEMORY, Purpose, SMALL_BYTES, WAITS};

use super::{Caller, Messaging, Problem};
use crate::limits::{self, CALL_BYTES};

/// Admits one waiting call until dropped.
pub(crate) type WaitPermit = [Charge; 2];

impl Caller {
    /// Without authentication, all callers are one user.
    fn user(&self) -> &str {
        self.identity.access_key().unwrap_or_default()
    }

    /// Admits a short call.
    pub(crate) fn admit_call(&self) -> Result<Charge, Problem> {
        self.admit_short(Purpose::Call, CALL_BYTES)
    }

    /// Admits a send. The adapter has charged large bodies before it read them.
    pub(crate) fn admit_bodies(&self, bytes: usize) -> Result<Charge, Problem> {
        self.admit_short(Purpose::Call, CALL_BYTES + 2 * bytes.min(SMALL_BYTES))
    }

    /// Admits a call that keeps or ends leases, whatever else fills the budget.
    pub(crate) fn admit_lease_call(&self) -> Result<Charge, Problem> {
        self.admit_short(Purpose::Lease, CALL_BYTES)
    }

    #[inline]
    fn admit_short(&self, purpose: Purpose, bytes: usize) -> Result<Charge, Problem> {
        if !self.link.share.is_granted() {
            // The call is served either way, but its connection may then be closed.
            let _claimed = self.link.claim(self.user(), Purpose::Wait, 0);
        }
        Ok(MEMORY.charge(self.user(), purpose, bytes)?)
    }

    /// Admits a call that costs the brokers as much as this number of long polls.
    pub(crate) fn admit_waits(&self, waits: usize) -> Result<WaitPermit, Problem> {
        let user = self.user();
        self.link.claim(user, Purpose::Wait, 0)?;
        Ok([
            WAITS.charge(user, Purpose::Wait, waits)?,
            MEMORY.charge(user, Purpose::Wait, CALL_BYTES)?,
        ])
    }
}

impl Messaging {
    /// Admits the stream that keeps a client alive. A known client may have leases, and goes first.
    pub(crate) fn admit_stream(&self, caller: &Caller) -> Result<(), Problem> {
        let is_known = self.sessions.profile(&caller.client_id).is_some();
        let purpose = if is_known { Purpose::Reconnect } else { Purpose::Wait };
        Ok(caller.link.claim(caller.user(), purpose, 0)?)
    }
}

/// The limits on calls that belong to no user.
#[derive(Debug)]
pub(crate) struct CallLimits {
    scaler: Arc<Semaphore>,
    refusals: Semaphore,
}

impl Default for CallLimits {
    fn default() -> Self {
        Self {
            scaler: Arc::new(Semaphore::new(limits::SCALER_CALLS)),
            refusals: Semaphore::new(limits::REJECTIONS_DELAYED),
        }
    }
}

impl CallLimits {
    pub(crate) fn scaler_call(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.scaler).try_acquire_owned().ok()
    }

    /// Delays the rejection of a receive briefly, or until `stop`.
    pub(crate) async fn delay_rejection(&self, stop: &CancellationToken) {
        if let Ok(_waits) = self.refusals.try_acquire() {
            let _stopped = tokio::time::timeout(limits::REJECTION_DELAY, stop.cancelled()).await;
        }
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

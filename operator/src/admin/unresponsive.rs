//! Brokers that accept connections but do not respond.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::AdminError;

/// A broker is considered unresponsive when a request takes this long to fail.
const SLOW_FAILURE: Duration = Duration::from_secs(1);

/// Brokers that timed out and have not responded since.
///
/// One caller at a time probes such a broker; the others get the recorded error at once. Otherwise
/// the waiting requests would use up the concurrency that healthy brokers need.
#[derive(Debug, Clone, Default)]
pub struct UnresponsiveBrokers(Arc<Mutex<HashMap<String, StalledBroker>>>);

#[derive(Debug)]
struct StalledBroker {
    error: AdminError,
    /// Whether a probe is in progress.
    probing: bool,
}

impl UnresponsiveBrokers {
    /// Runs the request `ask`, unless the broker at `address` is already being probed.
    ///
    /// # Errors
    /// The error of `ask`, or the recorded error of an earlier request.
    pub async fn ask<T>(
        &self,
        address: &str,
        ask: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        let _probe = match self.0.lock().get_mut(address) {
            None => None,
            Some(hung) if hung.probing => return Err(hung.error.clone()),
            Some(hung) => {
                hung.probing = true;
                Some(ProbeGuard { unresponsive: self, address })
            }
        };
        let began = Instant::now();
        let result = ask.await;
        match &result {
            Err(error @ AdminError::Unreachable(_)) if began.elapsed() >= SLOW_FAILURE => {
                self.0
                    .lock()
                    .entry(address.to_owned())
                    .or_insert(StalledBroker { error: error.clone(), probing: false });
            }
            _soon => drop(self.0.lock().remove(address)),
        }
        result
    }
}

/// Allows the next probe once this one completes or is cancelled.
struct ProbeGuard<'a> {
    unresponsive: &'a UnresponsiveBrokers,
    address: &'a str,
}

impl Drop for ProbeGuard<'_> {
    fn drop(&mut self) {
        if let Some(hung) = self.unresponsive.0.lock().get_mut(self.address) {
            hung.probing = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    async fn late<T>(_never: Option<T>) -> Result<T, AdminError> {
        sleep(SLOW_FAILURE * 2).await;
        Err(AdminError::Unreachable("late".to_owned()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_broker_gets_one_request_at_a_time_until_it_responds() {
        let unresponsive = UnresponsiveBrokers::default();
        let failed: Result<u8, _> = Err(AdminError::Unreachable("late".to_owned()));
        // No failure is recorded yet, so both requests run.
        let both = futures::future::join(
            unresponsive.ask("a:1", late::<u8>(None)),
            unresponsive.ask("a:1", late(None)),
        )
        .await;
        assert_eq!(both, (failed.clone(), failed.clone()));
        let probe = unresponsive.ask("a:1", late::<u8>(None));
        let mut probe = std::pin::pin!(probe);
        assert!(probe.as_mut().now_or_never().is_none());
        assert_eq!(
            unresponsive.ask("a:1", async { Ok(1) }).now_or_never(),
            Some(failed.clone()),
            "no request is sent"
        );
        assert_eq!(unresponsive.ask("b:1", async { Ok(2) }).await, Ok(2), "another one");
        assert_eq!(probe.await, failed);
        // A cancelled probe allows the next one.
        assert!(unresponsive.ask("a:1", late::<u8>(None)).now_or_never().is_none());
        assert_eq!(unresponsive.ask("a:1", async { Ok(3) }).await, Ok(3));
        let both = futures::future::join(
            unresponsive.ask("a:1", late::<u8>(None)),
            unresponsive.ask("a:1", async { Ok(4) }),
        )
        .await;
        assert_eq!(both, (failed, Ok(4)), "the broker responds, so all requests pass");
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejecting_or_absent_peer_causes_no_wait() {
        let unresponsive = UnresponsiveBrokers::default();
        for error in
            [AdminError::Unreachable("refused".to_owned()), AdminError::Refused("no".to_owned())]
        {
            let soon = error.clone();
            assert_eq!(unresponsive.ask::<()>("a:1", async { Err(soon) }).await, Err(error));
            assert!(unresponsive.0.lock().is_empty());
        }
    }
}

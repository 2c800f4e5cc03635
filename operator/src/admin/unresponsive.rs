//! Brokers that take connections and do not answer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::AdminError;

/// Whoever could not be reached and needed this long for it keeps everybody waiting.
const SLOW_FAILURE: Duration = Duration::from_secs(1);

/// Brokers that kept somebody waiting, and have answered nobody since. Only one at a time asks such a broker, and everybody else has
/// the same error at once: what waits for it would take the places of what is about other brokers.
#[derive(Debug, Clone, Default)]
pub struct UnresponsiveBrokers(Arc<Mutex<HashMap<String, StalledBroker>>>);

#[derive(Debug)]
struct StalledBroker {
    error: AdminError,
    /// Somebody asks it.
    probing: bool,
}

impl UnresponsiveBrokers {
    /// Waits for `ask`, which asks the broker at `address`, if that is worth it.
    ///
    /// # Errors
    /// Those of `ask`, now or before.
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

/// The one that asks; when it has its answer, or does not wait for it any more, another one may.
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
    async fn one_at_a_time_asks_a_broker_that_hangs_until_it_answers() {
        let unresponsive = UnresponsiveBrokers::default();
        let failed: Result<u8, _> = Err(AdminError::Unreachable("late".to_owned()));
        // Nobody knows yet: all ask.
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
            "it is not asked"
        );
        assert_eq!(unresponsive.ask("b:1", async { Ok(2) }).await, Ok(2), "another one");
        assert_eq!(probe.await, failed);
        // One that gives up makes room.
        assert!(unresponsive.ask("a:1", late::<u8>(None)).now_or_never().is_none());
        assert_eq!(unresponsive.ask("a:1", async { Ok(3) }).await, Ok(3));
        let both = futures::future::join(
            unresponsive.ask("a:1", late::<u8>(None)),
            unresponsive.ask("a:1", async { Ok(4) }),
        )
        .await;
        assert_eq!(both, (failed, Ok(4)), "it answers, so all ask");
    }

    #[tokio::test(start_paused = true)]
    async fn who_refuses_or_is_not_there_keeps_nobody_waiting() {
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

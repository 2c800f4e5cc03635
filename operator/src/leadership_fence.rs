//! Blocks writes to the API server unless this operator is certain to be the leader.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use kube::Client;
use kube::client::Body;
use parking_lot::Mutex;
use tokio::time::Instant;
use tower::service_fn;
use waybill_ops::clock::Clock;

/// Time allowed for a request to reach its destination.
const TRANSIT_MARGIN: Duration = Duration::from_secs(1);

/// Tracks how long this operator is certain to be the leader.
///
/// A process can be suspended between a decision and its write. If the Lease expires meanwhile,
/// another leader may have decided differently. The default fence always holds, for use without an
/// election.
#[derive(Clone, Default)]
pub struct LeadershipFence(Option<Arc<FenceState>>);

struct FenceState {
    clock: Arc<dyn Clock>,
    duration: Duration,
    renewed: Mutex<Option<ClockReading>>,
}

/// Both clocks: the monotonic one may stop while a machine sleeps, and the wall clock may be set.
#[derive(Clone, Copy)]
struct ClockReading {
    instant: Instant,
    ms: i64,
}

impl fmt::Debug for LeadershipFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeadershipFence").field("holds", &self.holds()).finish_non_exhaustive()
    }
}

impl LeadershipFence {
    /// Creates a fence that does not hold yet. It holds for `duration` after each renewal.
    pub(crate) fn new(duration: Duration, clock: Arc<dyn Clock>) -> Self {
        Self(Some(Arc::new(FenceState { clock, duration, renewed: Mutex::default() })))
    }

    /// Marks the start of a renewal. [`Self::record_renewal`] counts from here, because the Lease
    /// may be written long before the response arrives.
    pub(crate) fn begin_renewal(&self) -> RenewalAttempt {
        let ms = self.0.as_ref().map_or(0, |state| state.clock.now_ms());
        RenewalAttempt(ClockReading { instant: Instant::now(), ms })
    }

    /// Records a successful renewal.
    pub(crate) fn record_renewal(&self, attempt: &RenewalAttempt) {
        if let Some(state) = &self.0 {
            *state.renewed.lock() = Some(attempt.0);
        }
    }

    /// Ends the leadership now.
    pub(crate) fn close(&self) {
        if let Some(state) = &self.0 {
            *state.renewed.lock() = None;
        }
    }

    /// Returns whether no other operator can be the leader yet.
    #[must_use]
    pub fn holds(&self) -> bool {
        let Some(state) = &self.0 else { return true };
        let Some(renewed) = *state.renewed.lock() else { return false };
        let by_wall = state.clock.now_ms().saturating_sub(renewed.ms);
        let by_wall = Duration::from_millis(u64::try_from(by_wall).unwrap_or(0));
        renewed.instant.elapsed().max(by_wall) + TRANSIT_MARGIN < state.duration
    }

    /// Wraps `client` so that it is read-only unless the fence holds.
    #[must_use]
    pub fn guard(&self, client: Client) -> Client {
        let (fence, namespace) = (self.clone(), client.default_namespace().to_owned());
        let service = service_fn(move |request: Request<Body>| {
            let (client, fence) = (client.clone(), fence.clone());
            async move {
                if request.method() != Method::GET && !fence.holds() {
                    return Err(kube::Error::Service(
                        "leadership lost: another operator may be the leader".into(),
                    ));
                }
                client.send(request).await
            }
        });
        Client::new(service, namespace)
    }
}

/// The time at which a renewal started.
pub(crate) struct RenewalAttempt(ClockReading);

impl RenewalAttempt {
    /// Returns the time since the renewal started.
    pub(crate) fn elapsed(&self) -> Duration {
        self.0.instant.elapsed()
    }
}

//! For how long an operator certainly leads, and a way to the API server that writes only then.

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

/// What a request may need on its way to whoever acts on it.
const TRANSIT_MARGIN: Duration = Duration::from_secs(1);

/// For how long an operator certainly leads. What it does was decided a moment before; if its process was stopped in between for longer
/// than the Lease lasts, another leads by then and may have decided otherwise. The default: for ever, where nobody else is to lead.
#[derive(Clone, Default)]
pub struct LeadershipFence(Option<Arc<FenceState>>);

struct FenceState {
    clock: Arc<dyn Clock>,
    duration: Duration,
    renewed: Mutex<Option<ClockReading>>,
}

/// By both clocks: the one may stand still while a machine sleeps, the other may be set.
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
    /// One that does not hold yet; it holds for `lasts` after each renewal.
    pub(crate) fn new(duration: Duration, clock: Arc<dyn Clock>) -> Self {
        Self(Some(Arc::new(FenceState { clock, duration, renewed: Mutex::default() })))
    }

    /// Asks for a renewal now: [`Term::renewed`] counts from here, since the Lease may be written long before that is heard.
    pub(crate) fn begin_renewal(&self) -> RenewalAttempt {
        let ms = self.0.as_ref().map_or(0, |state| state.clock.now_ms());
        RenewalAttempt(ClockReading { instant: Instant::now(), ms })
    }

    /// The Lease was renewed.
    pub(crate) fn record_renewal(&self, attempt: &RenewalAttempt) {
        if let Some(state) = &self.0 {
            *state.renewed.lock() = Some(attempt.0);
        }
    }

    /// It ends now.
    pub(crate) fn close(&self) {
        if let Some(state) = &self.0 {
            *state.renewed.lock() = None;
        }
    }

    /// Whether nobody else can lead yet.
    #[must_use]
    pub fn holds(&self) -> bool {
        let Some(state) = &self.0 else { return true };
        let Some(renewed) = *state.renewed.lock() else { return false };
        let by_wall = state.clock.now_ms().saturating_sub(renewed.ms);
        let by_wall = Duration::from_millis(u64::try_from(by_wall).unwrap_or(0));
        renewed.instant.elapsed().max(by_wall) + TRANSIT_MARGIN < state.duration
    }

    /// The same API server, which is only read from while the term does not hold.
    #[must_use]
    pub fn guard(&self, client: Client) -> Client {
        let (fence, namespace) = (self.clone(), client.default_namespace().to_owned());
        let service = service_fn(move |request: Request<Body>| {
            let (client, fence) = (client.clone(), fence.clone());
            async move {
                if request.method() != Method::GET && !fence.holds() {
                    return Err(kube::Error::Service(
                        "another operator leads, or may lead, now".into(),
                    ));
                }
                client.send(request).await
            }
        });
        Client::new(service, namespace)
    }
}

/// When a renewal was asked for.
pub(crate) struct RenewalAttempt(ClockReading);

impl RenewalAttempt {
    /// How long ago.
    pub(crate) fn elapsed(&self) -> Duration {
        self.0.instant.elapsed()
    }
}

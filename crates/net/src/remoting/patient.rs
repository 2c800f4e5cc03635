//! Waits longer for a broker that reports a slow disk.
//!
//! With a fixed timeout below the time of a sync, every write would take effect and yet fail, and
//! so would each repeat. A broker that is frozen, or whose disk hangs, gets no extra time once a
//! call has timed out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::{EXTRA_WAIT_MS, EXTRA_WAIT_MS_MAX};
use waybill_protocol::remoting::{Command, codes::own};

use super::client::probe;
use super::{OnRequest, Transport, TransportError};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The extra wait for writes of two seconds.
const LONG_WAIT: Duration = Duration::from_secs(4);
/// Bounds the memory for slow brokers that have left without a failed call.
const SLOW_BROKERS_MAX: usize = 1_024;

/// A [`Transport`] that adds to each timeout what the broker's latest response has asked for.
#[derive(Clone)]
pub struct PatientTransport(Arc<Shared>);

struct Shared {
    inner: Arc<dyn Transport>,
    is_enabled: Box<dyn Fn() -> bool + Send + Sync>,
    /// By address. Quick brokers have no entry.
    extra_waits: RwLock<BTreeMap<String, Duration>>,
    /// The addresses with a probe in flight.
    probing: Mutex<BTreeSet<String>>,
    /// Cancelled by [`PatientTransport::end_extra_waits`].
    ended: CancellationToken,
}

impl PatientTransport {
    /// Wraps `inner`. While `is_enabled` returns false, timeouts stay as they are.
    pub fn new(
        inner: Arc<dyn Transport>,
        is_enabled: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Shared {
            inner,
            is_enabled: Box::new(is_enabled),
            extra_waits: RwLock::default(),
            probing: Mutex::default(),
            ended: CancellationToken::new(),
        }))
    }

    /// Returns to the plain timeouts for good, also for the calls in flight.
    pub fn end_extra_waits(&self) {
        self.0.ended.cancel();
    }

    /// Returns the extra wait of the slowest broker, for deadlines that enclose several calls.
    #[must_use]
    pub fn longest_extra_wait(&self) -> Duration {
        self.if_enabled(self.0.extra_waits.read().values().max()).unwrap_or_default()
    }

    /// Returns the extra wait of one broker.
    #[must_use]
    pub fn extra_wait(&self, address: &str) -> Duration {
        self.if_enabled(self.0.extra_waits.read().get(address)).unwrap_or_default()
    }

    /// Returns the addresses of the brokers whose writes take seconds, or hang.
    #[must_use]
    pub fn struggling(&self) -> Vec<String> {
        let struggles = |wait: Option<&Duration>| {
            self.if_enabled(wait).is_some_and(|it| it.is_zero() || it >= LONG_WAIT)
        };
        let waits = self.0.extra_waits.read();
        waits.iter().filter(|(_, wait)| struggles(Some(*wait))).map(|it| it.0.clone()).collect()
    }

    fn if_enabled(&self, extra_wait: Option<&Duration>) -> Option<Duration> {
        extra_wait.copied().filter(|_| (self.0.is_enabled)() && !self.0.ended.is_cancelled())
    }

    fn extra_wait_for(&self, address: &str, request: &Command) -> Duration {
        if request.code != own::SEND_ONCE {
            return self.extra_wait(address);
        }
        // Before its own write, it waits for the pending writes of every broker.
        self.longest_extra_wait() + self.extra_wait(address)
    }

    async fn call_slow_broker(
        &self,
        address: &str,
        request: Command,
        (timeout, extra_wait): (Duration, Duration),
    ) -> Result<Command, TransportError> {
        let cut_short =
            async { tokio::join!(tokio::time::sleep(timeout), self.0.ended.cancelled()) };
        tokio::select! {
            biased;
            result = self.0.inner.call(address, request, timeout.saturating_add(extra_wait)) => result,
            _ = cut_short => Err(TransportError::Timeout),
        }
    }

    /// Records what a broker asks for. Without a response, it asks for nothing.
    fn record(&self, address: &str, response: Option<&Command>) {
        let waits = &self.0.extra_waits;
        match response.and_then(|it| it.ext.get(EXTRA_WAIT_MS)?.parse::<u32>().ok()) {
            Some(ms) => {
                let mut waits = waits.write();
                if waits.len() >= SLOW_BROKERS_MAX {
                    waits.clear();
                }
                let wait = Duration::from_millis(ms.min(EXTRA_WAIT_MS_MAX).into());
                waits.insert(address.to_owned(), wait);
            }
            None if waits.read().contains_key(address) => _ = waits.write().remove(address),
            None => {}
        }
    }

    /// Fetches a response that needs no write, since a caller that only writes may never see one.
    fn start_probe(&self, address: &str) {
        if (self.0.is_enabled)() && self.0.probing.lock().insert(address.to_owned()) {
            let (this, address) = (self.clone(), address.to_owned());
            tokio::spawn(async move {
                let response = this.0.inner.call(&address, probe(), PROBE_TIMEOUT).await;
                this.record(&address, response.as_ref().ok());
                this.0.probing.lock().remove(&address);
            });
        }
    }
}

#[async_trait]
impl Transport for PatientTransport {
    async fn call(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, TransportError> {
        let call = match self.extra_wait_for(address, &request) {
            Duration::ZERO => self.0.inner.call(address, request, timeout),
            extra_wait => Box::pin(self.call_slow_broker(address, request, (timeout, extra_wait))),
        };
        let result = call.await;
        match &result {
            Err(TransportError::Timeout) => self.start_probe(address),
            Err(TransportError::Overloaded) => {}
            result => self.record(address, result.as_ref().ok()),
        }
        result
    }

    async fn oneway(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<(), TransportError> {
        self.0.inner.oneway(address, request, timeout).await
    }

    fn connection(&self, address: &str) -> u64 {
        self.0.inner.connection(address)
    }

    fn on_request(&self, listener: OnRequest) {
        self.0.inner.on_request(listener);
    }
}

//! The state of [`MessageService`] and the basic call to one broker.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time::Instant;
use waybill_net::remoting::{PatientTransport, Transport, TransportError};
use waybill_ops::{clock::Clock, config::Live};
use waybill_protocol::internal::members::UPTIME_MS;
use waybill_protocol::internal::repeats::MAY_BE_ABANDONED;
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig, TopicConfig, codes::response};

use super::broker_features::{BrokerFeatures, Feature};
use super::error::BackendError;
use super::metrics::{BackendMetrics, Outcome};
use super::state::arrivals::AllArrivals;
use super::state::open_sends::OpenSends;
use super::state::pending_lease::PendingLease;
use super::state::replaced_handles::ReplacedHandles;
use super::state::turns::PopPermitState;
use crate::{
    backend::routes::{Cache, Routes, TopicRoute},
    batching::{Batcher, core::Limits},
    config::Config,
    limits,
    receipts::Releaser,
    slots::SlotTable,
};

/// The sidecar's interface to brokers. Cheap to clone. Must be used within a tokio runtime.
#[derive(Clone)]
pub struct MessageService {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) transport: Arc<PatientTransport>,
    pub(super) config: Arc<Live<Config>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) metrics: BackendMetrics,
    pub(super) routes: Routes,
    pub(super) topics: Cache<TopicConfig>,
    pub(super) groups: Cache<SubscriptionGroupConfig>,
    /// By topic: whether a group with expiry reads it, if that could be found out.
    pub(super) expiring_readers: Cache<Option<bool>>,
    /// By name in a namespace: whether it means an imported topic or group.
    pub(super) imported: Cache<bool>,
    pub(super) features: BrokerFeatures,
    pub(super) replaced_handles: ReplacedHandles,
    /// Receives that wait for messages on any of several brokers.
    pub(super) arrivals: AllArrivals,
    pub(super) slots: SlotTable,
    pub(super) turns: PopPermitState,
    pub(super) open_sends: OpenSends,
    /// Queued acks and lease changes.
    pub(super) batcher: Batcher<PendingLease>,
    /// Set by the receipt manager that uses this service.
    pub(super) releaser: OnceLock<Releaser>,
    started: Instant,
}

/// A request that got no response.
pub(crate) struct NoResponse {
    pub(super) error: BackendError,
    /// The request was never sent, so trying another broker is safe.
    pub(super) not_sent: bool,
}

impl From<NoResponse> for BackendError {
    fn from(no_response: NoResponse) -> Self {
        no_response.error
    }
}

impl MessageService {
    /// Creates a service that finds its brokers through the route sources in `config`.
    #[must_use]
    pub fn new(
        transport: Arc<dyn Transport>,
        config: Arc<Live<Config>>,
        clock: Arc<dyn Clock>,
        metrics: BackendMetrics,
    ) -> Self {
        let now = config.get();
        let size = |number: i64| usize::try_from(number).unwrap_or(1);
        // A limit that the user has chosen is exact.
        let (live, default_ms) =
            (Arc::clone(&config), Config::default().backend_request_timeout_ms);
        let is_default = move || {
            let now = live.get();
            !now.sets_request_timeout && now.backend_request_timeout_ms == default_ms
        };
        let transport = Arc::new(PatientTransport::new(transport, is_default));
        let inner = Inner {
            routes: Routes::new(transport.clone(), Arc::clone(&config), metrics.clone()),
            topics: Cache::new(size(now.topic_config_cache_max_num)),
            groups: Cache::new(size(now.subscription_group_config_cache_max_num)),
            expiring_readers: Cache::new(size(now.topic_config_cache_max_num)),
            imported: Cache::new(size(now.topic_config_cache_max_num)),
            features: BrokerFeatures::default(),
            replaced_handles: ReplacedHandles::default(),
            arrivals: AllArrivals::default(),
            slots: SlotTable::new(metrics.waiting_for_slots()),
            turns: PopPermitState::default(),
            open_sends: OpenSends::default(),
            releaser: OnceLock::new(),
            started: Instant::now(),
            batcher: Batcher::new(Limits {
                per_broker: limits::LEASES_WAITING_PER_BROKER,
                total: limits::LEASES_WAITING,
            }),
            transport,
            config,
            clock,
            metrics,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns a topic's route, cached for `topicRouteServiceCacheRefreshSeconds`.
    ///
    /// # Errors
    /// `TopicNotFound` if no source knows it; `Unavailable` or `Timeout` if none responds.
    pub async fn route(&self, topic: &str) -> Result<Arc<TopicRoute>, BackendError> {
        self.inner.routes.topic(topic).await
    }

    /// Returns the directory of topics and brokers.
    pub(crate) fn routes(&self) -> Routes {
        self.inner.routes.clone()
    }

    /// Returns whether the routes have named more than one broker.
    pub(crate) fn knows_several_brokers(&self) -> bool {
        self.inner.routes.knows_several_brokers()
    }

    /// Returns a newer route if the rejection of a send or pop suggests that `used` is outdated.
    ///
    /// Such a request had no effect, so it can be retried.
    ///
    /// # Errors
    /// `TopicNotFound` if the topic was deleted.
    pub(crate) async fn newer_route(
        &self,
        topic: &str,
        used: &TopicRoute,
        refusal: &BackendError,
    ) -> Result<Option<Arc<TopicRoute>>, BackendError> {
        // Brokers report an invalid queue id as an illegal parameter.
        let moved = matches!(
            refusal,
            BackendError::TopicNotFound(_)
                | BackendError::NoPermission(_)
                | BackendError::Illegal(_)
        );
        let lacks_home = used.home().is_some()
            && used.write_queues().is_empty()
            && matches!(refusal, BackendError::Unavailable(_));
        if !moved && !lacks_home {
            return Ok(None);
        }
        self.inner.topics.suspect(topic);
        self.inner.routes.newer_topic(topic, used).await
    }

    /// Like [`Self::call`], but repeats a large request for the time `patience` while the broker is
    /// busy. The broker cannot let it wait, because that would stop all users of the connection.
    pub(super) async fn call_with_large_body(
        &self,
        (broker, topic): (&str, &str),
        request: Command,
        timeout: Duration,
        patience: Duration,
    ) -> Result<Command, NoResponse> {
        let (end, mut pause) = (Instant::now() + patience, limits::BUSY_PAUSE_MIN);
        loop {
            let answer = self.call(broker, topic, request.clone(), timeout).await?;
            let is_busy =
                answer.code == response::SYSTEM_BUSY && answer.ext.get(MAY_BE_ABANDONED).is_none();
            if !is_busy || Instant::now() + pause >= end {
                return Ok(answer);
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(limits::BUSY_PAUSE_MAX);
        }
    }

    /// Sends one request and returns the response, whatever its code.
    ///
    /// `topic` is the topic whose route named the broker.
    pub(super) async fn call(
        &self,
        broker: &str,
        topic: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, NoResponse> {
        let code = request.code;
        let address = match self.inner.routes.broker(broker).await {
            Ok(address) => address,
            Err(error) => {
                self.inner.metrics.count(code, Outcome::NotSent);
                return Err(NoResponse { error, not_sent: true });
            }
        };
        let Inner { routes, transport, .. } = &*self.inner;
        match routes.call_broker(&**transport, (broker, &address), request, timeout).await {
            Ok(answer) => {
                self.inner.metrics.count(code, Outcome::of(answer.code));
                self.inner.features.record_response(broker, &address, answer.language);
                routes.note_placement(topic, &answer);
                Ok(answer)
            }
            Err(error) => {
                self.inner.metrics.count(code, Outcome::NoAnswer);
                if !matches!(error, TransportError::Timeout | TransportError::Overloaded) {
                    self.inner.routes.suspect(broker, topic, self.is_silent(broker));
                    self.inner.features.disconnected(broker);
                }
                let not_sent =
                    matches!(error, TransportError::Unreachable(_) | TransportError::Overloaded);
                Err(NoResponse { error: error.into(), not_sent })
            }
        }
    }

    /// Returns the entry limit per request: 0 if the feature is unsupported, `usize::MAX` if
    /// unknown.
    pub(super) fn max_entries(&self, broker: &str, feature: Feature) -> usize {
        self.inner
            .features
            .max_entries(broker, feature, |address| self.inner.transport.connection(address))
    }

    /// Records an entry limit (0 if unsupported) for `batchProbeIntervalMillis`. Returns whether it
    /// changed.
    pub(super) fn record_max_entries(
        &self,
        broker: &str,
        feature: Feature,
        max_entries: usize,
    ) -> bool {
        let probe = millis(self.inner.config.get().batch_probe_interval_ms);
        self.inner.features.learn(broker, feature, max_entries, probe, |address| {
            self.inner.transport.connection(address)
        })
    }

    /// Tells a broker when this sidecar started, and so when its clients' outage ended.
    pub(super) fn add_uptime(&self, request: &mut Command) {
        let uptime_ms = u64::try_from(self.inner.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        request.ext.set_number(UPTIME_MS, uptime_ms);
    }

    /// Returns the timeout of requests other than long polls.
    pub(super) fn request_timeout(&self) -> Duration {
        millis(self.inner.config.get().backend_request_timeout_ms)
    }

    /// Returns the most that a slow disk adds to a request's timeout. An enclosing deadline must
    /// allow for it.
    pub(crate) fn extra_wait(&self) -> Duration {
        self.inner.transport.longest_extra_wait()
    }

    /// Stops waiting for slow disks, for good. Requests in flight end with their usual timeouts.
    pub(crate) fn end_extra_waits(&self) {
        self.inner.transport.end_extra_waits();
    }

    /// Like [`Self::extra_wait`], for one broker.
    pub(super) fn extra_wait_at(&self, broker: &str) -> Duration {
        let address = self.inner.routes.known(broker, true);
        address.map(|it| self.inner.transport.extra_wait(&it)).unwrap_or_default()
    }

    /// Returns whether a broker reports that its writes take seconds, or hang.
    pub(super) fn is_struggling(&self, broker: &str) -> bool {
        let Inner { transport, routes, .. } = &*self.inner;
        transport.struggling().iter().any(|it| routes.known(broker, true).as_ref() == Some(it))
    }
}

/// Converts milliseconds to a duration, treating negative values as zero.
pub(super) fn millis(value: i64) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or_default())
}

//! The operator's metrics, including the states of its resources.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Instant;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use kube::Resource;
use kube::runtime::controller::Action;
use kube::runtime::reflector::Store;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tower::{Layer, Service};

use crate::api::{ConditionStatus, ConditionType, HasConditions};

/// Bucket bounds for reconciliation durations, in seconds.
const RECONCILIATION_S: [f64; 8] = [0.005, 0.02, 0.1, 0.5, 2.0, 5.0, 15.0, 60.0];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ControllerLabels {
    controller: Cow<'static, str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReconciliationLabels {
    controller: Cow<'static, str>,
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    code: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ScalingLabels {
    direction: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AdmissionLabels {
    answer: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct ResourceLabels {
    kind: Cow<'static, str>,
    state: &'static str,
    reason: String,
}

/// The outcome of an admission request for a new pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The pod got a sidecar.
    Injected,
    /// There was nothing to do.
    Unchanged,
    /// The pod could not get its sidecar, and starts without.
    Missed,
    /// The pod could not get its sidecar, and was rejected.
    Rejected,
    /// The request could not be answered.
    Failed,
}

impl Admission {
    fn labels(self) -> AdmissionLabels {
        let answer = match self {
            Self::Injected => "injected",
            Self::Unchanged => "unchanged",
            Self::Missed => "missed",
            Self::Rejected => "rejected",
            Self::Failed => "failed",
        };
        AdmissionLabels { answer }
    }

    /// Returns all counters at 0. One that began at 1 would hide its first event from an alert.
    fn counters() -> Family<AdmissionLabels, Counter> {
        let counters = Family::default();
        for outcome in [Self::Injected, Self::Unchanged, Self::Missed, Self::Rejected, Self::Failed]
        {
            drop(counters.get_or_create(&outcome.labels()));
        }
        counters
    }
}

fn scaling_counters() -> Family<ScalingLabels, Counter> {
    let counters = Family::default();
    for direction in ["up", "down"] {
        drop(counters.get_or_create(&ScalingLabels { direction }));
    }
    counters
}

/// Adds the resources of one kind to the totals.
type ResourceCounter = Box<dyn Fn(&mut BTreeMap<ResourceLabels, i64>) + Send + Sync>;

waybill_ops::metrics! {
    /// All metrics of the operator. Cheap to clone.
    #[derive(Clone)]
    pub struct Metrics {
        /// 1 while this operator is the leader
        leading: Gauge = "waybill_operator_leading";
        /// Reconciliations, by whether their API requests succeeded
        reconciliations: Family<ReconciliationLabels, Counter> = "waybill_operator_reconciliations";
        /// Time that a reconciliation took
        durations: Family<ControllerLabels, Histogram, fn() -> Histogram> =
            "waybill_operator_reconciliation" in Seconds,
            Family::new_with_constructor(|| Histogram::new(RECONCILIATION_S));
        /// Requests to the API server, by method and status code
        requests: Family<RequestLabels, Counter> = "waybill_operator_api_requests";
        /// Admission requests for new pods, by outcome
        admissions: Family<AdmissionLabels, Counter> = "waybill_operator_admissions",
            Admission::counters();
        /// Changes that the operator made to the replicas of workers, by direction
        scalings: Family<ScalingLabels, Counter> = "waybill_operator_scalings", scaling_counters();
    }
    unregistered {
        resources: Arc<Mutex<Vec<ResourceCounter>>>,
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Metrics {
    /// Adds everything to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.register_table(registry);
        registry.register_collector(Box::new(ResourceCollector(Arc::clone(&self.resources))));
    }

    /// Marks this operator as the leader.
    pub fn set_leading(&self) {
        self.leading.set(1);
    }

    /// Marks the end of leadership. The webhook may keep serving briefly.
    pub fn clear_leading(&self) {
        self.leading.set(0);
    }

    /// Returns a layer that counts API server requests.
    #[must_use]
    pub fn requests(&self) -> CountingLayer {
        CountingLayer(self.clone())
    }

    /// Wraps a reconcile function to count and time its calls.
    pub(crate) fn counted<K, C, E, F>(
        &self,
        controller: Cow<'static, str>,
        mut reconcile: impl FnMut(Arc<K>, Arc<C>) -> F,
    ) -> impl FnMut(Arc<K>, Arc<C>) -> BoxFuture<'static, Result<Action, E>>
    where
        F: Future<Output = Result<Action, E>> + Send + 'static,
    {
        let (reconciliations, durations) = (self.reconciliations.clone(), self.durations.clone());
        move |object, context| {
            let (controller, reconciliations, durations) =
                (controller.clone(), reconciliations.clone(), durations.clone());
            let work = reconcile(object, context);
            async move {
                let began = Instant::now();
                let result = work.await;
                let outcome = if result.is_ok() { "done" } else { "failed" };
                reconciliations
                    .get_or_create(&ReconciliationLabels {
                        controller: controller.clone(),
                        outcome,
                    })
                    .inc();
                durations
                    .get_or_create(&ControllerLabels { controller })
                    .observe(began.elapsed().as_secs_f64());
                result
            }
            .boxed()
        }
    }

    /// Includes the resources in `known` in the metrics.
    pub(crate) fn track<K>(&self, known: Store<K>)
    where
        K: Resource<DynamicType = ()> + HasConditions + Clone + Send + Sync + 'static,
    {
        self.resources.lock().push(Box::new(move |numbers| {
            for object in known.state() {
                let (state, reason) = state_of(&*object);
                *numbers
                    .entry(ResourceLabels { kind: K::kind(&()), state, reason })
                    .or_default() += 1;
            }
        }));
    }

    /// Counts a change of a workload's replicas, `up` or `down`.
    pub(crate) fn scaling(&self, direction: &'static str) {
        self.scalings.get_or_create(&ScalingLabels { direction }).inc();
    }

    /// Counts an admission request.
    pub(crate) fn admission(&self, what: Admission) {
        self.admissions.get_or_create(&what.labels()).inc();
    }
}

/// Returns the most severe true condition and its reason.
fn state_of(object: &impl HasConditions) -> (&'static str, String) {
    let holding =
        object.conditions().iter().filter(|condition| condition.status == ConditionStatus::True);
    let holding = holding.filter(|condition| condition.kind != ConditionType::WorkersAvailable);
    let holds = holding.max_by_key(|condition| condition.kind);
    match holds {
        Some(condition) => {
            let state = match condition.kind {
                ConditionType::Ready | ConditionType::WorkersAvailable => "ready",
                ConditionType::Progressing => "progressing",
                ConditionType::Degraded | ConditionType::Stalled | ConditionType::Unrecognized => {
                    "degraded"
                }
            };
            (state, format!("{:?}", condition.reason))
        }
        None => ("new", String::new()),
    }
}

/// Counts resources at scrape time.
struct ResourceCollector(Arc<Mutex<Vec<ResourceCounter>>>);

impl fmt::Debug for ResourceCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResourceCollector").finish_non_exhaustive()
    }
}

impl Collector for ResourceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let mut numbers = BTreeMap::new();
        for count in self.0.lock().iter() {
            count(&mut numbers);
        }
        let help = "Resources that this operator manages, by their reported state";
        let mut family = encoder.encode_descriptor(
            "waybill_operator_resources",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (labels, number) in &numbers {
            ConstGauge::new(*number).encode(family.encode_family(labels)?)?;
        }
        Ok(())
    }
}

/// A layer that counts a client's requests.
#[derive(Debug, Clone)]
pub struct CountingLayer(Metrics);

impl<S> Layer<S> for CountingLayer {
    type Service = CountingService<S>;

    fn layer(&self, inner: S) -> CountingService<S> {
        CountingService { inner, metrics: self.0.clone() }
    }
}

/// Forwards requests and counts them on completion.
#[derive(Debug, Clone)]
pub struct CountingService<S> {
    inner: S,
    metrics: Metrics,
}

impl<S, B, R> Service<Request<B>> for CountingService<S>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, task: &mut Task<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(task)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (method, requests) = (method(request.method()), self.metrics.requests.clone());
        let answer = self.inner.call(request);
        async move {
            let answer = answer.await;
            let code = answer.as_ref().map_or_else(
                |_| "none".to_owned(),
                |response| response.status().as_str().to_owned(),
            );
            requests.get_or_create(&RequestLabels { method, code }).inc();
            answer
        }
        .boxed()
    }
}

/// Returns the label for an HTTP method.
fn method(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}

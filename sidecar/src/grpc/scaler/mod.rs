//! The service that KEDA calls: `externalscaler.ExternalScaler`.
//!
//! Any sidecar can answer any call. Unlike in RocketMQ's service, an error
//! travels in the gRPC status, where KEDA shows it.

mod demand;
mod trigger;

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use hyper::{Request, body::Incoming};
use tonic::{Code, Status};
use waybill_protocol::grpc::keda::{
    GetMetricSpecResponse, GetMetricsRequest, GetMetricsResponse, IsActiveResponse, MetricSpec,
    MetricValue, ScaledObjectRef,
};

use self::demand::jobs_per_worker;
use self::trigger::Trigger;
use crate::access::Origin;
use crate::grpc::call::{self, Reply, Requests};
use crate::limits;
use crate::messaging::Messaging;
use crate::serve::ResponseFuture;

/// The name of the service.
pub(super) const SERVICE: &str = "externalscaler.ExternalScaler";
/// The name of the only metric. KEDA makes it unique by the number of the trigger.
const METRIC: &str = "waybill-jobs";
/// The time before a stream repeats a count that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The seconds after which an idle group is counted anyway, which notices its deletion.
const IDLE_ROUNDS_MAX: usize = 30;
/// The time between two readings of a stream, unless its workload needs no worker.
const INTERVAL: Duration = Duration::from_secs(5);

/// Starts a call.
pub(super) fn respond(
    context: Arc<Messaging>,
    request: Request<Incoming>,
    origin: Origin,
) -> ResponseFuture {
    call::respond(|| answer(context, request, origin))
}

async fn answer(context: Arc<Messaging>, request: Request<Incoming>, origin: Origin) -> Reply {
    let (head, body) = request.into_parts();
    let requests = Requests::new(&head.headers, body, limits::TRIGGER_BYTES)?;
    let method = head.uri.path().rsplit('/').next().unwrap_or_default();
    let object: ScaledObjectRef = match method {
        "GetMetrics" => {
            requests.single::<GetMetricsRequest>().await?.scaled_object_ref.unwrap_or_default()
        }
        _ => requests.single().await?,
    };
    let trigger = Trigger::read(&object, origin).map_err(Status::invalid_argument)?;
    let permit = context.call_limits.scaler_call().ok_or_else(|| {
        let most = limits::SCALER_CALLS;
        Status::resource_exhausted(format!("{most} scaler calls are open; add a proxy"))
    })?;
    let query = Query { context, trigger, _permit: permit };
    match method {
        "GetMetrics" => call::unary(&query.metrics().await?),
        "GetMetricSpec" => call::unary(&query.metric_spec().await?),
        "IsActive" => call::unary(&query.activity().await?),
        "StreamIsActive" => Ok(call::streaming(follow::<IsActiveResponse>(query))),
        "StreamMetricSpec" => Ok(call::streaming(follow::<GetMetricSpecResponse>(query))),
        _ => Err(Status::unimplemented(format!("{SERVICE} has no such method"))),
    }
}

/// One admitted call. Each answer checks the trigger's keys again.
struct Query {
    context: Arc<Messaging>,
    trigger: Trigger,
    _permit: tokio::sync::OwnedSemaphorePermit,
}

impl Query {
    async fn metrics(&self) -> Result<GetMetricsResponse, Status> {
        let jobs = demand::total(&self.context, &self.trigger).await?;
        let value = MetricValue {
            metric_name: METRIC.to_owned(),
            metric_value: i64::try_from(jobs).unwrap_or(i64::MAX),
            metric_value_float: jobs as f64,
        };
        Ok(GetMetricsResponse { metric_values: vec![value] })
    }

    async fn metric_spec(&self) -> Result<GetMetricSpecResponse, Status> {
        let jobs = jobs_per_worker(&self.context, &self.trigger).await?;
        let spec = MetricSpec {
            metric_name: METRIC.to_owned(),
            target_size: i64::try_from(jobs).unwrap_or(i64::MAX),
            target_size_float: jobs as f64,
        };
        Ok(GetMetricSpecResponse { metric_specs: vec![spec] })
    }

    /// Waits until the next reading is due.
    async fn pause(&self, is_idle: bool) {
        let Self { context, trigger, .. } = self;
        if !is_idle {
            return tokio::time::sleep(INTERVAL).await;
        }
        for _round in 0..IDLE_ROUNDS_MAX {
            let stays_idle =
                context.idle_groups.stays_idle(&context.messages, &trigger.group).await;
            if !stays_idle || demand::admit(context, trigger).is_err() {
                return;
            }
        }
    }

    async fn activity(&self) -> Result<IsActiveResponse, Status> {
        let result = demand::is_active(&self.context, &self.trigger).await?;
        Ok(IsActiveResponse { result })
    }
}

/// An element of a stream.
trait Followed: Clone + PartialEq + Send + Sized + 'static {
    fn read(query: &Query) -> impl Future<Output = Result<Self, Status>> + Send;
    /// Returns whether only a new job can change the element.
    fn is_idle(&self) -> bool;
    /// Returns whether the element is sent even if it equals the last.
    fn repeats(&self) -> bool;
}

impl Followed for IsActiveResponse {
    async fn read(query: &Query) -> Result<Self, Status> {
        query.activity().await
    }

    fn is_idle(&self) -> bool {
        !self.result
    }

    /// KEDA drops an activation that arrives before its autoscaler exists.
    fn repeats(&self) -> bool {
        self.result
    }
}

impl Followed for GetMetricSpecResponse {
    async fn read(query: &Query) -> Result<Self, Status> {
        query.metric_spec().await
    }

    fn is_idle(&self) -> bool {
        false
    }

    fn repeats(&self) -> bool {
        false
    }
}

/// Streams the current answer and its changes, until a lasting error or the sidecar's shutdown.
fn follow<A: Followed>(query: Query) -> impl Stream<Item = Result<A, Status>> + Send + 'static {
    stream::unfold(Some((query, None::<A>)), |state| async move {
        let (query, last) = state?;
        let next = query.context.stop.run_until_cancelled(next(&query, last)).await?;
        let state = next.as_ref().ok().map(|sent| (query, Some(sent.clone())));
        Some((next, state))
    })
}

async fn next<A: Followed>(query: &Query, last: Option<A>) -> Result<A, Status> {
    let is_idle = last.as_ref().is_some_and(A::is_idle);
    if last.is_some() {
        query.pause(is_idle).await;
    }
    loop {
        match A::read(query).await {
            Ok(now) if last.as_ref() == Some(&now) && !now.repeats() => query.pause(is_idle).await,
            // KEDA would wait up to a minute before it opens another stream.
            Err(status) if status.code() == Code::Unavailable => {
                tokio::time::sleep(RETRY_INTERVAL).await
            }
            result => return result,
        }
    }
}

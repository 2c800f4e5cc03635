//! The controller of JobQueues.

use std::sync::Arc;

use futures::{Stream, future};
use kube::api::ListParams;
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Resource, ResourceExt};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::triggers::by_metadata;
use super::watch::{controller_of, log_watch_errors};
use crate::api::{ConsumerGroup, JobQueue, Topic};
use crate::manifests::job_queue::COMPONENT;
use crate::reconcile::{Context, Intervals, on_job_queue_error, reconcile_job_queue};
use crate::scope::{Namespaced, Scope};

/// Reconciles the JobQueues in `scope` until `stop`.
pub(super) async fn run_job_queue_controller(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let topics = scope.apis::<PartialObjectMeta<Topic>>(&context.client).into_iter();
    let parts = topics.zip(scope.apis::<PartialObjectMeta<ConsumerGroup>>(&context.client));
    let queues = scope.apis::<DeserializeGuard<JobQueue>>(&context.client).into_iter();
    let controllers = queues.zip(parts).map(|(queues, (topics, groups))| async move {
        if stop.run_until_cancelled(until_served(&queues, context.intervals)).await.is_none() {
            return;
        }
        let controller = controller_of(queues, context)
            .reconcile_on(owners(topics))
            .reconcile_on(owners(groups))
            .graceful_shutdown_on(stop.clone().cancelled_owned());
        context.metrics.track(controller.store());
        let reconcile = context.metrics.counted(JobQueue::kind(&()), reconcile_job_queue);
        let results = controller.run(reconcile, on_job_queue_error, Arc::new(context.clone()));
        log_watch_errors(results).await;
    });
    future::join_all(controllers).await;
}

/// Waits for the CRD, which `helm upgrade` does not install, and for the permission.
///
/// A watch without them would fill the log, and delay every shutdown.
async fn until_served(api: &Api<DeserializeGuard<JobQueue>>, intervals: Intervals) {
    let mut wait = intervals.retry_min;
    while let Err(error) = api.list(&ListParams::default().limit(1)).await {
        if wait == intervals.retry_min {
            warn!(%error, "cannot list JobQueues, retrying; they need the current CRDs and roles");
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(intervals.retry_max);
    }
}

/// Yields the JobQueue of each part that changes.
fn owners<K: Namespaced + Send + 'static>(
    parts: Api<PartialObjectMeta<K>>,
) -> impl Stream<Item = ObjectRef<JobQueue>> + Send + 'static {
    let selector = format!("app.kubernetes.io/component={COMPONENT}");
    by_metadata(
        parts,
        watcher::Config::default().labels(&selector),
        |part: PartialObjectMeta<K>| {
            // Celery's parts have names of their own, and a part may have lost its owner.
            let owner = part.owner_references().first().map(|owner| owner.name.clone());
            let queue = owner.unwrap_or_else(|| part.name_any());
            part.namespace().map(|namespace| ObjectRef::<JobQueue>::new(&queue).within(&namespace))
        },
    )
}

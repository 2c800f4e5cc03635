//! The controllers of Topics and ConsumerGroups.

use std::sync::Arc;

use futures::future;
use kube::ResourceExt;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio_util::sync::CancellationToken;

use super::change_filter::{ChangeFilter, select};
use super::recovery::retries;
use super::resync::resync;
use super::triggers::by_resource;
use super::watch::{controller_of_many, log_watch_errors};
use crate::api::Broker;
use crate::reconcile::teams::broker_key;
use crate::reconcile::{BrokerResource, Context, KindContext, on_api_error, reconcile};
use crate::scope::Scope;

/// Reconciles the resources of kind `K` in `scope` until `stop`.
pub(super) async fn run_resource_controller<K: BrokerResource>(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let pairs = scope.apis::<DeserializeGuard<K>>(&context.client);
    let pairs = pairs.into_iter().zip(scope.apis::<DeserializeGuard<Broker>>(&context.client));
    future::join_all(pairs.map(|(api, brokers)| {
        let (controller, listed) = controller_of_many(api, context);
        let known = controller.store();
        context.metrics.track(known.clone());
        let filter = ChangeFilter::default();
        let again = resync(known.clone(), listed, context.intervals.resync);
        let kind = Arc::new(KindContext::new(context.clone(), known));
        let watching = kind.clone();
        let background = K::background(kind.clone(), stop.clone());
        let controller = controller
            .reconcile_on(again)
            .reconcile_on(retries(kind.known.clone(), context.intervals.progress_poll))
            .reconcile_on(by_resource(brokers, move |broker: Broker| {
                watching.brokers.clear();
                // A change in the spec, or in the number of existing or ready pods, affects all
                // topics and groups of the Broker.
                let replicas = broker
                    .status
                    .as_ref()
                    .map_or((0, 0), |status| (status.replicas, status.ready_replicas));
                let relevant = (broker.metadata.generation, replicas);
                let concerns = filter.concerns_others(&broker, relevant, broker.status.clone());
                if concerns { dependents(&watching.known, &broker) } else { Vec::new() }
            }))
            .graceful_shutdown_on(stop.clone().cancelled_owned());
        let reconcile = context.metrics.counted(K::kind(&()), reconcile::<K>);
        future::join(
            log_watch_errors(controller.run(reconcile, on_api_error::<K>, kind)),
            background,
        )
    }))
    .await;
}

fn dependents<K: BrokerResource>(known: &Store<K>, broker: &Broker) -> Vec<ObjectRef<K>> {
    let key = (broker.namespace().unwrap_or_default(), broker.name_any());
    select(known, |object| broker_key(object) == key)
}

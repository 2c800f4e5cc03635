//! The controllers of Topics and ConsumerGroups.

use std::sync::Arc;

use futures::future;
use kube::ResourceExt;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio_util::sync::CancellationToken;

use super::change_filter::{Noticed, those};
use super::resync::resync;
use super::triggers::by_resource;
use super::watch::{controller_of_many, watch_over};
use crate::api::Broker;
use crate::reconcile::{Context, Kind, OnBrokers, on_api_error, reconcile};
use crate::scope::Scope;

/// Reconciles the resources of kind `K` in `scope` until `stop`.
pub(super) async fn look_after<K: OnBrokers>(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let pairs = scope.apis::<DeserializeGuard<K>>(&context.client);
    let pairs = pairs.into_iter().zip(scope.apis::<DeserializeGuard<Broker>>(&context.client));
    future::join_all(pairs.map(|(api, brokers)| {
        let (controller, listed) = controller_of_many(api, context);
        let known = controller.store();
        context.metrics.look_at(known.clone());
        let affected = known.clone();
        let noticed = Noticed::default();
        let again = resync(known.clone(), listed, context.pace.resync);
        let kind = Arc::new(Kind { context: context.clone(), known });
        let beside = K::beside(kind.clone(), stop.clone());
        let controller = controller
            .reconcile_on(again)
            .reconcile_on(by_resource(brokers, move |broker: Broker| {
                // One that changes its number, or has another number of brokers there or ready, concerns all that stands for something on it.
                let there = broker
                    .status
                    .as_ref()
                    .map_or((0, 0), |status| (status.replicas, status.ready_replicas));
                let matters = (broker.metadata.generation, there);
                let concerns = noticed.concerns_others(&broker, matters, broker.status.clone());
                if concerns { of_broker(&affected, &broker) } else { Vec::new() }
            }))
            .graceful_shutdown_on(stop.clone().cancelled_owned());
        let reconcile = context.metrics.counted(K::kind(&()), reconcile::<K>);
        future::join(watch_over(controller.run(reconcile, on_api_error::<K>, kind)), beside)
    }))
    .await;
}

fn of_broker<K: OnBrokers>(known: &Store<K>, broker: &Broker) -> Vec<ObjectRef<K>> {
    those(known, |object| {
        object.namespace() == broker.namespace() && object.broker_ref().name == broker.name_any()
    })
}

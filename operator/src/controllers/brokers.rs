//! The Broker controller and its watches.

use std::fmt::Debug;
use std::sync::Arc;

use futures::future;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use super::change_filter::{ChangeFilter, select};
use super::triggers::{by_metadata, by_resource};
use super::watch::{controller_of, log_watch_errors};
use crate::api::{Broker, FIELD_MANAGER, Proxy, User};
use crate::manifests::{INSTANCE, MANAGED_BY, uses};
use crate::reconcile::{Context, on_broker_error, reconcile_broker};
use crate::scope::Scope;

/// Selects the objects created for Brokers. Only their metadata is watched, and nothing is cached.
fn broker_objects() -> watcher::Config {
    watcher::Config::default().labels(&format!(
        "{MANAGED_BY}={FIELD_MANAGER},app.kubernetes.io/component in (broker,console)"
    ))
}

/// Returns the Broker of an object. Uses labels, so an object that loses its owner is still
/// noticed.
fn owning_broker<K: Resource<DynamicType = ()>>(
    object: &PartialObjectMeta<K>,
) -> Option<ObjectRef<Broker>> {
    let name = object.metadata.labels.as_ref()?.get(INSTANCE)?;
    Some(ObjectRef::new(name).within(object.metadata.namespace.as_ref()?))
}

/// Reconciles the Brokers in `scope` until `stop`.
pub(super) async fn run_broker_controller(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let mut sets = scope.apis::<PartialObjectMeta<StatefulSet>>(&context.client).into_iter();
    let mut consoles = scope.apis::<PartialObjectMeta<Deployment>>(&context.client).into_iter();
    let mut configs = scope.apis::<PartialObjectMeta<ConfigMap>>(&context.client).into_iter();
    let mut services = scope.apis::<PartialObjectMeta<Service>>(&context.client).into_iter();
    let mut accounts = scope.apis::<PartialObjectMeta<ServiceAccount>>(&context.client).into_iter();
    let mut budgets =
        scope.apis::<PartialObjectMeta<PodDisruptionBudget>>(&context.client).into_iter();
    let mut policies = scope.apis::<PartialObjectMeta<NetworkPolicy>>(&context.client).into_iter();
    let mut users = scope.apis::<DeserializeGuard<User>>(&context.client).into_iter();
    let controllers =
        scope.apis::<DeserializeGuard<Broker>>(&context.client).into_iter().map(|api| {
            let mut controller = controller_of(api, context);
            context.metrics.track(controller.store());
            controller = watch_owned(controller, sets.next());
            controller = watch_owned(controller, consoles.next());
            controller = watch_owned(controller, configs.next());
            controller = watch_owned(controller, services.next());
            controller = watch_owned(controller, accounts.next());
            controller = watch_owned(controller, budgets.next());
            if let Some(users) = users.next() {
                let known = controller.store();
                // The User may have referred to another Broker of its namespace before.
                controller = controller.reconcile_on(by_resource(users, move |user: User| {
                    select(&known, |broker| {
                        broker.spec.access_control.is_some()
                            && broker.metadata.namespace == user.metadata.namespace
                    })
                }));
            }
            if context.policies.is_some() {
                controller = watch_owned(controller, policies.next());
            }
            for proxies in scope.apis::<DeserializeGuard<Proxy>>(&context.client) {
                let (known, filter) = (controller.store(), ChangeFilter::default());
                // The network policy admits the Broker's Proxies, and `clientEndpoint` names one.
                controller = controller.reconcile_on(by_resource(proxies, move |proxy: Proxy| {
                    let concerns = filter.concerns_others(
                        &proxy,
                        proxy.metadata.generation,
                        proxy.status.clone(),
                    );
                    if concerns {
                        // The Proxy may have used another Broker of its namespace before.
                        select(&known, |broker| {
                            broker.metadata.namespace == proxy.metadata.namespace
                                || uses(&proxy, broker)
                        })
                    } else {
                        Vec::new()
                    }
                }));
            }
            let controller = controller.graceful_shutdown_on(stop.clone().cancelled_owned());
            let reconcile = context.metrics.counted(Broker::kind(&()), reconcile_broker);
            log_watch_errors(controller.run(reconcile, on_broker_error, Arc::new(context.clone())))
        });
    future::join_all(controllers).await;
}

fn watch_owned<K>(
    controller: Controller<Broker>,
    api: Option<Api<PartialObjectMeta<K>>>,
) -> Controller<Broker>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    match api {
        Some(api) => controller
            .reconcile_on(by_metadata(api, broker_objects(), |object| owning_broker(&object))),
        None => controller,
    }
}

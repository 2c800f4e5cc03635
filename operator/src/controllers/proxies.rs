//! The Proxy controller and its watches.

use std::sync::Arc;
use std::time::Duration;

use futures::future;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::{Controller, watcher};
use kube::{Api, Resource};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::change_filter::{ChangeFilter, select};
use super::triggers::{by_metadata, by_resource};
use super::watch::{controller_of, log_watch_errors};
use crate::api::{Broker, FIELD_MANAGER, Proxy};
use crate::manifests::{
    INJECT, INJECT_NAMESPACE, INJECTION, MANAGED_BY, PROXY, PROXY_NAMESPACE, proxy_of, uses,
};
use crate::reconcile::{Context, ProxyContext, on_proxy_error, reconcile_proxy, sweep};
use crate::scope::{Namespaced, Scope};

/// Interval between sweeps for unused ConfigMaps.
const SWEEP_EVERY: Duration = Duration::from_secs(60);

/// Reconciles the Proxies in `scope` until `stop`.
pub(crate) async fn run_proxy_controller(
    scope: &Scope,
    context: &Context,
    stop: &CancellationToken,
) {
    let proxies = Arc::new(ProxyContext { context: context.clone(), scope: scope.clone() });
    let apis = scope.apis::<DeserializeGuard<Proxy>>(&context.client).into_iter().enumerate();
    let controllers = apis.map(|(number, api)| {
        let controller = controller_of(api, context);
        let known = controller.store();
        context.metrics.track(known.clone());
        let watches = Watches { proxies: &proxies, number };
        let controller =
            watches.watch_all_namespaces::<ConfigMap>(controller, &proxy_objects(), owning_proxy);
        let controller = watches.watch_owned::<Service>(controller);
        let controller = watches.watch_owned::<ServiceAccount>(controller);
        let controller = watches.watch_owned::<PodDisruptionBudget>(controller);
        let controller = watches.watch_owned::<HorizontalPodAutoscaler>(controller);
        let controller = watches.watch_owned::<Deployment>(controller);
        let controller = match &context.policies {
            Some(_) => watches.watch_owned::<NetworkPolicy>(controller),
            None => controller,
        };
        let controller = watches.watch_owned::<Pod>(controller);
        let controller = watches.watch_all_namespaces::<Pod>(controller, INJECT, requested_proxy);
        let controller =
            match scope.apis::<DeserializeGuard<Broker>>(&context.client).into_iter().nth(number) {
                Some(brokers) => {
                    let filter = ChangeFilter::default();
                    controller.reconcile_on(by_resource(brokers, move |broker: Broker| {
                        // Proxies follow the number of brokers and their switch to TLS.
                        let tls = broker.status.as_ref().is_some_and(|status| status.tls);
                        let replicas = broker.status.as_ref().map_or(0, |status| status.replicas);
                        let relevant = (broker.metadata.generation, replicas, tls);
                        let concerns =
                            filter.concerns_others(&broker, relevant, broker.status.clone());
                        if concerns { dependents(&known, &broker) } else { Vec::new() }
                    }))
                }
                None => controller,
            };
        let controller = controller.graceful_shutdown_on(stop.clone().cancelled_owned());
        let reconcile = context.metrics.counted(Proxy::kind(&()), reconcile_proxy);
        log_watch_errors(controller.run(reconcile, on_proxy_error, proxies.clone()))
    });
    future::join(future::join_all(controllers), run_sweeper(scope, context, stop)).await;
}

/// The watches of one API. Metadata is enough, because every change to an object also changes it.
struct Watches<'a> {
    proxies: &'a ProxyContext,
    number: usize,
}

impl Watches<'_> {
    /// Watches the objects created for Proxies.
    fn watch_owned<K>(&self, controller: Controller<Proxy>) -> Controller<Proxy>
    where
        K: Namespaced + Send + 'static,
    {
        let apis: Vec<Api<PartialObjectMeta<K>>> =
            self.proxies.scope.apis(&self.proxies.context.client);
        match apis.into_iter().nth(self.number) {
            Some(api) => {
                let labels = watcher::Config::default().labels(&proxy_objects());
                controller.reconcile_on(by_metadata(api, labels, |object| owning_proxy(&object)))
            }
            None => controller,
        }
    }

    /// Watches the whole scope: injected pods and their ConfigMaps may be outside the Proxy's
    /// namespace.
    fn watch_all_namespaces<K>(
        &self,
        controller: Controller<Proxy>,
        labels: &str,
        owner_of: fn(&PartialObjectMeta<K>) -> Option<ObjectRef<Proxy>>,
    ) -> Controller<Proxy>
    where
        K: Namespaced + Send + 'static,
    {
        let apis: Vec<Api<PartialObjectMeta<K>>> =
            self.proxies.scope.apis(&self.proxies.context.client);
        // A per-namespace controller knows only the Proxies in its own namespace.
        let home = match &self.proxies.scope {
            Scope::Cluster => None,
            Scope::Namespaces(names) => names.get(self.number).cloned(),
        };
        apis.into_iter().fold(controller, |controller, api| {
            let home = home.clone();
            controller.reconcile_on(by_metadata(
                api,
                watcher::Config::default().labels(labels),
                move |object| {
                    owner_of(&object).filter(|proxy| home.is_none() || proxy.namespace == home)
                },
            ))
        })
    }
}

/// Returns the label selector of the objects created for Proxies.
fn proxy_objects() -> String {
    format!("{MANAGED_BY}={FIELD_MANAGER},app.kubernetes.io/component in ({PROXY},{INJECTION})")
}

/// Returns the Proxy that an object was created for.
fn owning_proxy<K: Resource<DynamicType = ()>>(
    object: &PartialObjectMeta<K>,
) -> Option<ObjectRef<Proxy>> {
    let labels = object.metadata.labels.as_ref()?;
    let home = labels.get(PROXY_NAMESPACE).or(object.metadata.namespace.as_ref())?;
    Some(ObjectRef::new(proxy_of(labels)?).within(home))
}

/// Returns the Proxy whose sidecar a pod requests.
fn requested_proxy(pod: &PartialObjectMeta<Pod>) -> Option<ObjectRef<Proxy>> {
    let labels = pod.metadata.labels.as_ref()?;
    let home = labels.get(INJECT_NAMESPACE).or(pod.metadata.namespace.as_ref())?;
    Some(ObjectRef::new(labels.get(INJECT)?).within(home))
}

/// Returns the Proxies that connect to a Broker.
fn dependents(known: &Store<Proxy>, broker: &Broker) -> Vec<ObjectRef<Proxy>> {
    select(known, |proxy| uses(proxy, broker))
}

async fn run_sweeper(scope: &Scope, context: &Context, stop: &CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(SWEEP_EVERY) => {}
        }
        if let Err(error) = sweep(context, scope).await {
            warn!(%error, "cannot sweep unused ConfigMaps, retrying");
        }
    }
}

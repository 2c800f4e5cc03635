//! Watches, and one controller for each kind.

mod change_filter;
mod proxies;
mod resync;
mod triggers;
mod users;

use std::fmt::Debug;
use std::sync::Arc;

use futures::{Stream, StreamExt, TryStreamExt, future};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::{DeserializeGuard, NamespaceResourceScope, PartialObjectMeta};
use kube::runtime::controller::{self, Config};
use kube::runtime::reflector::{self, ObjectRef, Store, reflector};
use kube::runtime::{Controller, WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::change_filter::{Noticed, those};
use self::proxies::look_after_proxies;
use self::resync::resync;
use self::triggers::{by_metadata, by_resource};
use self::users::look_after_users;
use crate::api::{Broker, ConsumerGroup, FIELD_MANAGER, Proxy, Topic};
use crate::manifests::{INSTANCE, MANAGED_BY, uses};
use crate::reconcile::{
    Context, Kind, OnBrokers, Unreadable, on_api_error, on_broker_error, reconcile,
    reconcile_broker,
};

/// Resources of one kind and namespace that are worked on at once.
pub(crate) const AT_ONCE: u16 = 8;
/// Resources that the API server tells in one answer when a watch begins.
const PAGE: u32 = 25;
/// The annotation in which kubectl keeps a copy of what was applied.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Which resources an operator looks after.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Those of all namespaces.
    Cluster,
    /// Those of these namespaces; needs no rights in any other.
    Namespaces(Vec<String>),
}

impl Scope {
    /// Whether it has this namespace.
    #[must_use]
    pub fn has(&self, namespace: &str) -> bool {
        match self {
            Self::Cluster => true,
            Self::Namespaces(names) => names.iter().any(|name| name == namespace),
        }
    }

    /// One API for each namespace, or one for all.
    pub(crate) fn apis<K>(&self, client: &Client) -> Vec<Api<K>>
    where
        K: Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>,
    {
        match self {
            Self::Cluster => vec![Api::all(client.clone())],
            Self::Namespaces(names) => {
                names.iter().map(|name| Api::namespaced(client.clone(), name)).collect()
            }
        }
    }
}

/// Looks after the resources of `scope` until `stop`; what is under way then is finished, if that takes no longer than
/// [`crate::reconcile::Pace::stopping`].
pub async fn run(scope: Scope, context: Context, stop: CancellationToken) {
    let brokers = look_after_brokers(&scope, &context, &stop);
    let proxies = look_after_proxies(&scope, &context, &stop);
    let topics = look_after::<Topic>(&scope, &context, &stop);
    let groups = look_after::<ConsumerGroup>(&scope, &context, &stop);
    let users = look_after_users(&scope, &context, &stop);
    info!(?scope, "operator runs");
    let too_long = async {
        stop.cancelled().await;
        tokio::time::sleep(context.pace.stopping).await;
    };
    tokio::select! {
        _ended = future::join5(brokers, proxies, topics, groups, users) => {}
        // A controller that never got its first list does not end by itself.
        () = too_long => warn!("stopped before everything under way was done"),
    }
}

/// A controller of the resources of one API, all of which are kept in memory: so without what only the API server needs, which is
/// most of a small resource.
pub(crate) fn controller_of<K>(api: Api<DeserializeGuard<K>>, context: &Context) -> Controller<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    let (known, writer) = reflector::store();
    let objects = reflector(writer, readable(api, known.clone(), context)).applied_objects();
    Controller::for_stream(objects, known).with_config(Config::default().concurrency(AT_ONCE))
}

/// The same of a kind of which there may be thousands: what is there when a watch begins is not all looked at at once. That all of it
/// was listed is told, and [`resync`] goes through it.
fn controller_of_many<K>(
    api: Api<DeserializeGuard<K>>,
    context: &Context,
) -> (Controller<K>, Arc<Notify>)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    let (known, writer) = reflector::store();
    let listed = Arc::<Notify>::default();
    let tell = listed.clone();
    let changed =
        reflector(writer, readable(api, known.clone(), context)).try_filter_map(move |event| {
            let changed = match event {
                watcher::Event::Apply(object) => Some(object),
                watcher::Event::InitDone => {
                    tell.notify_one();
                    None
                }
                watcher::Event::Init | watcher::Event::InitApply(_) | watcher::Event::Delete(_) => {
                    None
                }
            };
            future::ready(Ok(changed))
        });
    let controller = Controller::for_stream(changed, known);
    (controller.with_config(Config::default().concurrency(AT_ONCE)), listed)
}

/// Watches the resources that this version can read, without what is not needed of them. One that it cannot read says so, and is none of those in
/// `known` any more.
fn readable<K>(
    api: Api<DeserializeGuard<K>>,
    known: Store<K>,
    context: &Context,
) -> impl Stream<Item = watcher::Result<watcher::Event<K>>> + Send + 'static
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    let unreadable = Unreadable::new(context);
    let lighter = |mut object: K| {
        object.managed_fields_mut().clear();
        object.annotations_mut().remove(LAST_APPLIED);
        object
    };
    watcher(api, watcher::Config::default().page_size(PAGE)).try_filter_map(move |event| {
        let (unreadable, known) = (unreadable.clone(), known.clone());
        async move {
            let (object, is_init) = match event {
                watcher::Event::Init => return Ok(Some(watcher::Event::Init)),
                watcher::Event::InitDone => return Ok(Some(watcher::Event::InitDone)),
                watcher::Event::Delete(object) => {
                    return Ok(former(&known, &object).map(watcher::Event::Delete));
                }
                watcher::Event::InitApply(object) => (object, true),
                watcher::Event::Apply(object) => (object, false),
            };
            Ok(match object.0 {
                Ok(object) if is_init => Some(watcher::Event::InitApply(lighter(object))),
                Ok(object) => Some(watcher::Event::Apply(lighter(object))),
                Err(invalid) => {
                    let error = invalid.error.clone();
                    let object = DeserializeGuard(Err(invalid));
                    unreadable.report(&object, &error).await;
                    // What is listed replaces all that was known.
                    former(&known, &object).filter(|_| !is_init).map(watcher::Event::Delete)
                }
            })
        }
    })
}

/// A resource as it was when it could be read last.
fn former<K: Resource<DynamicType = ()> + Clone>(
    known: &Store<K>,
    object: &DeserializeGuard<K>,
) -> Option<K> {
    let of = ObjectRef::new(&object.name_any()).within(&object.namespace().unwrap_or_default());
    known.get(&of).map(Arc::unwrap_or_clone)
}

/// What the operator made for brokers. Of these objects only the metadata is watched, and nothing is kept.
fn made_for_brokers() -> watcher::Config {
    watcher::Config::default()
        .labels(&format!("{MANAGED_BY}={FIELD_MANAGER},app.kubernetes.io/component=broker"))
}

/// The Broker for which the operator made an object. By its labels, so that one that loses its owner is noticed.
fn made_for<K: Resource<DynamicType = ()>>(
    object: &PartialObjectMeta<K>,
) -> Option<ObjectRef<Broker>> {
    let name = object.metadata.labels.as_ref()?.get(INSTANCE)?;
    Some(ObjectRef::new(name).within(object.metadata.namespace.as_ref()?))
}

async fn look_after_brokers(scope: &Scope, context: &Context, stop: &CancellationToken) {
    let mut sets = scope.apis::<StatefulSet>(&context.client).into_iter();
    let mut configs = scope.apis::<ConfigMap>(&context.client).into_iter();
    let mut services = scope.apis::<Service>(&context.client).into_iter();
    let mut accounts = scope.apis::<ServiceAccount>(&context.client).into_iter();
    let mut budgets = scope.apis::<PodDisruptionBudget>(&context.client).into_iter();
    let mut policies = scope.apis::<NetworkPolicy>(&context.client).into_iter();
    let controllers =
        scope.apis::<DeserializeGuard<Broker>>(&context.client).into_iter().map(|api| {
            let mut controller = controller_of(api, context);
            context.metrics.look_at(controller.store());
            controller = owning(controller, sets.next());
            controller = owning(controller, configs.next());
            controller = owning(controller, services.next());
            controller = owning(controller, accounts.next());
            controller = owning(controller, budgets.next());
            if context.policies.is_some() {
                controller = owning(controller, policies.next());
                for proxies in scope.apis::<DeserializeGuard<Proxy>>(&context.client) {
                    let (known, noticed) = (controller.store(), Noticed::default());
                    // Those that use its brokers may reach them.
                    controller =
                        controller.reconcile_on(by_resource(proxies, move |proxy: Proxy| {
                            let concerns = noticed.concerns_others(
                                &proxy,
                                proxy.metadata.generation,
                                proxy.status.clone(),
                            );
                            if concerns {
                                those(&known, |broker| uses(&proxy, broker))
                            } else {
                                Vec::new()
                            }
                        }));
                }
            }
            let controller = controller.graceful_shutdown_on(stop.clone().cancelled_owned());
            let reconcile = context.metrics.counted(Broker::kind(&()), reconcile_broker);
            watch_over(controller.run(reconcile, on_broker_error, Arc::new(context.clone())))
        });
    future::join_all(controllers).await;
}

fn owning<K>(controller: Controller<Broker>, api: Option<Api<K>>) -> Controller<Broker>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    match api {
        Some(api) => controller
            .reconcile_on(by_metadata(api, made_for_brokers(), |object| made_for(&object))),
        None => controller,
    }
}

async fn look_after<K: OnBrokers>(scope: &Scope, context: &Context, stop: &CancellationToken) {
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

/// Reconciliations that fail are logged where they are tried again; here it is about the watches.
pub(crate) async fn watch_over<T, E, Q>(
    results: impl Stream<Item = Result<T, controller::Error<E, Q>>>,
) where
    E: std::error::Error + 'static,
    Q: std::error::Error + 'static,
{
    results
        .for_each(|result| async move {
            if let Err(controller::Error::QueueError(error)) = result {
                warn!(%error, "a watch failed, it is set up again");
            }
        })
        .await;
}

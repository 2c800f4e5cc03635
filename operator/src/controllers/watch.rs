//! Builds controllers from the watches of their own resources.

use std::fmt::Debug;
use std::sync::Arc;

use futures::{Stream, StreamExt, TryStreamExt, future};
use kube::core::{DeserializeGuard, NamespaceResourceScope};
use kube::runtime::controller::{self, Config};
use kube::runtime::reflector::{self, ObjectRef, Store, reflector};
use kube::runtime::{Controller, WatchStreamExt, watcher};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tracing::warn;

use crate::names::LAST_APPLIED;
use crate::reconcile::{Context, UnreadableReporter};

/// Resources of one kind and namespace that are worked on at once.
const CONCURRENCY: u16 = 8;
/// Resources that the API server tells in one answer when a watch begins.
const PAGE: u32 = 25;

/// A controller of the resources of one API, all of which are kept in memory: so without what only the API server needs, which is
/// most of a small resource.
pub(super) fn controller_of<K>(api: Api<DeserializeGuard<K>>, context: &Context) -> Controller<K>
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
    let objects = reflector(writer, watch_readable(api, known.clone(), context)).applied_objects();
    Controller::for_stream(objects, known).with_config(Config::default().concurrency(CONCURRENCY))
}

/// The same of a kind of which there may be thousands: what is there when a watch begins is not all looked at at once. That all of it
/// was listed is told, and [`resync`] goes through it.
pub(super) fn controller_of_many<K>(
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
    let notify = listed.clone();
    let changed =
        reflector(writer, watch_readable(api, known.clone(), context)).try_filter_map(move |event| {
            let changed = match event {
                watcher::Event::Apply(object) => Some(object),
                watcher::Event::InitDone => {
                    notify.notify_one();
                    None
                }
                watcher::Event::Init | watcher::Event::InitApply(_) | watcher::Event::Delete(_) => {
                    None
                }
            };
            future::ready(Ok(changed))
        });
    let controller = Controller::for_stream(changed, known);
    (controller.with_config(Config::default().concurrency(CONCURRENCY)), listed)
}

/// Watches the resources that this version can read, without what is not needed of them. One that it cannot read says so, and is none of those in
/// `known` any more.
fn watch_readable<K>(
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
    let unreadable = UnreadableReporter::new(context);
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
                    return Ok(last_readable(&known, &object).map(watcher::Event::Delete));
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
                    last_readable(&known, &object).filter(|_| !is_init).map(watcher::Event::Delete)
                }
            })
        }
    })
}

/// A resource as it was when it could be read last.
fn last_readable<K: Resource<DynamicType = ()> + Clone>(
    known: &Store<K>,
    object: &DeserializeGuard<K>,
) -> Option<K> {
    let of = ObjectRef::new(&object.name_any()).within(&object.namespace().unwrap_or_default());
    known.get(&of).map(Arc::unwrap_or_clone)
}

/// Reconciliations that fail are logged where they are tried again; here it is about the watches.
pub(super) async fn log_watch_errors<T, E, Q>(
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

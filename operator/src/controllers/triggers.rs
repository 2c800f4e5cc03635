//! Watches on related objects that trigger reconciliations.
//!
//! Each watch has its own backoff, so one that fails (for example in a deleted namespace) delays no
//! other.

use std::fmt::Debug;

use futures::{Stream, StreamExt, future, stream};
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use tracing::warn;

/// Watches the metadata of objects and yields the resources that they affect.
pub(crate) fn by_metadata<K, O, I>(
    api: Api<PartialObjectMeta<O>>,
    config: watcher::Config,
    concerned: impl Fn(PartialObjectMeta<O>) -> I + Send + 'static,
) -> impl Stream<Item = ObjectRef<K>> + Send + 'static
where
    K: Resource<DynamicType = ()> + 'static,
    O: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
    I: IntoIterator<Item = ObjectRef<K>, IntoIter: Send> + 'static,
{
    touched_objects::<O, _>(watcher(api, config))
        .flat_map(move |object| stream::iter(concerned(object)))
}

/// Watches resources of another kind and yields those that they affect. Unparsable resources are
/// skipped.
pub(crate) fn by_resource<K, O, I>(
    api: Api<DeserializeGuard<O>>,
    concerned: impl Fn(O) -> I + Send + 'static,
) -> impl Stream<Item = ObjectRef<K>> + Send + 'static
where
    K: Resource<DynamicType = ()> + 'static,
    O: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
    I: IntoIterator<Item = ObjectRef<K>, IntoIter: Send> + 'static,
{
    touched_objects::<O, _>(watcher(api, watcher::Config::default()))
        .filter_map(|object| future::ready(object.0.ok()))
        .flat_map(move |object| stream::iter(concerned(object)))
}

/// Yields the objects of a watch, restarting it after a failure.
fn touched_objects<O: Resource<DynamicType = ()>, T: Send + 'static>(
    watch: impl Stream<Item = watcher::Result<watcher::Event<T>>> + Send + 'static,
) -> impl Stream<Item = T> + Send + 'static {
    watch.default_backoff().touched_objects().filter_map(|event| {
        if let Err(error) = &event {
            warn!(kind = %O::kind(&()), %error, "a watch failed, retrying");
        }
        future::ready(event.ok())
    })
}

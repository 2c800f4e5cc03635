//! Decides whether an event on one resource affects others.

use std::collections::HashMap;
use std::sync::Arc;

use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Resource, ResourceExt};
use parking_lot::Mutex;

use crate::names::key;

/// The last observed state of each resource, by `namespace/name`: the fields relevant to other
/// resources, and the full status.
pub(crate) struct ChangeFilter<M, S>(Mutex<HashMap<String, (M, S)>>);

impl<M, S> Default for ChangeFilter<M, S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<M: PartialEq, S: PartialEq> ChangeFilter<M, S> {
    /// Returns whether this event affects other resources.
    ///
    /// A new resource or a change in `relevant` does. Other status changes are frequent and are
    /// ignored. An event without any change means a deletion or a metadata update, so it also
    /// passes.
    pub(crate) fn concerns_others(
        &self,
        resource: &impl ResourceExt,
        relevant: M,
        status: S,
    ) -> bool {
        let mut seen = self.0.lock();
        let key = key(resource);
        let before = seen.remove(&key);
        let concerns = before.as_ref().is_none_or(|(before, _)| *before != relevant);
        if !concerns && before.is_some_and(|(_, last_status)| last_status == status) {
            // The resource may be deleted, so its entry is dropped.
            return true;
        }
        seen.insert(key, (relevant, status));
        concerns
    }
}

/// Returns references to the cached resources that match a predicate.
pub(crate) fn select<K>(known: &Store<K>, concerned: impl Fn(&K) -> bool) -> Vec<ObjectRef<K>>
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    let known: Vec<Arc<K>> = known.state();
    known
        .iter()
        .filter(|object| concerned(object))
        .map(|object| ObjectRef::from_obj(&**object))
        .collect()
}

//! Notices quickly that an unreachable broker is back.
//!
//! Retries back off to a minute, because thousands of resources may wait for one broker. One of
//! them, the probe, is retried often instead, and the others follow when it makes progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use kube::ResourceExt;
use kube::runtime::reflector::{ObjectRef, Store};

use crate::api::{FINALIZER, Reason};
use crate::names;
use crate::reconcile::teams::broker_key;
use crate::reconcile::{BrokerResource, requests_pause};

/// A Broker's namespace and name, and whether the waiting resources are being deleted.
type WaitKey = ((String, String), bool);
/// A probe's name, and the number of brokers that it has reached.
type ProbeState = (String, i32);

/// Yields the resources to retry, every `interval`.
pub(super) fn retries<K: BrokerResource>(
    known: Store<K>,
    interval: Duration,
) -> impl Stream<Item = ObjectRef<K>> + Send + 'static {
    stream::unfold((known, BTreeMap::new()), move |(known, mut probes)| async move {
        tokio::time::sleep(interval).await;
        let due = select_due(&known.state(), &mut probes);
        Some((stream::iter(due), (known, probes)))
    })
    .flatten()
}

fn select_due<K: BrokerResource>(
    all: &[Arc<K>],
    probes: &mut BTreeMap<WaitKey, ProbeState>,
) -> Vec<ObjectRef<K>> {
    let mut waiting: BTreeMap<WaitKey, Vec<&K>> = BTreeMap::new();
    for object in all.iter().map(Arc::as_ref).filter(|object| waits_for_broker(*object)) {
        let deleting = object.meta().deletion_timestamp.is_some();
        let key = (broker_key(object), deleting);
        waiting.entry(key).or_default().push(object);
    }
    let progress =
        |object: &K| (names::key(object), object.status().map_or(0, |it| it.applied_brokers));
    let (before, mut due) = (std::mem::take(probes), Vec::new());
    for (key, objects) in waiting {
        let last = before.get(&key);
        let stuck = objects.iter().find(|object| Some(&progress(object)) == last);
        let Some(&probe) = stuck.or(objects.first()) else { continue };
        if last.is_some() && stuck.is_none() {
            due.extend(objects.into_iter().map(ObjectRef::from_obj));
        } else {
            due.push(ObjectRef::from_obj(probe));
        }
        probes.insert(key, progress(probe));
    }
    due
}

fn waits_for_broker<K: BrokerResource>(object: &K) -> bool {
    if object.meta().deletion_timestamp.is_some() {
        return object.finalizers().iter().any(|name| name == FINALIZER);
    }
    object.conditions().iter().any(|it| it.reason == Reason::BrokerUnreachable)
        && !requests_pause(object)
}

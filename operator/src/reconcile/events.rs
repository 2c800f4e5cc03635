//! Publishes Kubernetes events about resources.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, Patch, PostParams};
use kube::{Api, Client, Resource, ResourceExt};
use parking_lot::Mutex;
use serde_json::json;
use tracing::warn;

use crate::api::{ConsumerGroup, FIELD_MANAGER, JobQueue, patching};

/// Maximum characters in a note: a quarter of its byte limit.
const NOTE_MAX: usize = 250;
/// Maximum characters of a resource name in an event name, which with its timestamp is limited to
/// 253.
const NAME_MAX: usize = 230;
/// A repeat within this many seconds increments the existing event's count.
const SERIES_WINDOW_S: i64 = 360;
/// Maximum number of events remembered for counting repeats.
const REMEMBERED_MAX: usize = 4096;

/// An event publisher.
#[derive(Clone)]
pub struct Events {
    client: Client,
    /// The reporting instance: the pod's host name.
    instance: String,
    /// Recent events by content hash. A thousand resources produce thousands of events at startup,
    /// and keeping them whole would take more memory than the rest of the operator.
    recorded: Arc<Mutex<HashMap<u64, RecordedEvent>>>,
}

/// An event that was written.
#[derive(Debug, Clone, Copy)]
struct RecordedEvent {
    /// Time of the first occurrence in nanoseconds, which is part of the event name.
    first: i128,
    /// Time of the last occurrence in seconds.
    last_s: i64,
    times: i32,
}

impl Events {
    /// Creates a publisher that writes through `client`.
    #[must_use]
    pub fn new(client: Client) -> Self {
        let instance = std::env::var("HOSTNAME").ok().filter(|name| !name.is_empty());
        Self {
            client,
            instance: instance.unwrap_or_else(|| FIELD_MANAGER.to_owned()),
            recorded: Arc::default(),
        }
    }

    /// Publishes an informational event.
    pub(super) async fn normal(
        &self,
        about: &impl Resource<DynamicType = ()>,
        reason: &str,
        note: String,
    ) {
        self.publish(about.object_ref(&()), "Normal", reason, &note).await;
    }

    /// Publishes an event that needs attention.
    pub(super) async fn warning(
        &self,
        about: &impl Resource<DynamicType = ()>,
        reason: &str,
        note: String,
    ) {
        self.publish(about.object_ref(&()), "Warning", reason, &note).await;
    }

    /// Publishes an event on the resource that declares a group's workers: its JobQueue, or itself.
    pub(super) async fn about_workers(
        &self,
        group: &ConsumerGroup,
        kind: &str,
        reason: &str,
        note: &str,
    ) {
        let queue = group.owner_references().iter().find(|it| it.kind == JobQueue::kind(&()));
        let queue = queue.cloned().map(|owner| ObjectReference {
            api_version: Some(owner.api_version),
            kind: Some(owner.kind),
            name: Some(owner.name),
            namespace: group.namespace(),
            uid: Some(owner.uid),
            ..ObjectReference::default()
        });
        self.publish(queue.unwrap_or_else(|| group.object_ref(&())), kind, reason, note).await;
    }

    /// A failed write is only logged, because nothing depends on events.
    async fn publish(&self, about: ObjectReference, kind: &str, reason: &str, note: &str) {
        let note: String = note.chars().take(NOTE_MAX).collect();
        if let Err(error) = self.write(about, kind, reason, note).await {
            warn!(%error, reason, "an event could not be written");
        }
    }

    async fn write(
        &self,
        about: ObjectReference,
        kind: &str,
        reason: &str,
        note: String,
    ) -> Result<(), kube::Error> {
        let now = Timestamp::now();
        let namespace = about.namespace.clone().unwrap_or_else(|| "default".to_owned());
        let api: Api<Event> = Api::namespaced(self.client.clone(), &namespace);
        let key = hash(&(&about.kind, &namespace, &about.name, &about.uid, kind, reason, &note));
        let before = self.recorded.lock().get(&key).copied();
        if let Some(before) =
            before.filter(|before| now.as_second() - before.last_s < SERIES_WINDOW_S)
        {
            let again = RecordedEvent {
                last_s: now.as_second(),
                times: before.times.saturating_add(1),
                ..before
            };
            let series =
                json!({ "series": { "count": again.times, "lastObservedTime": MicroTime(now) } });
            match api.patch(&name(&about, again.first), &patching(), &Patch::Merge(series)).await {
                // The event was deleted, so create a new one.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                patched => {
                    patched?;
                    self.remember(key, again);
                    return Ok(());
                }
            }
        }
        let recorded =
            RecordedEvent { first: now.as_nanosecond(), last_s: now.as_second(), times: 1 };
        let event = Event {
            metadata: ObjectMeta {
                name: Some(name(&about, recorded.first)),
                namespace: Some(namespace),
                ..ObjectMeta::default()
            },
            event_time: Some(MicroTime(now)),
            type_: Some(kind.to_owned()),
            reason: Some(reason.to_owned()),
            note: Some(note),
            action: Some("Reconcile".to_owned()),
            regarding: Some(about),
            reporting_controller: Some(FIELD_MANAGER.to_owned()),
            reporting_instance: Some(self.instance.clone()),
            ..Event::default()
        };
        api.create(&PostParams::default(), &event).await?;
        self.remember(key, recorded);
        Ok(())
    }

    fn remember(&self, key: u64, event: RecordedEvent) {
        let mut recorded = self.recorded.lock();
        if recorded.len() >= REMEMBERED_MAX {
            recorded.retain(|_, other| event.last_s - other.last_s < SERIES_WINDOW_S);
        }
        if recorded.len() < REMEMBERED_MAX {
            recorded.insert(key, event);
        }
    }
}

/// Returns the name of an event that first occurred at `first`.
fn name(about: &ObjectReference, first: i128) -> String {
    let of: String =
        about.name.as_deref().unwrap_or(FIELD_MANAGER).chars().take(NAME_MAX).collect();
    format!("{}.{first:x}", of.trim_end_matches(['.', '-']))
}

fn hash(what: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

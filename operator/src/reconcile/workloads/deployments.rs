//! Watches the versions of Deployments, so that a workload at rest is seldom read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::apps::v1::Deployment;
use kube::core::PartialObjectMeta;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::debug;

use crate::reconcile::Context;

/// Page size of the list that starts a watch.
const PAGE: u32 = 100;

/// Resource versions, by namespace and name.
pub(super) type Versions = BTreeMap<(String, String), String>;

#[derive(Default)]
pub(super) struct DeploymentWatch {
    /// One task for each namespace, or one for all under `None`. Each ends when it is dropped.
    tasks: BTreeMap<Option<String>, JoinSet<()>>,
    changes: Arc<Mutex<Versions>>,
}

impl DeploymentWatch {
    /// Watches at least these namespaces. Returns the changes since the last call.
    pub(super) fn follow(&mut self, namespaces: &BTreeSet<&String>, context: &Context) -> Versions {
        let areas: BTreeSet<_> = namespaces.iter().map(|name| context.scope.area(name)).collect();
        self.tasks.retain(|area, _| areas.contains(area));
        for area in areas {
            self.tasks.entry(area).or_insert_with_key(|area| {
                let client = context.client.clone();
                let api = match area {
                    Some(namespace) => Api::namespaced(client, namespace),
                    None => Api::all(client),
                };
                let mut task = JoinSet::new();
                task.spawn(watch(api, self.changes.clone()));
                task
            });
        }
        std::mem::take(&mut *self.changes.lock())
    }
}

async fn watch(api: Api<PartialObjectMeta<Deployment>>, changes: Arc<Mutex<Versions>>) {
    let config = watcher::Config::default().page_size(PAGE);
    let mut events = watcher(api, config).default_backoff().touched_objects().boxed();
    while let Some(event) = events.next().await {
        match event {
            Ok(deployment) => {
                let key = (deployment.namespace().unwrap_or_default(), deployment.name_any());
                changes.lock().insert(key, deployment.resource_version().unwrap_or_default());
            }
            Err(error) => debug!(%error, "cannot watch the Deployments, retrying"),
        }
    }
}

//! Opens the readiness gate of a team's pod once its worker has connected.
//!
//! Such a pod has no sidecar to probe. It may belong to no workload, as its JobQueue need not name
//! one, so these pods have their own watch. No gate closes again: an outage of the brokers or of
//! the operator must not make a working pod unready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::api::Patch;
use kube::core::ApiResource;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tracing::debug;

use super::plan::Worker;
use super::pods::{self, BarePod, cannot};
use super::{RETRY_MS, Round, spend};
use crate::api::{ConsumerGroup, QUEUE_LABEL, patching};
use crate::manifests::queue_pods::WAIT_FOR_WORKER;
use crate::manifests::teams::WORKER_GATE;
use crate::reconcile::Context;

/// Page size of the list that starts a watch.
const PAGE: u32 = 100;

/// A namespace, and a name in it.
type Name = (String, String);
/// The running pods whose gates are closed.
type ClosedGates = Arc<Mutex<BTreeMap<Name, Gate>>>;

#[derive(Clone)]
struct Gate {
    /// The JobQueue in the pod's label.
    queue: String,
    pod: Arc<Worker>,
    /// The time before which it is not written again.
    retry_ms: i64,
    /// The reason why the last write failed.
    refusal: Option<String>,
}

/// The watch of one namespace or of all, which ends when it is dropped.
struct Watch {
    _task: JoinSet<()>,
    closed: ClosedGates,
}

/// The reason why the pods of a JobQueue stay unready although their workers have connected.
pub(super) struct GateProblems(BTreeMap<Name, String>);

impl GateProblems {
    pub(super) fn of(&self, group: &ConsumerGroup) -> Option<&str> {
        self.0.get(&name_of(group)).map(String::as_str)
    }
}

#[derive(Default)]
pub(super) struct Gates {
    watches: BTreeMap<Option<String>, Watch>,
}

impl Gates {
    /// Watches at least the namespaces of these teams.
    pub(super) fn follow(&mut self, teams: &BTreeSet<String>, context: &Context) {
        let areas: BTreeSet<_> = teams.iter().map(|team| context.scope.area(team)).collect();
        self.watches.retain(|area, _| areas.contains(area));
        for area in areas {
            self.watches.entry(area).or_insert_with_key(|area| {
                let api = match area {
                    Some(namespace) => pods::api(&context.client, namespace),
                    None => Api::all_with(context.client.clone(), &ApiResource::erase::<Pod>(&())),
                };
                let closed = ClosedGates::default();
                let mut task = JoinSet::new();
                task.spawn(watch(api, closed.clone()));
                Watch { _task: task, closed }
            });
        }
    }

    pub(super) fn problems(&self) -> GateProblems {
        let mut problems = BTreeMap::new();
        for watch in self.watches.values() {
            for ((namespace, _), gate) in watch.closed.lock().iter() {
                let Some(refusal) = &gate.refusal else { continue };
                problems.entry((namespace.clone(), gate.queue.clone())).or_insert_with(|| {
                    format!(
                        "{WAIT_FOR_WORKER} keeps pods unready although their workers have \
                         connected: the operator must be able to patch pods/status, but {refusal}"
                    )
                });
            }
        }
        GateProblems(problems)
    }

    /// Returns a check of each closed gate.
    pub(super) fn checks<'a>(&self, round: &Arc<Round<'a>>) -> Vec<BoxFuture<'a, ()>> {
        let mut checks = Vec::new();
        for watch in self.watches.values() {
            for name in watch.closed.lock().keys() {
                checks.push(check(name.clone(), watch.closed.clone(), round.clone()).boxed());
            }
        }
        checks
    }
}

fn name_of(resource: &impl ResourceExt) -> Name {
    (resource.namespace().unwrap_or_default(), resource.name_any())
}

async fn watch(api: Api<BarePod>, closed: ClosedGates) {
    let config = watcher::Config::default().labels(WORKER_GATE).page_size(PAGE);
    let mut events = watcher(api, config).default_backoff().boxed();
    while let Some(event) = events.next().await {
        let mut closed = closed.lock();
        match event {
            Ok(watcher::Event::Init) => closed.clear(),
            Ok(watcher::Event::InitDone) => {}
            Ok(watcher::Event::InitApply(pod) | watcher::Event::Apply(pod)) => {
                let name = name_of(&pod);
                let refusal = closed.remove(&name).and_then(|gate| gate.refusal);
                if let Some(queue) = pod.labels().get(QUEUE_LABEL).cloned()
                    && let Some(pod) = pods::behind_gate(pod)
                {
                    closed.insert(name, Gate { queue, pod: Arc::new(pod), retry_ms: 0, refusal });
                }
            }
            Ok(watcher::Event::Delete(pod)) => drop(closed.remove(&name_of(&pod))),
            Err(error) => debug!(%error, "cannot watch the pods with a readiness gate, retrying"),
        }
    }
}

async fn check(name: Name, closed: ClosedGates, round: Arc<Round<'_>>) {
    let now_ms = round.now_ms();
    let Some(gate) = closed.lock().get(&name).cloned() else { return };
    if now_ms < gate.retry_ms || !has_worker(&name.0, &gate, &round).await {
        return;
    }
    // Rounds overlap, and only one of them must write.
    match closed.lock().get_mut(&name) {
        Some(latest) if now_ms >= latest.retry_ms && spend(&round.openings) => {
            latest.retry_ms = now_ms + RETRY_MS;
        }
        _ => return,
    }
    let written = open(&round.kind.context.client, &name.0, &gate.pod, now_ms).await;
    if let Some(latest) = closed.lock().get_mut(&name) {
        if written == Ok(false) {
            latest.retry_ms = 0;
        }
        latest.refusal = written.err();
    }
}

/// Returns the group in a pod's label, and the other groups that name the same Deployment.
fn groups_of(namespace: &str, queue: &str, round: &Round<'_>) -> Vec<Arc<ConsumerGroup>> {
    let all = round.surveys.values().flat_map(|survey| &survey.groups);
    let near = all.filter(|group| group.metadata.namespace.as_deref() == Some(namespace));
    let is_labelled = |group: &ConsumerGroup| group.metadata.name.as_deref() == Some(queue);
    let pool = near.clone().find(|group| is_labelled(group)).and_then(|group| group.deployment());
    near.filter(|group| is_labelled(group) || (pool.is_some() && group.deployment() == pool))
        .cloned()
        .collect()
}

async fn has_worker(namespace: &str, gate: &Gate, round: &Round<'_>) -> bool {
    for group in groups_of(namespace, &gate.queue, round) {
        let Some(survey) = round.survey(&group) else { continue };
        let views = survey.views(&group, false, round.kind).await;
        let mut clients = views.details.iter().flat_map(|detail| &detail.clients);
        if clients.any(|(id, client)| client.member && gate.pod.runs(id, client)) {
            return true;
        }
    }
    false
}

/// Sets a pod's condition, unless it is gone. Returns false if it has changed since it was read.
async fn open(client: &Client, namespace: &str, pod: &Worker, now_ms: i64) -> Result<bool, String> {
    let time = Timestamp::from_second(now_ms / 1_000).unwrap_or_default().to_string();
    let condition = json!({ "type": WORKER_GATE, "status": "True", "lastTransitionTime": time });
    // A merge patch would replace the conditions of the kubelet.
    let patch = Patch::Strategic(json!({
        "metadata": { "resourceVersion": pod.resource_version },
        "status": { "conditions": [condition] },
    }));
    match pods::api(client, namespace).patch_status(&pod.name, &patching(), &patch).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(cannot("set their condition")(error)),
    }
}

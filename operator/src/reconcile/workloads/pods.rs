//! Reads, watches and annotates the pods of a Deployment, and scales it. Errors are shown to users.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::api::core::v1::{
    Container, ContainerStatus, Pod, PodCondition, PodIP, PodTemplateSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{DeleteParams, ListParams, ObjectMeta, Patch, WatchEvent, WatchParams};
use kube::core::{ApiResource, DynamicObject, Expression, Object, Selector};
use kube::{Api, Client, ResourceExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until, timeout};
use waybill_protocol::internal::exits::ContainerExit;

use super::marks::{Edits, Marks};
use super::plan::{Stage, Worker};
use super::strategy::MaxUnavailable;
use super::symptoms::{Symptoms, deleted_ms};
use super::{WorkloadKey, exits};
use crate::api::{QUEUE_LABEL, patching};
use crate::hash;
use crate::manifests::injectable::{CONCURRENCY, DELIVER_WHILE_TERMINATING};
use crate::manifests::queue_pods::{SETTINGS_HASH, TIMEOUTS_HASH, belongs_to};
use crate::manifests::teams::SHARED_PROXY;
use crate::manifests::worker::GRACE_SECONDS;
use crate::manifests::{INJECT, INJECT_NAMESPACE, SIDECAR};

/// The annotation with which a Deployment admits the ConsumerGroups of another namespace.
pub(super) const GROUP_NAMESPACE: &str = "waybill.dev/group-namespace";
/// Kubernetes' default for `progressDeadlineSeconds`.
const PROGRESS_DEADLINE_S: i32 = 600;
/// Maximum pods of a workload.
const PODS_MAX: u32 = 2_000;
/// The least time from one failed watch to the next, and the longest time of a silent one.
const WATCH_MIN: Duration = Duration::from_secs(5);
const WATCH_MAX: Duration = Duration::from_secs(300);

/// A pod without most of its spec, which would be most of the memory of a list.
pub(super) type BarePod = Object<BareSpec, BareStatus>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct BareSpec {
    node_name: String,
    host_network: bool,
    containers: Vec<BareContainer>,
    init_containers: Vec<BareContainer>,
}

#[derive(Debug, Clone, Deserialize)]
struct BareContainer {
    name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct BareStatus {
    phase: String,
    #[serde(rename = "startTime")]
    start_time: Option<Time>,
    conditions: Vec<PodCondition>,
    #[serde(rename = "containerStatuses")]
    containers: Vec<ContainerStatus>,
    #[serde(rename = "initContainerStatuses")]
    init_containers: Vec<ContainerStatus>,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<PodIP>,
}

/// A Deployment and its pods at one moment.
pub(super) struct ObservedWorkload {
    /// False for the labelled pods of something else, such as a StatefulSet or a Job.
    pub(super) has_deployment: bool,
    pub(super) template: Template,
    pub(super) workers: Vec<Worker>,
    /// The latest failures of containers, also in pods that have ended, as those of a Job do.
    pub(super) exits: Vec<ContainerExit>,
    pub(super) scale: Scale,
    selector: Selector,
    /// The resource version of the list of pods.
    version: String,
}

/// The size of a Deployment.
#[derive(Default)]
pub(super) struct Scale {
    pub(super) replicas: usize,
    /// Whether it may have pods in several ReplicaSets.
    pub(super) is_rolling: bool,
    /// Whether its rollouts are paused, so that a new template gets no pod.
    pub(super) is_paused: bool,
    pub(super) max_unavailable: MaxUnavailable,
    /// Whether it names the namespace of the groups.
    pub(super) names_home: bool,
    /// The reason why the API server rejects its pods.
    pub(super) rejection: Option<String>,
    /// The time that its pods may take to start.
    pub(super) progress_deadline_ms: i64,
    /// During a rollout, its report, which names the new ReplicaSet in quotes.
    progress: Option<String>,
    pub(super) version: Option<String>,
}

/// The settings of a Deployment's new pods.
pub(super) struct Template {
    pub(super) pod: Value,
    pub(super) hash: String,
    pub(super) grace_s: i64,
    pub(super) has_sidecar: bool,
    pub(super) names_shared_proxy: bool,
    /// The number that the pod's injected sidecar states.
    pub(super) concurrency: Option<usize>,
}

impl ObservedWorkload {
    /// Returns the pods that scaling or a rollout can remove.
    pub(super) fn own_pods(&self) -> impl Iterator<Item = &Worker> {
        self.workers.iter().filter(|worker| worker.is_replica)
    }

    /// Returns those of them that are not being deleted.
    pub(super) fn staying_pods(&self) -> impl Iterator<Item = &Worker> {
        self.own_pods().filter(|worker| !worker.is_terminating())
    }

    /// Returns when a pod has been deleted since this moment, a deleted one changes, a container
    /// fails, or the watch ends. A shortened grace period leaves no time to wait for the next list.
    ///
    /// If the workload `is_scaled`, any change of a pod counts.
    pub(super) fn next_change(
        &self,
        client: &Client,
        namespace: &str,
        is_scaled: bool,
    ) -> BoxFuture<'static, ()> {
        let (pods, version) = (api(client, namespace), self.version.clone());
        let parameters = WatchParams::default().labels_from(&self.selector);
        let known_ms = self.exits.iter().map(|exit| exit.ended_at).max();
        let has_new_exit = move |pod: &BarePod| {
            let containers = pod.status.iter().flat_map(|status| &status.containers);
            exits::of_pod("", containers).iter().any(|exit| Some(exit.ended_at) > known_ms)
        };
        let watch = async move {
            let retry = Instant::now() + WATCH_MIN;
            if let Ok(events) = pods.watch(&parameters, &version).await {
                let mut events = std::pin::pin!(events);
                while let Some(Ok(event)) = events.next().await {
                    match event {
                        WatchEvent::Added(_) | WatchEvent::Modified(_) if is_scaled => return,
                        WatchEvent::Modified(pod) if has_new_exit(&pod) => return,
                        WatchEvent::Modified(pod) if pod.metadata.deletion_timestamp.is_none() => {}
                        WatchEvent::Added(_) | WatchEvent::Bookmark(_) => {}
                        WatchEvent::Modified(_) | WatchEvent::Deleted(_) => return,
                        WatchEvent::Error(_) => break,
                    }
                }
            }
            sleep_until(retry).await;
        };
        timeout(WATCH_MAX, watch).map(drop).boxed()
    }
}

pub(super) fn api(client: &Client, namespace: &str) -> Api<BarePod> {
    Api::namespaced_with(client.clone(), namespace, &ApiResource::erase::<Pod>(&()))
}

/// Reads a workload and lists its pods.
///
/// `queues` names the job queues of a workload that need not be a Deployment, and is empty for any
/// other.
pub(super) async fn list(
    client: &Client,
    key: &WorkloadKey,
    queues: &BTreeSet<String>,
) -> Result<ObservedWorkload, String> {
    let Some((spec, mut scale)) = deployment(client, key).await? else {
        return labelled(client, key, queues).await?.ok_or_else(|| missing(key));
    };
    let Some(selector) = Selector::try_from(spec.selector).ok().filter(|it| !it.selects_all())
    else {
        return Err(format!("the selector of the Deployment {} cannot be used", key.name));
    };
    let (pods, version) = select(client, key, &selector).await?;
    // A rollout that was paused before it began has no second ReplicaSet to share a scale-down.
    if scale.is_paused && scale.rejection.is_none() {
        let sets = pods.iter().filter_map(replica_set).filter(|set| belongs_to(set, &key.name));
        scale.is_rolling &= sets.collect::<BTreeSet<_>>().len() > 1;
    }
    // The operator may not read ReplicaSets, and a pod does not say whether its own is the newest.
    let names_newest =
        |set: &str| scale.progress.as_ref().map(|text| text.contains(&format!("{set:?}")));
    let with_age = |pod: BarePod| {
        let is_outdated = replica_set(&pod).and_then(names_newest) == Some(false);
        Some(Worker { is_outdated, ..worker(pod, &key.name)? })
    };
    Ok(ObservedWorkload {
        has_deployment: true,
        template: template(spec.template),
        exits: latest_exits(&pods),
        workers: pods.into_iter().filter_map(with_age).collect(),
        scale,
        selector,
        version,
    })
}

/// Lists the pods with the label of one of `queues`. Returns `None` if a Deployment was meant.
async fn labelled(
    client: &Client,
    key: &WorkloadKey,
    queues: &BTreeSet<String>,
) -> Result<Option<ObservedWorkload>, String> {
    let Some(first) = queues.first() else { return Ok(None) };
    let mut labels = BTreeMap::from([(QUEUE_LABEL.to_owned(), first.clone())]);
    let mut selector = Selector::from(Expression::In(QUEUE_LABEL.to_owned(), queues.clone()));
    // With this label, a pod admits the groups of another namespace.
    if key.home != key.namespace {
        labels.insert(INJECT_NAMESPACE.to_owned(), key.home.clone());
        selector.extend([Expression::Equal(INJECT_NAMESPACE.to_owned(), key.home.clone())]);
    }
    let (mut pods, version) = select(client, key, &selector).await?;
    // Jobs come and go, so no pod is no mistake, unless the name may be misspelt.
    let needs_no_pod = pods.is_empty() && queues.contains(&key.name);
    pods.retain(|pod| replica_set(pod).is_none());
    if pods.is_empty() && !needs_no_pod {
        return Ok(None);
    }
    let metadata = ObjectMeta { labels: Some(labels), ..ObjectMeta::default() };
    Ok(Some(ObservedWorkload {
        has_deployment: false,
        template: template(PodTemplateSpec { metadata: Some(metadata), spec: None }),
        exits: latest_exits(&pods),
        workers: pods.into_iter().filter_map(|pod| worker(pod, &key.name)).collect(),
        scale: Scale::default(),
        selector,
        version,
    }))
}

/// Reads one pod. Returns `None` if it is gone or has ended.
pub(super) async fn read(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<Worker>, String> {
    let pod = api(client, namespace).get_opt(name).await.map_err(cannot("read a pod"))?;
    Ok(pod.and_then(|pod| worker(pod, "")))
}

/// Returns the pods, and the resource version of their list.
async fn select(
    client: &Client,
    key: &WorkloadKey,
    selector: &Selector,
) -> Result<(Vec<BarePod>, String), String> {
    let parameters = ListParams::default().labels_from(selector).limit(PODS_MAX);
    let pods =
        api(client, &key.namespace).list(&parameters).await.map_err(cannot("list the pods"))?;
    if pods.metadata.continue_.is_some_and(|token| !token.is_empty()) {
        return Err(format!("the Deployment has more than {PODS_MAX} pods"));
    }
    Ok((pods.items, pods.metadata.resource_version.unwrap_or_default()))
}

fn template(pod: PodTemplateSpec) -> Template {
    let whole = json!(pod);
    let (metadata, spec) = (pod.metadata.unwrap_or_default(), pod.spec.unwrap_or_default());
    let labels = metadata.labels.unwrap_or_default();
    let is_injected = labels.contains_key(INJECT) || labels.contains_key(QUEUE_LABEL);
    let annotations = metadata.annotations.filter(|_| is_injected).unwrap_or_default();
    let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    Template {
        hash: hash::of(&whole.to_string()),
        pod: whole,
        grace_s: spec.termination_grace_period_seconds.unwrap_or(GRACE_SECONDS.cast_signed()),
        has_sidecar: is_injected || containers.any(|container| container.name == SIDECAR),
        names_shared_proxy: spec.containers.iter().any(names_shared_proxy),
        concurrency: annotations.get(CONCURRENCY).and_then(|text| text.parse().ok()),
    }
}

/// Returns whether an argument or a variable has the address of a Proxy's Service.
fn names_shared_proxy(container: &Container) -> bool {
    let values = container.env.iter().flatten().filter_map(|variable| variable.value.as_ref());
    let arguments = container.command.iter().chain(&container.args).flatten();
    let is_address = |text: &String| text.contains("-proxy:") || text.contains("-proxy.");
    // A web proxy has a scheme, and a gRPC endpoint none.
    arguments.chain(values).any(|text| is_address(text) && !text.starts_with("http"))
}

fn latest_exits(pods: &[BarePod]) -> Vec<ContainerExit> {
    let mut all = Vec::new();
    for pod in pods {
        let Some(status) = &pod.status else { continue };
        let containers = status.containers.iter().chain(&status.init_containers);
        all.extend(exits::of_pod(&pod.name_any(), containers));
    }
    exits::latest(all.iter())
}

/// Returns `None` for a pod that has ended, since another may have its address.
fn worker(mut pod: BarePod, deployment: &str) -> Option<Worker> {
    let status = pod.status.take().unwrap_or_default();
    if matches!(status.phase.as_str(), "Succeeded" | "Failed") {
        return None;
    }
    let mut containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let delivers = pod.annotations().get(DELIVER_WHILE_TERMINATING);
    let is_ready = status.conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True");
    let is_preempted = status.conditions.iter().any(|condition| {
        condition.type_ == "DisruptionTarget"
            && condition.status == "True"
            && condition.reason.as_deref() == Some("PreemptionByScheduler")
    });
    let stage = match status.phase.as_str() {
        _ if pod.spec.node_name.is_empty() => Stage::Unscheduled,
        "Running" if is_ready => Stage::Ready,
        "Running" => Stage::Unready,
        _ => Stage::Pending,
    };
    Some(Worker {
        stage,
        start_ms: status.start_time.map(|time| time.0.as_millisecond()),
        name: pod.name_any(),
        addresses: status.pod_ips.iter().filter_map(|address| address.ip.parse().ok()).collect(),
        is_replica: replica_set(&pod).is_some_and(|set| belongs_to(set, deployment)),
        is_outdated: false,
        shares_address: pod.spec.host_network,
        resource_version: pod.resource_version(),
        marks: Marks::of(&pod.metadata),
        settings_hash: pod.annotations().get(SETTINGS_HASH).cloned(),
        timeouts_hash: pod.annotations().get(TIMEOUTS_HASH).cloned(),
        preempted_ms: if is_preempted { deleted_ms(&pod.metadata) } else { None },
        symptoms: Symptoms::of(
            &pod.metadata,
            &status.conditions,
            &status.containers,
            &status.init_containers,
        ),
        has_sidecar: pod.annotations().contains_key(SHARED_PROXY)
            || containers.any(|container| container.name == SIDECAR),
        keeps_receiving: delivers.is_some_and(|value| value == "true"),
        ends_ms: pod.metadata.deletion_timestamp.map(|time| time.0.as_millisecond()),
        node: pod.spec.node_name,
    })
}

/// Returns the pod if it runs and stays, and its readiness gate is closed.
pub(super) fn behind_gate(pod: BarePod) -> Option<Worker> {
    let is_replica = replica_set(&pod).is_some();
    let pod = Worker { is_replica, ..worker(pod, "")? };
    let is_running = pod.stage >= Stage::Unready && !pod.is_terminating();
    if is_running && pod.symptoms.has_closed_gate { Some(pod) } else { None }
}

fn replica_set(pod: &BarePod) -> Option<&str> {
    let owner = pod.owner_references().iter().find(|owner| owner.kind == "ReplicaSet")?;
    Some(&owner.name)
}

/// Has one message for a missing Deployment and one that does not admit the groups, so that a
/// group's author learns nothing about other namespaces.
fn missing(WorkloadKey { home, namespace, name }: &WorkloadKey) -> String {
    if home == namespace {
        return format!(
            "there is no Deployment {name} in this namespace: create it, or name yours in \
             spec.workload.name"
        );
    }
    format!(
        "there is no Deployment {name} in {namespace} with the annotation {GROUP_NAMESPACE}: {home}"
    )
}

async fn deployment(
    client: &Client,
    key: &WorkloadKey,
) -> Result<Option<(DeploymentSpec, Scale)>, String> {
    let WorkloadKey { home, namespace, name } = key;
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), namespace);
    let found = deployments.get_opt(name).await.map_err(cannot("read the Deployment"))?;
    let admitted = found.filter(|deployment| home == namespace || admits(deployment, home));
    let names_home = admitted.as_ref().is_some_and(|deployment| admits(deployment, home));
    let Some(Deployment { metadata, spec: Some(spec), status }) = admitted else { return Ok(None) };
    let condition = |kind: &str| {
        status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
    };
    let failure = condition("ReplicaFailure").filter(|failure| failure.status == "True");
    let is_unseen =
        status.as_ref().is_some_and(|seen| seen.observed_generation < metadata.generation);
    let has_old_pods = status
        .as_ref()
        .is_some_and(|seen| seen.replicas.unwrap_or(0) > seen.updated_replicas.unwrap_or(0));
    let progress = if has_old_pods && !is_unseen { condition("Progressing") } else { None };
    let deadline_s = spec.progress_deadline_seconds.unwrap_or(PROGRESS_DEADLINE_S);
    let scale = Scale {
        replicas: usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0),
        is_rolling: is_unseen || has_old_pods,
        is_paused: spec.paused == Some(true),
        max_unavailable: MaxUnavailable::of(&spec),
        names_home,
        rejection: failure.and_then(|failure| failure.message.clone()),
        progress_deadline_ms: i64::from(deadline_s) * 1_000,
        progress: progress
            .and_then(|progress| progress.message.clone())
            .filter(|text| text.contains('"')),
        version: metadata.resource_version,
    };
    Ok(Some((spec, scale)))
}

/// Sets the replicas. Returns false if the Deployment has changed since it was read as `from`.
pub(super) async fn scale(
    client: &Client,
    key: &WorkloadKey,
    from: &Scale,
    replicas: usize,
) -> Result<bool, String> {
    let resource = ApiResource::erase::<Deployment>(&());
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), &key.namespace, &resource);
    let metadata = json!({ "resourceVersion": from.version });
    let patch = Patch::Merge(json!({ "metadata": metadata, "spec": { "replicas": replicas } }));
    match api.patch_subresource("scale", &key.name, &patching(), &patch).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(cannot("scale the Deployment")(error)),
    }
}

/// Returns whether a Deployment lets the ConsumerGroups of namespace `home` annotate its pods.
fn admits(deployment: &Deployment, home: &str) -> bool {
    let template = deployment.spec.as_ref().and_then(|spec| spec.template.metadata.as_ref());
    let injected_from = template.and_then(|meta| meta.labels.as_ref()?.get(INJECT_NAMESPACE));
    let named = [deployment.annotations().get(GROUP_NAMESPACE), injected_from];
    named.into_iter().flatten().any(|namespace| namespace == home)
}

/// Edits a pod's annotations, unless it is gone. Returns false if it has changed since it was read.
pub(super) async fn annotate(
    client: &Client,
    namespace: &str,
    pod: &Worker,
    edits: &Edits,
) -> Result<bool, String> {
    let metadata = json!({ "resourceVersion": pod.resource_version, "annotations": edits });
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    match api(client, namespace).patch(&pod.name, &patching(), &patch).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(cannot("annotate the pods")(error)),
    }
}

/// Deletes a pod with its own grace period, unless it is gone.
pub(super) async fn delete(client: &Client, namespace: &str, name: &str) -> Result<(), String> {
    match api(client, namespace).delete(name, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other.map(drop).map_err(cannot("delete a worker")),
    }
}

pub(super) fn cannot(doing: &'static str) -> impl FnOnce(kube::Error) -> String {
    move |error| match error {
        kube::Error::Api(status) => format!("cannot {doing}: {}", status.message),
        _ => format!("cannot {doing}: the API server does not answer"),
    }
}

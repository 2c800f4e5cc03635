//! Reads, watches and annotates the pods of a Deployment, and scales it. Errors are shown to users.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::api::core::v1::{
    Container, ContainerStatus, Pod, PodCondition, PodIP, PodTemplateSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{DeleteParams, ListParams, Patch, WatchEvent, WatchParams};
use kube::core::{ApiResource, DynamicObject, Object, Selector};
use kube::{Api, Client, ResourceExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until, timeout};

use super::marks::{Edits, Marks};
use super::plan::{Stage, Worker};
use super::symptoms::Symptoms;
use super::{WorkloadKey, exits};
use crate::api::{QUEUE_LABEL, patching};
use crate::manifests::injectable::{CONCURRENCY, DELIVER_WHILE_TERMINATING};
use crate::manifests::queue_pods::SETTINGS_HASH;
use crate::manifests::worker::GRACE_SECONDS;
use crate::manifests::{INJECT, INJECT_NAMESPACE, SIDECAR};

/// The annotation with which a Deployment admits the ConsumerGroups of another namespace.
pub(super) const GROUP_NAMESPACE: &str = "waybill.dev/group-namespace";
/// The length to which Kubernetes shortens the name of a ReplicaSet.
const NAME_MAX: usize = 253;
/// Maximum pods of a workload.
const PODS_MAX: u32 = 2_000;
/// The least time from one failed watch to the next, and the longest time of a silent one.
const WATCH_MIN: Duration = Duration::from_secs(5);
const WATCH_MAX: Duration = Duration::from_secs(300);

/// A pod without most of its spec, which would be most of the memory of a list.
type BarePod = Object<BareSpec, BareStatus>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BareSpec {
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
struct BareStatus {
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
    pub(super) template: Template,
    pub(super) workers: Vec<Worker>,
    pub(super) scale: Scale,
    selector: Selector,
    /// The resource version of the list of pods.
    version: String,
}

/// The size of a Deployment.
pub(super) struct Scale {
    pub(super) replicas: usize,
    /// Whether it may have pods in several ReplicaSets.
    pub(super) is_rolling: bool,
    /// Whether it names the namespace of the groups.
    pub(super) names_home: bool,
    /// The reason why the API server rejects its pods.
    pub(super) rejection: Option<String>,
    version: Option<String>,
}

/// The settings of a Deployment's new pods.
pub(super) struct Template {
    pub(super) pod: Value,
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
        let known = self.workers.iter().flat_map(|worker| &worker.symptoms.exits);
        let known_ms = known.map(|exit| exit.ended_at).max();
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

fn api(client: &Client, namespace: &str) -> Api<Object<BareSpec, BareStatus>> {
    Api::namespaced_with(client.clone(), namespace, &ApiResource::erase::<Pod>(&()))
}

/// Reads a workload and lists its pods.
pub(super) async fn list(client: &Client, key: &WorkloadKey) -> Result<ObservedWorkload, String> {
    let (spec, scale) = deployment(client, key).await?;
    let Some(selector) = Selector::try_from(spec.selector).ok().filter(|it| !it.selects_all())
    else {
        return Err(format!("the selector of the Deployment {} cannot be used", key.name));
    };
    let parameters = ListParams::default().labels_from(&selector).limit(PODS_MAX);
    let pods =
        api(client, &key.namespace).list(&parameters).await.map_err(cannot("list the pods"))?;
    if pods.metadata.continue_.is_some_and(|token| !token.is_empty()) {
        return Err(format!("the Deployment has more than {PODS_MAX} pods"));
    }
    Ok(ObservedWorkload {
        template: template(spec.template),
        workers: pods.items.into_iter().filter_map(|pod| worker(pod, &key.name)).collect(),
        scale,
        selector,
        version: pods.metadata.resource_version.unwrap_or_default(),
    })
}

fn template(pod: PodTemplateSpec) -> Template {
    let whole = json!(pod);
    let (metadata, spec) = (pod.metadata.unwrap_or_default(), pod.spec.unwrap_or_default());
    let labels = metadata.labels.unwrap_or_default();
    let is_injected = labels.contains_key(INJECT) || labels.contains_key(QUEUE_LABEL);
    let annotations = metadata.annotations.filter(|_| is_injected).unwrap_or_default();
    let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    Template {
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

/// Returns `None` for a pod that has ended, since another may have its address.
fn worker(mut pod: BarePod, deployment: &str) -> Option<Worker> {
    let status = pod.status.take().unwrap_or_default();
    if matches!(status.phase.as_str(), "Succeeded" | "Failed") {
        return None;
    }
    let mut containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let delivers = pod.annotations().get(DELIVER_WHILE_TERMINATING);
    let is_ready = status.conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True");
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
        is_replica: is_replica(&pod, deployment),
        shares_address: pod.spec.host_network,
        resource_version: pod.resource_version(),
        marks: Marks::of(&pod.metadata),
        settings_hash: pod.annotations().get(SETTINGS_HASH).cloned(),
        symptoms: Symptoms::of(&pod.metadata, &status.containers, &status.init_containers),
        has_sidecar: containers.any(|container| container.name == SIDECAR),
        keeps_receiving: delivers.is_some_and(|value| value == "true"),
        ends_ms: pod.metadata.deletion_timestamp.map(|time| time.0.as_millisecond()),
        node: pod.spec.node_name,
    })
}

/// A ReplicaSet has the name of its Deployment and a hash, so it need not be read.
fn is_replica(pod: &BarePod, deployment: &str) -> bool {
    pod.owner_references().iter().filter(|owner| owner.kind == "ReplicaSet").any(|owner| {
        owner.name.rsplit_once('-').is_some_and(|(stem, _)| {
            stem == deployment || (owner.name.len() == NAME_MAX && deployment.starts_with(stem))
        })
    })
}

async fn deployment(client: &Client, key: &WorkloadKey) -> Result<(DeploymentSpec, Scale), String> {
    let WorkloadKey { home, namespace, name } = key;
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), namespace);
    let found = deployments.get_opt(name).await.map_err(cannot("read the Deployment"))?;
    // One message for both cases, so that a group's author learns nothing about other namespaces.
    let admitted = found.filter(|deployment| home == namespace || admits(deployment, home));
    let names_home = admitted.as_ref().is_some_and(|deployment| admits(deployment, home));
    let Some(Deployment { metadata, spec: Some(spec), status }) = admitted else {
        return Err(match home == namespace {
            true => format!(
                "there is no Deployment {name} in this namespace: create it, or name yours in \
                 spec.workload.name"
            ),
            false => format!(
                "there is no Deployment {name} in {namespace} with the annotation \
                 {GROUP_NAMESPACE}: {home}"
            ),
        });
    };
    let mut conditions = status.iter().flat_map(|it| it.conditions.iter().flatten());
    let failure = conditions.find(|it| it.type_ == "ReplicaFailure" && it.status == "True");
    let rejection = failure.and_then(|it| it.message.clone());
    let is_rolling = status.is_some_and(|it| {
        it.observed_generation < metadata.generation
            || it.replicas.unwrap_or(0) > it.updated_replicas.unwrap_or(0)
    });
    let replicas = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
    Ok((
        spec,
        Scale { replicas, is_rolling, names_home, rejection, version: metadata.resource_version },
    ))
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

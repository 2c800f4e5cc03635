//! Tracks pods that have or lack their injected sidecar, and manages the sidecars' ConfigMaps.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, Container, Pod};
use kube::api::{DeleteParams, ListParams, Patch, Preconditions};
use kube::core::PartialObjectMeta;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tracing::info;

use super::sources::ProxyContext;
use super::{deleted_namespace, egress, failing_sidecars, shared_users};
use crate::api::{FIELD_MANAGER, InjectedStatus, PodState, Proxy, Reason, patching};
use crate::manifests::injectable::{MESH_PROXIES, OMITTED, check_pod, choose_ports};
use crate::manifests::{
    self, INJECT, INJECT_NAMESPACE, INJECTION, MANAGED_BY, Object, PROXY_NAMESPACE, SIDECAR,
    Sources, UNUSED_SINCE,
};
use crate::names::key;
use crate::reconcile::broker::access as broker_access;
use crate::reconcile::objects::{self, ApplyError};
use crate::reconcile::pods::{self, ObservedPod};
use crate::reconcile::{ApiError, Context, list_permitted, status, while_doing};
use crate::scope::Scope;

/// Delay before an unused ConfigMap is deleted, because a pod may be about to start.
const UNUSED_MS: i64 = 60_000;
/// Maximum injected pods listed in a status.
const NAMED_MAX: usize = 100;
/// Maximum pods without their sidecar listed in a status.
const MISSED_MAX: usize = 20;
/// Maximum characters quoted from a pod.
const QUOTED_MAX: usize = 500;

/// The observed state of a Proxy's injected sidecars.
pub(crate) struct InjectionReport {
    pub(crate) status: InjectedStatus,
    /// The first pods that lack their sidecar, each with the reason if the pod shows it.
    pub(crate) explained: Vec<String>,
    /// Pods whose sidecar cannot be pulled or keeps crashing, with the errors.
    pub(crate) failing: Vec<String>,
    /// Running pods that do not have the configuration yet.
    pub(crate) pending: Vec<String>,
    /// Pods that reject the configuration, with their reasons.
    pub(crate) refused: Vec<String>,
    /// Why the ConfigMap could not be applied in some namespaces. The others are unaffected.
    pub(crate) unapplied: Vec<(Reason, String)>,
}

/// Applies the ConfigMap in each namespace with injected pods, and checks which pods have loaded
/// it.
///
/// # Errors
/// See [`ApplyError`].
pub(crate) async fn reconcile(
    proxy: &Proxy,
    proxies: &ProxyContext,
    sources: &Sources,
) -> Result<InjectionReport, ApplyError> {
    let context = &proxies.context;
    let mut requesting_pods = requesting_pods(proxy, proxies).await?;
    if requesting_pods.iter().any(|pod| pod.metadata.deletion_timestamp.is_some()) {
        deleted_namespace::announce(proxy, context).await?;
    }
    requesting_pods.retain(|pod| !has_ended(pod));
    let (has, missed): (Vec<Pod>, Vec<Pod>) =
        requesting_pods.into_iter().partition(|pod| sidecar_of(pod).is_some());
    let (mut hash, mut unapplied) = (String::new(), Vec::new());
    let namespaces: BTreeSet<String> = has.iter().filter_map(ResourceExt::namespace).collect();
    for namespace in &namespaces {
        egress::reconcile(context, namespace).await?;
        // The configuration is the same in every namespace.
        let (object, configuration) = manifests::injected(proxy, namespace, sources)
            .map_err(|invalid| ApplyError::Refused(invalid.to_string()))?;
        hash = configuration.hash;
        match apply_config_map(&object, context).await {
            Ok(()) => {}
            Err(ApplyError::Conflict(detail)) => unapplied.push((Reason::ObjectConflict, detail)),
            Err(ApplyError::Refused(detail)) => unapplied.push((Reason::ObjectRefused, detail)),
            Err(ApplyError::Api(error)) => return Err(error.into()),
        }
    }
    let failing = failing_sidecars::reconcile(proxy, &has, context).await?;
    let seen = pods::query_configurations(context, has, admin_port).await;
    pods::trigger_sync(context, &seen, &hash).await?;
    let generation = proxy.metadata.generation.unwrap_or(0);
    let before = proxy.status.as_ref().map_or(&[][..], |status| &status.injected.pods);
    let mut reported: Vec<PodState> =
        seen.iter().map(|seen| state(seen, before, &hash, generation)).collect();
    let applied = reported
        .iter()
        .filter(|state| state.configuration.as_deref() == Some(hash.as_str()))
        .count();
    // A sidecar that is not running yet reads the latest configuration when it starts.
    let pending = seen
        .iter()
        .filter(|seen| seen.configuration.is_some() && seen.hash() != Some(hash.as_str()))
        .filter(|seen| seen.hash().is_some() || !is_in_mesh(&seen.pod));
    let pending = pending.map(|seen| key(&seen.pod)).collect();
    let refused = seen
        .iter()
        .filter_map(|seen| Some(format!("{}: {}", key(&seen.pod), seen.refusal()?)))
        .collect();
    reported.sort_by_key(|state| state.configuration.as_deref() == Some(hash.as_str()));
    reported.truncate(NAMED_MAX);
    let mut missed_pods: Vec<String> =
        if proxy.spec.injection.enabled { missed.iter().map(key).collect() } else { Vec::new() };
    let explained = missed.iter().take(MISSED_MAX).map(|pod| explain_missed(pod, proxy)).collect();
    let count = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let missed = count(missed_pods.len());
    missed_pods.truncate(MISSED_MAX);
    let status = InjectedStatus {
        count: count(seen.len()),
        applied: count(applied),
        configuration: hash,
        pods: reported,
        missed,
        missed_pods,
    };
    Ok(InjectionReport { status, explained, failing, pending, refused, unapplied })
}

fn explain_missed(pod: &Pod, proxy: &Proxy) -> String {
    let manifest = json!(pod);
    match check_pod(&manifest).and_then(|()| choose_ports(&manifest, proxy)) {
        Ok(_ports) => match pod.annotations().get(OMITTED) {
            Some(reason) => format!("{} ({reason:.QUOTED_MAX$})", key(pod)),
            None => key(pod),
        },
        Err(reason) => format!("{}, which must be changed first: {reason}", key(pod)),
    }
}

/// Returns the status entry of an injected pod. Problems of the application are not reported.
fn state(seen: &ObservedPod, before: &[PodState], wanted_hash: &str, generation: i64) -> PodState {
    let name = key(&seen.pod);
    let before = before.iter().find(|state| state.name == name);
    let asked = seen.configuration.as_ref();
    let restart = asked
        .and_then(|asked| asked.as_ref().ok())
        .map_or(&[][..], |effective| &effective.needs_restart);
    let problem = match asked {
        Some(Err(error)) => Some(format!("cannot query its sidecar: {error}")),
        _answered if !restart.is_empty() => Some(format!(
            "these keys take effect when the pod is recreated: {}",
            restart.join(", ")
        )),
        _answered => None,
    };
    let applied = seen.hash() == Some(wanted_hash);
    PodState {
        ready: seen.ready(),
        configuration: seen.hash().map(str::to_owned),
        applied_generation: if applied {
            Some(generation)
        } else {
            before.and_then(|before| before.applied_generation)
        },
        problem: seen
            .refusal()
            .map(|reason| format!("it refuses its configuration: {reason}"))
            .or(problem),
        name,
    }
}

/// The sidecar of a pod, if it has one.
pub(super) fn sidecar_of(pod: &Pod) -> Option<&Container> {
    pod.spec.as_ref()?.init_containers.iter().flatten().find(|container| container.name == SIDECAR)
}

/// A mesh may never let the operator ask the sidecar. The kubelet updates the file all the same.
fn is_in_mesh(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    containers.any(|container| MESH_PROXIES.contains(&container.name.as_str()))
}

/// Returns the sidecar's admin port, once it has started.
fn admin_port(pod: &Pod) -> Option<u16> {
    let statuses = pod.status.as_ref()?.init_container_statuses.iter().flatten();
    statuses.into_iter().find(|status| status.name == SIDECAR && status.started == Some(true))?;
    let port = sidecar_of(pod)?.ports.iter().flatten().next()?.container_port;
    u16::try_from(port).ok()
}

/// Returns the pods that request a sidecar from this Proxy and are allowed one.
async fn requesting_pods(proxy: &Proxy, proxies: &ProxyContext) -> Result<Vec<Pod>, ApiError> {
    let (home, name) = (proxy.namespace().unwrap_or_default(), proxy.name_any());
    let client = &proxies.context.client;
    let mut apis = vec![Api::<Pod>::namespaced(client.clone(), &home)];
    if !proxy.spec.injection.namespaces.is_empty() {
        apis.extend(proxies.scope.apis::<Pod>(client));
    }
    let mut pods = list_permitted(apis, &format!("{INJECT}={name}"), "list pods").await?;
    pods.retain(|pod| {
        let namespace = pod.namespace().unwrap_or_default();
        refers_to(pod, &home)
            && (home == namespace || proxy.spec.injection.allows(&home, &namespace))
    });
    // The namespace of the Proxy may have been listed twice.
    pods.sort_by_key(key);
    pods.dedup_by_key(|pod| key(pod));
    Ok(pods)
}

/// Returns whether a pod's labels refer to a Proxy in the namespace `home`.
fn refers_to(pod: &impl ResourceExt, home: &str) -> bool {
    match pod.labels().get(INJECT_NAMESPACE) {
        Some(namespace) => namespace == home,
        None => pod.namespace().as_deref() == Some(home),
    }
}

fn has_ended(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    pod.metadata.deletion_timestamp.is_some() || matches!(phase, Some("Succeeded" | "Failed"))
}

/// Applies the ConfigMap and marks it as used.
async fn apply_config_map(object: &Object, context: &Context) -> Result<(), ApplyError> {
    let live = objects::live(&context.client, object).await?;
    if live.as_ref().is_some_and(|live| !is_ours(live)) {
        let text =
            |field: &str| object.value["metadata"][field].as_str().unwrap_or_default().to_owned();
        return Err(taken(&text("namespace"), &text("name")));
    }
    let written = objects::apply_over(&context.client, object, live).await?;
    if !written.live["metadata"]["annotations"][UNUSED_SINCE].is_null() {
        let live: ConfigMap = serde_json::from_value(written.live).unwrap_or_default();
        set_unused_since(context, &live, None).await?;
    }
    Ok(())
}

fn taken(namespace: &str, name: &str) -> ApplyError {
    ApplyError::Conflict(format!("ConfigMap {namespace}/{name} has another owner"))
}

fn is_ours(live: &Value) -> bool {
    live["metadata"]["labels"][MANAGED_BY] == FIELD_MANAGER
}

/// Ensures that the ConfigMap exists before a pod needs it. [`reconcile`] keeps it current.
///
/// # Errors
/// A message for the user if the ConfigMap cannot be provided.
pub(crate) async fn provide(
    proxy: &Proxy,
    namespace: &str,
    context: &Context,
) -> Result<(), String> {
    ensure(proxy, namespace, context).await.map_err(|refusal| match refusal {
        ApplyError::Conflict(detail) | ApplyError::Refused(detail) => detail,
        ApplyError::Api(error) => error.to_string(),
    })
}

async fn ensure(proxy: &Proxy, namespace: &str, context: &Context) -> Result<(), ApplyError> {
    let home = proxy.namespace().unwrap_or_default();
    if home != namespace && crate::reconcile::teams::is_team(proxy, namespace, context).await? {
        let detail = "this namespace is a team of the Proxy's Broker, and a sidecar would hold the \
                      keys of all teams: use the label of a JobQueue in this namespace";
        return Err(ApplyError::Refused(detail.to_owned()));
    }
    let name = crate::names::injected_configuration(&home, &proxy.name_any(), namespace);
    let api: Api<ConfigMap> = Api::namespaced(context.client.clone(), namespace);
    match api.get_opt(&name).await.map_err(while_doing("read a ConfigMap"))? {
        Some(live) if !is_ours(&json!(live)) => return Err(taken(namespace, &name)),
        Some(live) if live.annotations().contains_key(UNUSED_SINCE) => {
            set_unused_since(context, &live, None).await?
        }
        Some(_live) => {}
        None => {
            let sources = super::sources::sources_or_first(proxy, context).await?;
            let (object, _configuration) = manifests::injected(proxy, namespace, &sources)
                .map_err(|invalid| ApplyError::Refused(invalid.to_string()))?;
            apply_config_map(&object, context).await?;
        }
    }
    if home != namespace
        && (proxy.requires_authentication()
            || broker_access::credentials_for(proxy, context).await?.is_some())
    {
        if !proxy.shares_users_with(namespace) {
            let detail = "the Proxy or its Broker requires authentication, but \
                          spec.injection.shareUsers does not share its users with this namespace";
            return Err(ApplyError::Refused(detail.to_owned()));
        }
        let map = api.get(&name).await.map_err(while_doing("read a ConfigMap"))?;
        shared_users::provide(proxy, &map, context).await?;
    }
    Ok(())
}

/// Deletes the ConfigMaps that no pod has used for a minute, including those of deleted Proxies,
/// and the egress policies that are no longer needed.
///
/// # Errors
/// An API request failed. A failure for one ConfigMap does not stop the sweep.
pub async fn sweep(context: &Context, scope: &Scope) -> Result<(), ApiError> {
    let selector = format!("app.kubernetes.io/component={INJECTION},{MANAGED_BY}={FIELD_MANAGER}");
    let mut failed = egress::sweep(context, scope).await;
    let apis = scope.apis::<ConfigMap>(&context.client);
    for config_map in list_permitted(apis, &selector, "list ConfigMaps").await? {
        if let Err(error) = sweep_one(context, &config_map).await {
            failed = Err(error);
        }
    }
    failed
}

async fn sweep_one(context: &Context, config_map: &ConfigMap) -> Result<(), ApiError> {
    let label = |name: &str| config_map.labels().get(name).map(String::as_str).unwrap_or_default();
    let (proxy, home) =
        (manifests::proxy_of(config_map.labels()).unwrap_or_default(), label(PROXY_NAMESPACE));
    let namespace = config_map.namespace().unwrap_or_default();
    let pods: Api<PartialObjectMeta<Pod>> = Api::namespaced(context.client.clone(), &namespace);
    let running = "status.phase!=Succeeded,status.phase!=Failed";
    let requesting_pods =
        ListParams::default().labels(&format!("{INJECT}={proxy}")).fields(running);
    let listed = pods.list(&requesting_pods).await.map_err(while_doing("list pods"))?;
    let used = listed.items.iter().any(|pod| refers_to(pod, home));
    let since = config_map.annotations().get(UNUSED_SINCE).and_then(|since| status::millis(since));
    let now = context.clock.now_ms();
    match (used, since) {
        (true, None) => Ok(()),
        (true, Some(_)) => set_unused_since(context, config_map, None).await,
        (false, None) => set_unused_since(context, config_map, Some(now)).await,
        (false, Some(since)) if now - since < UNUSED_MS => Ok(()),
        (false, Some(_)) => delete(context, config_map).await,
    }
}

/// Records since when a ConfigMap is unused; `None` marks it as used.
async fn set_unused_since(
    context: &Context,
    config_map: &ConfigMap,
    unused_since_ms: Option<i64>,
) -> Result<(), ApiError> {
    let since = unused_since_ms.map(status::time);
    let patch = json!({ "metadata": { "annotations": { UNUSED_SINCE: since } } });
    let api: Api<ConfigMap> =
        Api::namespaced(context.client.clone(), &config_map.namespace().unwrap_or_default());
    match api.patch(&config_map.name_any(), &patching(), &Patch::Merge(patch)).await {
        Ok(_marked) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        Err(error) => Err(while_doing("mark a ConfigMap")(error)),
    }
}

/// Deletes the ConfigMap, unless it has been marked as used meanwhile.
async fn delete(context: &Context, config_map: &ConfigMap) -> Result<(), ApiError> {
    shared_users::bind(config_map, context).await?;
    let preconditions = Preconditions {
        uid: config_map.metadata.uid.clone(),
        resource_version: config_map.metadata.resource_version.clone(),
    };
    let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::background() };
    let api: Api<ConfigMap> =
        Api::namespaced(context.client.clone(), &config_map.namespace().unwrap_or_default());
    match api.delete(&config_map.name_any(), &params).await {
        Ok(_deleted) => {
            info!(config_map = key(config_map), "deleted an unused ConfigMap");
            Ok(())
        }
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        Err(error) => Err(while_doing("delete a ConfigMap")(error)),
    }
}

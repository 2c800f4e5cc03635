//! Gives a pod all that its labels and annotations ask for.

use std::fmt::Debug;

use k8s_openapi::api::core::v1::LimitRange;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::environment::Imports;
use super::lookup::Lookup;
use super::resources::{ranged, resources};
use super::{patch, queue, quota, shutdown, team};
use crate::api::{ConsumerGroup, Proxy, QUEUE_LABEL};
use crate::manifests::injectable::{
    check_pod, choose_ports, has, is_application, is_mesh_proxy, is_optional, items,
    pod_containers, stated_concurrency, stops_deliveries,
};
use crate::manifests::worker::{ACCESS_KEY, SECRET, annotated_keys, asks_for_worker, worker};
use crate::manifests::{self, ENDPOINTS, INJECT, INJECT_NAMESPACE, Ports, SIDECAR, Sidecar};
use crate::reconcile::{BrokerResource, Context, provide, teams};
use crate::scope::Scope;

const GRACE: &str = "/spec/terminationGracePeriodSeconds";

/// Returns the pod with its sidecar, or the reason why it cannot get one.
pub(super) async fn injected(
    original: &Value,
    namespace: &str,
    is_dry_run: bool,
    context: &Context,
    scope: &Scope,
) -> Result<Value, String> {
    let home = original["metadata"]["labels"][INJECT_NAMESPACE].as_str().unwrap_or(namespace);
    let lookup = Lookup { client: &context.client, home, namespace };
    let mut pod = original.clone();
    let Some((proxy, group)) = follow_labels(&pod, &lookup, context, scope).await? else {
        return Ok(pod);
    };
    let is_team = group.as_ref().is_some_and(|group| group.spec.broker_ref.team(group).is_some());
    if let Some(group) = &group {
        let is_replica = queue::is_replica(&pod, namespace, group);
        let others = if is_replica { lookup.other_queues(group).await? } else { Vec::new() };
        queue::expand(&mut pod, group, &others, &proxy)?;
    }
    let ports = if is_team { team::PORTS } else { choose_ports(&pod, &proxy)? };
    let (ranges, imports) = tokio::join!(
        list_or_empty(Api::namespaced(context.client.clone(), namespace)),
        Imports::read(&pod, namespace, &context.client),
    );
    let mut sidecar = sidecar(&proxy, namespace, &pod, ports, &ranges, context)?;
    if is_team {
        sidecar.endpoints = team::connect(&mut pod, &proxy);
        imports.add(&mut pod, &[team::variable(namespace)], is_application);
    }
    if queue::waits_for_worker(&pod)? {
        if is_team {
            patch::add_worker_gate(&mut pod);
        } else {
            sidecar.wait_for_worker(ports);
        }
    }
    if pod_containers(&pod).any(is_mesh_proxy) {
        sidecar.probe_by_command(ports);
    }
    let keys = keys(&pod, &proxy, group.as_ref(), &imports, &lookup).await?;
    let job_queue = group.as_ref().filter(|it| it.spec.job_queue).map(|it| it.name_on_brokers());
    sidecar.worker = worker(&pod, job_queue, &keys, &sidecar, ports, &context.images)?;
    if let Some(number) = stated_concurrency(&pod)? {
        sidecar.state_concurrency(number);
    }
    let lacks = |list: &str| !is_team && !has(&original["spec"][list], SIDECAR);
    // Any other pod gets its sidecar, and the quota rejects both.
    if is_optional(&pod) && lacks("initContainers") {
        let quotas = list_or_empty(Api::namespaced(context.client.clone(), namespace)).await;
        quota::check(&pod, &sidecar, &quotas, &ranges)?;
    }
    if let Some(group) = &group {
        imports.add(&mut pod, &keys, is_application);
        for variable in queue::variables(&pod, group, &sidecar.endpoints) {
            imports.add(&mut pod, &[variable], is_application);
        }
    }
    let endpoints = json!({ "name": ENDPOINTS, "value": sidecar.endpoints });
    imports.add(&mut pod, &[endpoints], |container| container["name"] != SIDECAR);
    if is_team {
        patch::inject_worker(&mut pod, sidecar);
    } else {
        patch::inject(&mut pod, sidecar);
    }
    if pod.pointer(GRACE) != original.pointer(GRACE) {
        queue::keep_restarts_quick(&mut pod);
    }
    // The sidecar could not start without its configuration, and the pod would wait.
    if !is_dry_run && (lacks("initContainers") || lacks("volumes")) {
        provide(&proxy, namespace, context).await?;
        info!(namespace, proxy = proxy.name_any(), "injecting a sidecar");
    }
    if is_team
        && !is_dry_run
        && let Some(group) = &group
        && let Err(error) = teams::keys::restore(namespace, &group.name_any(), context).await
    {
        warn!(namespace, %error, "cannot restore the keys of a team, so its pod may wait for them");
    }
    Ok(pod)
}

/// Returns the pod's Proxy and the group of its job queue, or `None` if it has neither label.
async fn follow_labels(
    pod: &Value,
    lookup: &Lookup<'_>,
    context: &Context,
    scope: &Scope,
) -> Result<Option<(Proxy, Option<ConsumerGroup>)>, String> {
    let [proxy, queue] = [INJECT, QUEUE_LABEL].map(|name| pod["metadata"]["labels"][name].as_str());
    let Some(name) = queue.or(proxy) else { return Ok(None) };
    // The API server validates labels only after admission, and these values go into a request
    // path.
    if let Some(invalid) = proxy.into_iter().chain([lookup.home]).find(|name| !is_name(name)) {
        return Err(format!("{invalid:?} is not a valid Proxy or namespace name"));
    }
    check_pod(pod)?;
    if !scope.has(lookup.home) || !scope.has(lookup.namespace) {
        return Err("the operator does not manage this namespace".to_owned());
    }
    if queue.is_none() {
        return Ok(Some((lookup.proxy(name).await?, None)));
    }
    let group = lookup.group(name).await?;
    let proxy = match proxy {
        _ if group.spec.broker_ref.team(&group).is_some() => {
            team::proxy(pod, lookup.namespace, &group, context).await?
        }
        Some(name) => lookup.proxy(name).await?,
        None => lookup.proxy_of(&group).await?,
    };
    Ok(Some((proxy, Some(group))))
}

/// Returns whether `text` is a valid Proxy or namespace name.
fn is_name(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len())
        && text.bytes().all(inner)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Returns the variables with the keys of the pod's worker, if it needs any.
async fn keys(
    pod: &Value,
    proxy: &Proxy,
    group: Option<&ConsumerGroup>,
    imports: &Imports,
    lookup: &Lookup<'_>,
) -> Result<Vec<Value>, String> {
    let (has_worker, needs_keys) = (asks_for_worker(pod), proxy.requires_authentication());
    let Some(group) = group.filter(|_| pod["metadata"]["annotations"][SECRET].is_null()) else {
        return annotated_keys(pod, has_worker && needs_keys);
    };
    let names_user = group.spec.workload.as_ref().is_some_and(|it| it.user_ref.is_some());
    let has_own = items(&pod["spec"]["containers"]).any(|it| imports.is_set(it, ACCESS_KEY));
    if names_user || (needs_keys && (has_worker || !has_own)) {
        return lookup.keys(group).await;
    }
    Ok(Vec::new())
}

async fn list_or_empty<K: Clone + Debug + DeserializeOwned>(api: Api<K>) -> Vec<K> {
    match api.list(&ListParams::default()).await {
        Ok(listed) => listed.items,
        Err(error) => {
            warn!(%error, "cannot list the quotas or limit ranges, injecting without");
            Vec::new()
        }
    }
}

/// Builds the sidecar for this pod and namespace.
fn sidecar(
    proxy: &Proxy,
    namespace: &str,
    pod: &Value,
    ports: Ports,
    ranges: &[LimitRange],
    context: &Context,
) -> Result<Sidecar, String> {
    let resources = resources(&proxy.spec.injection.resources, pod, &ranged(ranges));
    let user = pod["spec"]["securityContext"]["runAsUser"].as_i64();
    let mut sidecar =
        manifests::sidecar(proxy, namespace, &context.images, &resources, user, ports).map_err(
            |invalid| format!("the Proxy {} cannot be used: {invalid}", proxy.name_any()),
        )?;
    if stops_deliveries(pod)? {
        sidecar.stop_deliveries_on_deletion();
        // A worker that exits would cut short the hook of its own container.
        let may_exit = asks_for_worker(pod) || !shutdown::has_own_hook(pod);
        if may_exit && pod["metadata"]["labels"][QUEUE_LABEL].is_string() {
            sidecar.announce_deletion();
        }
    }
    Ok(sidecar)
}

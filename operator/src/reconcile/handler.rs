//! Finds the mistakes in a JobQueue's handler for which the webhook would reject every pod.

use k8s_openapi::api::apps::v1::Deployment;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::{ApiError, Context, list, while_doing};
use crate::api::{JobQueue, Proxy};
use crate::manifests::injectable::{ADMIN_PORT, PORT, choose_ports};

/// Returns a message for the user if the handler cannot work.
pub(super) async fn mistake(
    queue: &JobQueue,
    context: &Context,
) -> Result<Option<String>, ApiError> {
    let Some(workers) = &queue.spec.workers else { return Ok(None) };
    let Some(handler) = &workers.handler else { return Ok(None) };
    if handler.envelope && handler.content_type.is_some() {
        let message = "spec.workers.handler has both envelope and contentType, but an envelope \
                       is always JSON: remove one";
        return Ok(Some(message.to_owned()));
    }
    // A team's pods have no sidecar.
    if queue.spec.broker_ref.team(queue).is_some() {
        return Ok(None);
    }
    let (home, port) = (queue.namespace().unwrap_or_default(), i32::from(handler.port));
    let namespace = workers.namespace.as_ref().unwrap_or(&home);
    let proxies = list::<Proxy>(Api::namespaced(context.client.clone(), &home)).await;
    let mut proxies = proxies.map_err(while_doing("list Proxies"))?;
    proxies.retain(|Proxy { spec, .. }| {
        spec.broker_ref.as_ref().is_some_and(|broker| broker.name == queue.spec.broker_ref.name)
            && spec.injection.allows(&home, namespace)
    });
    if collision(port, &Value::Null, &proxies).is_none() || !context.scope.has(namespace) {
        return Ok(None);
    }
    // The pods may have moved their sidecar to other ports.
    let name = if workers.name.is_empty() { queue.name_any() } else { workers.name.clone() };
    let deployments: Api<Deployment> = Api::namespaced(context.client.clone(), namespace);
    let found = deployments.get_opt(&name).await.map_err(while_doing("read a Deployment"))?;
    let metadata = found.and_then(|it| it.spec?.template.metadata);
    Ok(collision(port, &json!({ "metadata": metadata }), &proxies).map(|annotation| {
        format!(
            "spec.workers.handler.port is {port}, which the sidecar uses: let the application \
             listen on another port, or move the sidecar with the pod annotation {annotation}"
        )
    }))
}

/// Returns the annotation that would free `port`, if the sidecar of every Proxy uses that port.
fn collision(port: i32, pod: &Value, proxies: &[Proxy]) -> Option<&'static str> {
    let annotation = |proxy: &Proxy| match choose_ports(pod, proxy) {
        Ok(ports) if ports.clients == port => Some(PORT),
        Ok(ports) if ports.admin == port => Some(ADMIN_PORT),
        _ => None,
    };
    proxies.iter().map(annotation).reduce(Option::and).flatten()
}

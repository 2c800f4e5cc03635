//! Lets KEDA find the keys that the webhook gives to pods.
//!
//! KEDA passes an external scaler nothing but variables of the pod template. They have their own
//! names there, since the workers' names would override the webhook and the user's `envFrom`.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{Patch, PatchParams};
use kube::core::Object;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::WorkloadKey;
use super::pods::cannot;
use super::scalers::patch_scaled_object;
use super::template_mistakes::labelled_group;
use crate::api::{ConsumerGroup, QUEUE_LABEL};
use crate::manifests::injectable::items;
use crate::manifests::worker::{SECRET, annotated_keys};
use crate::reconcile::worker_keys;

const ACCESS_KEY: &str = "WAYBILL_SCALER_ACCESS_KEY";
const SECRET_KEY: &str = "WAYBILL_SCALER_SECRET_KEY";
/// The field with the container in which KEDA looks, unless that is the first.
const CONTAINER: &str = "envSourceContainerName";
/// It owns the two variables, and nothing else.
const FIELD_MANAGER: &str = "waybill-scaler-keys";

/// A ScaledObject's request for the variables.
#[derive(Debug, Clone)]
pub(super) struct KeyRequest {
    scaled_object: String,
    /// Its `scaleTargetRef`.
    target: Value,
    has_hpa: bool,
}

impl KeyRequest {
    pub(super) fn of(object: &Object<Value, Value>) -> Option<Self> {
        let mut triggers = items(&object.spec["triggers"]);
        triggers.find(|it| it["metadata"]["secretKeyFromEnv"] == SECRET_KEY)?;
        Some(Self {
            scaled_object: object.name_any(),
            target: object.spec["scaleTargetRef"].clone(),
            has_hpa: object.status.as_ref().is_some_and(|status| status["hpaName"].is_string()),
        })
    }

    /// Brings the variables of the template up to date, and returns whether that changed it.
    pub(super) async fn fulfil(
        &self,
        key: &WorkloadKey,
        groups: &[Arc<ConsumerGroup>],
        template: &Value,
        client: &Client,
    ) -> Result<bool, String> {
        let is_source =
            |it: &&Value| self.target[CONTAINER].as_str().is_none_or(|name| it["name"] == name);
        let container = items(&template["spec"]["containers"]).find(is_source);
        let container = container.ok_or("envSourceContainerName names no container: correct it")?;
        let mut variables = injected_keys(key, groups, template, client).await?;
        for (variable, name) in variables.iter_mut().zip([ACCESS_KEY, SECRET_KEY]) {
            variable["name"] = json!(name);
        }
        if variables.iter().all(|variable| items(&container["env"]).any(|it| it == variable)) {
            return self.refresh_keda(&container["name"], key, client).await.map(|()| false);
        }
        let pod = json!({ "containers": [{ "name": container["name"], "env": variables }] });
        let patch = Patch::Apply(json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": key.name },
            "spec": { "template": { "spec": pod } },
        }));
        let api: Api<Deployment> = Api::namespaced(client.clone(), &key.namespace);
        let patched = api.patch(&key.name, &PatchParams::apply(FIELD_MANAGER), &patch).await;
        patched.map(|_| true).map_err(cannot("add them to the Deployment"))
    }

    /// Makes KEDA read the template again, by stating a default. Until a ScaledObject has its HPA,
    /// KEDA does so only after a change of the spec.
    async fn refresh_keda(
        &self,
        container: &Value,
        key: &WorkloadKey,
        client: &Client,
    ) -> Result<(), String> {
        let defaults = [
            ("apiVersion", json!("apps/v1")),
            ("kind", json!("Deployment")),
            (CONTAINER, container.clone()),
        ];
        let unstated = defaults.into_iter().find(|(field, _)| self.target[*field].is_null());
        let Some((field, value)) = unstated.filter(|_| !self.has_hpa) else { return Ok(()) };
        let patch = json!({ "spec": { "scaleTargetRef": { field: value } } });
        let patched = patch_scaled_object(client, &key.namespace, &self.scaled_object, patch).await;
        patched.map_err(cannot("make KEDA read the Deployment again"))
    }
}

async fn injected_keys(
    key: &WorkloadKey,
    groups: &[Arc<ConsumerGroup>],
    template: &Value,
    client: &Client,
) -> Result<Vec<Value>, String> {
    let name = labelled_group(template, key).filter(|_| key.home == key.namespace);
    match groups.iter().find(|group| group.metadata.name.as_deref() == name) {
        _ if template["metadata"]["annotations"][SECRET].is_string() => {
            annotated_keys(template, true)
        }
        Some(group) => worker_keys(group, client).await,
        None => Err(format!("give the pods the label {QUEUE_LABEL}, or the annotation {SECRET}")),
    }
}

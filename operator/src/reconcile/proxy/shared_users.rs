//! Copies a Proxy's users to the other namespaces that run its sidecars.
//!
//! Each copy is a Secret owned by the sidecar ConfigMap and deleted with it, so the operator needs
//! no permission to list or delete Secrets.

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::Patch;
use kube::core::PartialObjectMeta;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tracing::warn;

use super::sources::ProxyContext;
use crate::api::{FIELD_MANAGER, Proxy, applying};
use crate::manifests::users::{
    Audience, CREDENTIALS_FILE, USERS_FILE, injected_users_secret, secret_data, users_secret,
};
use crate::manifests::{self, INJECTION, MANAGED_BY, PROXY_LABEL, PROXY_NAMESPACE};
use crate::names::key;
use crate::reconcile::broker::access as broker_access;
use crate::reconcile::compare::covers;
use crate::reconcile::objects::ApplyError;
use crate::reconcile::ownership::{Ownership, adopt, ownership};
use crate::reconcile::user::users_file;
use crate::reconcile::{ApiError, Context, list_permitted, teams, while_doing};

/// Returns the names and contents of the files that sidecars read from their Secret.
pub(crate) fn files<'a>(users: &'a str, credentials: Option<&'a str>) -> Vec<(&'a str, &'a str)> {
    let credentials = credentials.map(|text| (CREDENTIALS_FILE, text));
    [(USERS_FILE, users)].into_iter().chain(credentials).collect()
}

/// Returns whether a Secret is as wanted, and keeps no file that was withdrawn.
pub(crate) fn is_current(live: &Secret, wanted: &Value) -> bool {
    let live = json!(live);
    let is_same = |file: &str| live["data"][file] == wanted["data"][file];
    covers(&live, wanted) && is_same(USERS_FILE) && is_same(CREDENTIALS_FILE)
}

/// Writes `files` to the namespaces that may have the users, and clears them in the others.
///
/// Returns each changed namespace with the Secret's new version, and any API error. A failure in
/// one namespace does not block the others.
pub(crate) async fn distribute(
    proxy: &Proxy,
    files: &[(&str, &str)],
    proxies: &ProxyContext,
) -> (Vec<(String, String)>, Result<(), ApiError>) {
    let (mut changed, mut done) = (Vec::new(), Ok(()));
    let maps = match foreign_config_maps(proxy, proxies).await {
        Ok(maps) => maps,
        Err(error) => return (changed, Err(error)),
    };
    for map in maps {
        let namespace = map.namespace().unwrap_or_default();
        let is_team = match teams::is_team(proxy, &namespace, &proxies.context).await {
            Ok(is_team) => is_team,
            Err(error) => {
                done = Err(error);
                continue;
            }
        };
        let files = if proxy.shares_users_with(&namespace) && !is_team { files } else { &[] };
        match put(proxy, &map, files, &proxies.context).await {
            Ok(Some(version)) => changed.push((namespace, version)),
            Ok(None) => {}
            Err(ApplyError::Api(error)) => done = Err(error),
            Err(ApplyError::Conflict(note) | ApplyError::Refused(note)) => {
                warn!(resource = key(proxy), "{note}");
                proxies.context.events.warning(proxy, "ObjectConflict", note).await;
            }
        }
    }
    (changed, done)
}

/// Ensures that the Secret exists before a pod needs it. [`distribute`] keeps it current.
///
/// # Errors
/// See [`ApplyError`].
pub(crate) async fn provide(
    proxy: &Proxy,
    map: &impl ResourceExt,
    context: &Context,
) -> Result<(), ApplyError> {
    let secrets: Api<Secret> =
        Api::namespaced(context.client.clone(), &proxy.namespace().unwrap_or_default());
    let at_home = secrets
        .get_opt(&users_secret(&proxy.name_any()))
        .await
        .map_err(while_doing("read a Secret"))?;
    // Users whose Secret is unreadable now are added with the next update.
    let file = users_file::file(Audience::Proxy(proxy), at_home.as_ref(), context).await?;
    let credentials = broker_access::credentials_for(proxy, context).await?;
    put(proxy, map, &files(&file.text, credentials.as_deref()), context).await.map(drop)
}

/// Returns a Proxy's sidecar ConfigMaps outside its own namespace.
async fn foreign_config_maps(
    proxy: &Proxy,
    proxies: &ProxyContext,
) -> Result<Vec<PartialObjectMeta<ConfigMap>>, ApiError> {
    let (home, name) = (proxy.namespace().unwrap_or_default(), proxy.name_any());
    let selector = format!(
        "app.kubernetes.io/component={INJECTION},{PROXY_NAMESPACE}={home},{MANAGED_BY}={FIELD_MANAGER}"
    );
    let apis = proxies.scope.apis::<PartialObjectMeta<ConfigMap>>(&proxies.context.client);
    let mut maps = list_permitted(apis, &selector, "list ConfigMaps").await?;
    maps.retain(|map| {
        map.namespace().as_deref() != Some(home.as_str())
            && manifests::proxy_of(map.labels()) == Some(name.as_str())
    });
    Ok(maps)
}

/// Applies the Secret and returns its version if it changed. Without `files`, an existing Secret is
/// emptied and none is created.
async fn put(
    proxy: &Proxy,
    map: &impl ResourceExt,
    files: &[(&str, &str)],
    context: &Context,
) -> Result<Option<String>, ApplyError> {
    let namespace = map.namespace().unwrap_or_default();
    let name = injected_users_secret(proxy, &namespace);
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &namespace);
    let wanted = secret(proxy, map, &name, files);
    match secrets.get_opt(&name).await.map_err(while_doing("read a Secret"))? {
        None if files.is_empty() => return Ok(None),
        None => {}
        Some(live) if live.labels().get(MANAGED_BY).map(String::as_str) != Some(FIELD_MANAGER) => {
            return Err(ApplyError::Conflict(format!(
                "Secret {namespace}/{name} has another owner"
            )));
        }
        Some(live) if is_current(&live, &wanted) => {
            return Ok(None);
        }
        Some(_differs) => {}
    }
    match secrets.patch(&name, &applying(), &Patch::Apply(&wanted)).await {
        Ok(written) => Ok(Some(written.resource_version().unwrap_or_default())),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {
            Err(ApplyError::Refused(format!("Secret {namespace}/{name}: {}", status.message)))
        }
        Err(error) => Err(ApplyError::Api(while_doing(
            "write the users of a Proxy into another namespace",
        )(error))),
    }
}

/// Returns an owner reference to the ConfigMap. `blockOwnerDeletion` is unset, because it needs
/// another permission.
fn owner(map: &impl ResourceExt) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: "ConfigMap".to_owned(),
        name: map.name_any(),
        uid: map.uid().unwrap_or_default(),
        ..OwnerReference::default()
    }
}

/// Ensures that the users Secret is deleted with this ConfigMap, even if it has lost its owner.
pub(crate) async fn bind(map: &ConfigMap, context: &Context) -> Result<(), ApiError> {
    let secrets: Api<Secret> =
        Api::namespaced(context.client.clone(), &map.namespace().unwrap_or_default());
    let found = secrets.get_opt(&map.name_any()).await.map_err(while_doing("read a Secret"))?;
    let made = |secret: &Secret| {
        secret.labels().get(MANAGED_BY).map(String::as_str) == Some(FIELD_MANAGER)
    };
    match found {
        Some(secret) if made(&secret) && ownership(&secret, map) != Ownership::Current => {
            adopt(&secrets, &secret, Some(owner(map))).await.map(drop)
        }
        _goes_with_it_or_is_of_others => Ok(()),
    }
}

fn secret(proxy: &Proxy, map: &impl ResourceExt, name: &str, files: &[(&str, &str)]) -> Value {
    let mut labels = manifests::labels_without_owner(INJECTION, PROXY_LABEL, &proxy.name_any());
    labels.insert(PROXY_NAMESPACE.to_owned(), proxy.namespace().unwrap_or_default());
    let metadata = json!({
        "name": name,
        "namespace": map.namespace(),
        "labels": labels,
        "ownerReferences": [owner(map)],
    });
    manifests::object::<Secret>(
        &metadata,
        json!({ "type": "Opaque", "data": secret_data(files.iter().copied()) }),
    )
    .value
}

//! Whose an object is. Owner references alone do not say it: tools that restore backups strip them, and so does `--cascade=orphan`. What is not
//! recognised then is neither changed nor deleted, and whoever it lets in stays in.

use std::fmt::Debug;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Patch, PatchParams};
use kube::core::NamespaceResourceScope;
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{ApiError, while_doing};
use crate::api::FIELD_MANAGER;

/// To whom the owner references of an object lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    /// To this very resource.
    Current,
    /// To an earlier resource of the same name, which is gone: there is only one of a name.
    Former,
    /// To nobody.
    Orphan,
    /// To something else.
    Other,
}

/// Returns to whom the references of `object` lead, seen from `owner`.
pub(super) fn ownership<K: Resource<DynamicType = ()>>(
    object: &impl ResourceExt,
    owner: &K,
) -> Ownership {
    let references = object.owner_references();
    let former = |kind: &str, name: &str| kind == K::kind(&()) && name == owner.name_any();
    if references.iter().any(|reference| Some(&reference.uid) == owner.meta().uid.as_ref()) {
        Ownership::Current
    } else if references.is_empty() {
        Ownership::Orphan
    } else if references.iter().all(|reference| former(&reference.kind, &reference.name)) {
        Ownership::Former
    } else {
        Ownership::Other
    }
}

/// Makes `owner` the one owner of `object`, so that both go together again. Returns the object as it is then.
///
/// # Errors
/// The API server does not do it, or the object has changed since it was read.
pub(super) async fn adopt<K>(
    api: &Api<K>,
    object: &K,
    owner: Option<OwnerReference>,
) -> Result<K, ApiError>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned,
{
    let owners: Vec<OwnerReference> = owner.into_iter().collect();
    let metadata =
        json!({ "resourceVersion": object.resource_version(), "ownerReferences": owners });
    let params =
        PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    api.patch(&object.name_any(), &params, &patch)
        .await
        .map_err(while_doing("take up an object without an owner"))
}

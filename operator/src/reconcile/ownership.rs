//! Determines and restores the owner of an object.
//!
//! Restore tools and `--cascade=orphan` strip owner references. An object that is not recognized
//! afterwards would never be updated or deleted, so revoked users would keep their access.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::Patch;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::{ApiError, while_doing};
use crate::api::patching;
use crate::scope::Namespaced;

/// The target of an object's owner references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    /// This resource.
    Current,
    /// An earlier resource with the same name, which must have been deleted since names are unique.
    Former,
    /// The object has no owner.
    Orphan,
    /// An unrelated resource.
    Other,
}

/// Returns how `object` relates to `owner`.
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

/// Makes `owner` the sole owner, so that `object` is deleted with it. Returns the updated object.
///
/// # Errors
/// The API request failed, or the object changed since it was read.
pub(super) async fn adopt<K>(
    api: &Api<K>,
    object: &K,
    owner: Option<OwnerReference>,
) -> Result<K, ApiError>
where
    K: Namespaced,
{
    let owners: Vec<OwnerReference> = owner.into_iter().collect();
    let metadata =
        json!({ "resourceVersion": object.resource_version(), "ownerReferences": owners });
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    api.patch(&object.name_any(), &patching(), &patch)
        .await
        .map_err(while_doing("adopt an object without an owner"))
}

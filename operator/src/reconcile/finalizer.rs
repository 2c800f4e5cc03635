//! The finalizer, set only on resources whose deletion affects the brokers.

use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde::de::DeserializeOwned;

use super::{ApiError, while_doing};
use crate::api::{FINALIZER, patching};

/// Whether the resource has the finalizer.
pub(super) fn present(object: &impl ResourceExt) -> bool {
    object.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

/// Adds or removes the finalizer if necessary. Other finalizers are kept.
///
/// # Errors
/// The API server rejects the patch, with a conflict if the resource changed since it was read.
pub(super) async fn set<K>(api: &Api<K>, object: &K, wanted: bool) -> Result<(), ApiError>
where
    K: kube::Resource<DynamicType = ()> + Clone + std::fmt::Debug + DeserializeOwned,
{
    if present(object) == wanted {
        return Ok(());
    }
    let mut finalizers: Vec<&str> = object
        .finalizers()
        .iter()
        .map(String::as_str)
        .filter(|finalizer| *finalizer != FINALIZER)
        .collect();
    if wanted {
        finalizers.push(FINALIZER);
    }
    // The resource version protects concurrent changes to the list.
    let patch = serde_json::json!({
        "metadata": { "resourceVersion": object.resource_version(), "finalizers": finalizers },
    });
    match api.patch(&object.name_any(), &patching(), &Patch::Merge(patch)).await {
        Ok(_patched) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 && !wanted => Ok(()),
        Err(error) => Err(while_doing("set the finalizer")(error)),
    }
}

//! Writes the warnings in a ConsumerGroup's status.

use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::json;
use tracing::debug;
use waybill_protocol::internal::job_queue::PULL_WARNING;

use super::{KindContext, group_leases};
use crate::api::{ConsumerGroup, GroupWarning, patching};
use crate::names::key;

/// Maximum characters of a broker's text in a status.
const ADVICE_MAX: usize = 600;

/// Wraps a broker's advice to give the group a number of slots.
pub(super) fn auto_slots(advice: &str) -> GroupWarning {
    GroupWarning::new("AutoSlots", format!("{advice:.ADVICE_MAX$}"))
}

/// Writes the warnings if they have changed, and publishes an event for each new reason.
///
/// The warnings that follow from the group's own status are added to `found`.
pub(super) async fn report(
    group: &ConsumerGroup,
    found: &[GroupWarning],
    kind: &KindContext<ConsumerGroup>,
) {
    let (Some(status), context) = (&group.status, &kind.context) else { return };
    let mut warnings = [found, group_leases::unused_timeout(&status.leases).as_slice()].concat();
    if group.spec.job_queue && !status.bypassed.is_empty() {
        warnings.push(GroupWarning::new("PullingConsumer", PULL_WARNING.to_owned()));
    }
    if status.warnings == warnings || kind.schema.is_outdated(context) {
        return;
    }
    let api: Api<ConsumerGroup> =
        Api::namespaced(context.client.clone(), &group.namespace().unwrap_or_default());
    let listed = Some(&warnings).filter(|all| !all.is_empty());
    let patch = Patch::Merge(json!({ "status": { "warnings": listed } }));
    match api.patch_status(&group.name_any(), &patching(), &patch).await {
        Ok(written) => {
            if written.status.is_some_and(|status| status.warnings != warnings) {
                kind.schema.report_outdated(group, context).await;
            }
        }
        Err(error) => {
            debug!(resource = key(group), %error, "cannot write the warnings, retrying");
            return;
        }
    }
    for warning in &warnings {
        if !status.warnings.iter().any(|known| known.reason == warning.reason) {
            context.events.warning(group, &warning.reason, warning.message.clone()).await;
        }
    }
}

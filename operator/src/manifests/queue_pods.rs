//! The settings that a pod with the label of a job queue takes from the group; pure.

use std::collections::BTreeSet;

use kube::ResourceExt;
use serde_json::json;

use super::worker::{CONCURRENCY_MAX, GRACE_SECONDS};
use crate::api::ConsumerGroup;
use crate::hash;

/// The pod annotation with the [`settings_hash`] at the pod's creation.
pub(crate) const SETTINGS_HASH: &str = "waybill.dev/queue-settings";
/// The pod annotation with the [`timeouts_hash`] from which the pod has its grace period.
pub(crate) const TIMEOUTS_HASH: &str = "waybill.dev/other-timeouts";
/// The pod annotation that decides whether the pod is ready only once its worker has connected.
pub(crate) const WAIT_FOR_WORKER: &str = "waybill.dev/wait-for-worker";
/// The annotation of a team's group with the uid of the User that has replaced its first one.
pub(crate) const KEYS_REVISION: &str = "waybill.dev/keys-revision";
/// The label that the groups of all JobQueues with one Deployment share.
pub(crate) const WORKERS_LABEL: &str = "waybill.dev/workers";
/// The length to which Kubernetes shortens the name of a ReplicaSet.
const NAME_MAX: usize = 253;
/// The time after the last job, for its report and the shutdown of application and sidecar.
const SHUTDOWN_SECONDS: i64 = 60;

/// Values of the annotations `waybill.dev/worker-NAME`, by name.
type Settings = Vec<(&'static str, String)>;

/// Returns whether the user chose a grace period. Kubernetes sets its default before any webhook.
pub(crate) fn is_own_grace(seconds: i64) -> bool {
    seconds != GRACE_SECONDS.cast_signed()
}

pub(crate) fn grace_seconds(own: Option<i64>, job_timeout_ms: i64) -> i64 {
    own.filter(|it| is_own_grace(*it)).unwrap_or(job_timeout_ms / 1_000 + SHUTDOWN_SECONDS)
}

pub(crate) fn concurrency(group: &ConsumerGroup) -> Option<String> {
    group.concurrency().map(|number| number.min(CONCURRENCY_MAX.into()).to_string())
}

/// Returns the settings that say where the jobs come from, and whether they have results.
pub(crate) fn source_settings(group: &ConsumerGroup) -> Settings {
    vec![
        ("topic", group.spec.topics.join(",")),
        ("group", group.spec.group_name.clone().unwrap_or_else(|| group.name_any())),
        ("result", (group.spec.results == Some(true)).to_string()),
    ]
}

/// Returns the settings of the group's handler; none if it has no handler.
pub(crate) fn handler_settings(group: &ConsumerGroup) -> Settings {
    let Some(handler) = group.spec.workload.as_ref().and_then(|it| it.handler.as_ref()) else {
        return Vec::new();
    };
    let statuses: Vec<String> = handler.fail_on.iter().map(ToString::to_string).collect();
    let all = [
        ("port", Some(handler.port.to_string())),
        ("path", Some(handler.path.clone())),
        ("ready-path", handler.ready_path.clone()),
        ("envelope", handler.envelope.then(|| "true".to_owned())),
        ("keep-open", handler.keep_open.then(|| "true".to_owned())),
        ("fail-on", Some(statuses.join(",")).filter(|text| !text.is_empty())),
        ("content-type", handler.content_type.clone()),
        ("stop-timeout", handler.stop_timeout.map(|it| format!("{}s", it.get().as_secs()))),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Returns a hash of all that a running pod cannot take over. A new operator must calculate the
/// same, or its upgrade would roll out all workers.
pub(crate) fn settings_hash(group: &ConsumerGroup) -> String {
    let user = group.spec.workload.as_ref().and_then(|it| Some(&it.user_ref.as_ref()?.name));
    let settings = [source_settings(group), handler_settings(group)];
    let all = json!([settings, concurrency(group), group.job_timeout_ms(), user]);
    let keys = group.annotations().get(KEYS_REVISION).map_or("", String::as_str);
    hash::of(&format!("{all}{keys}"))
}

/// Returns the value of [`WORKERS_LABEL`]. The Deployment's name could be too long for a label.
pub(crate) fn workers_label(namespace: &str, deployment: &str) -> String {
    hash::of(&format!("{namespace}/{deployment}"))
}

/// Returns a hash of the job timeouts of the other JobQueues that name a pod's Deployment.
pub(crate) fn timeouts_hash<'a>(others: impl IntoIterator<Item = &'a ConsumerGroup>) -> String {
    let timeouts: BTreeSet<_> = others.into_iter().map(ConsumerGroup::job_timeout_ms).collect();
    hash::of(&json!(timeouts).to_string())
}

/// A ReplicaSet has the name of its Deployment and a hash, so it need not be read.
pub(crate) fn belongs_to(replica_set: &str, deployment: &str) -> bool {
    replica_set.rsplit_once('-').is_some_and(|(stem, _)| {
        stem == deployment || (replica_set.len() == NAME_MAX && deployment.starts_with(stem))
    })
}

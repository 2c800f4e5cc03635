//! Compares the labels, annotations and containers of a pod template with a group; pure.

use kube::ResourceExt;
use serde_json::Value;

use super::WorkloadKey;
use super::mistakes::Setup;
use crate::api::{GroupWarning, QUEUE_LABEL};
use crate::manifests::injectable::items;
use crate::manifests::queue_pods::WAIT_FOR_WORKER;
use crate::manifests::worker::PREFIX;
use crate::manifests::{INJECT_NAMESPACE, queue_pods};
use crate::reconcile::BrokerResource;

/// Web servers usually give their requests this time after SIGTERM.
const USUAL_SHUTDOWN_MS: i64 = 30_000;
/// A grace period may exceed the job timeout by this margin without suggesting longer jobs.
const MARGIN_SECONDS: i64 = 3_600;

/// Returns the resource that the template's label names, if it is in the namespace of the groups.
pub(super) fn labelled_group<'a>(template: &'a Value, key: &WorkloadKey) -> Option<&'a str> {
    template["metadata"]["labels"][QUEUE_LABEL].as_str().filter(|_| is_at_home(template, key))
}

fn is_at_home(template: &Value, key: &WorkloadKey) -> bool {
    template["metadata"]["labels"][INJECT_NAMESPACE].as_str().unwrap_or(&key.namespace) == key.home
}

impl Setup<'_> {
    fn is_labelled(&self) -> bool {
        labelled_group(&self.workload.template.pod, self.key)
            == self.resource.metadata.name.as_deref()
    }

    /// Returns a setting of the injected worker, from an annotation or else from the group.
    fn setting(&self, name: &str) -> Option<String> {
        let own = &self.workload.template.pod["metadata"]["annotations"][format!("{PREFIX}{name}")];
        let mut derived = queue_pods::handler_settings(self.resource).into_iter();
        let derived = derived.find(|it| it.0 == name && self.is_labelled()).map(|it| it.1);
        own.as_str().map(str::to_owned).or(derived)
    }

    fn job_timeout_ms(&self) -> Option<i64> {
        let leases = self.resource.status.iter().flat_map(|status| &status.leases);
        leases.map(|it| it.work_limit_ms).max()
    }

    /// Returns the grace period of new pods, or `None` if it follows a job timeout.
    pub(super) fn fixed_grace_seconds(&self) -> Option<i64> {
        let template = &self.workload.template;
        let has_label = template.pod["metadata"]["labels"][QUEUE_LABEL].is_string();
        Some(template.grace_s).filter(|it| !has_label || queue_pods::is_own_grace(*it))
    }

    pub(super) fn differing_worker(&self) -> Option<GroupWarning> {
        let (template, spec) = (&self.workload.template.pod, &self.resource.spec);
        let (name, group) = (self.resource.name_any(), self.setting("group"));
        let is_own = group.as_ref().map_or(self.is_labelled(), |group| group == self.group);
        let needs_label = spec.workload.as_ref().is_some_and(|it| it.handler.is_some());
        let problem = if let Some(label) = labelled_group(template, self.key)
            && self.groups.iter().all(|it| it.name_any() != label)
        {
            format!("the label {QUEUE_LABEL}: {label}; change it to {name}")
        } else if needs_label && !self.is_labelled() {
            format!("no worker for the handler; add the label {QUEUE_LABEL}: {name}")
        } else if spec.job_queue
            && !self.workload.template.has_sidecar
            && !self.workload.template.names_shared_proxy
        {
            format!(
                "no label {QUEUE_LABEL}: {name}; add it to the pod template, unless they use a shared Proxy"
            )
        } else if let Some(group) = group.filter(|_| is_at_home(template, self.key))
            && self.groups.iter().all(|it| it.name_on_brokers() != group)
        {
            format!("{PREFIX}group: {group:.120}; change it to {}", self.group)
        } else if let Some(topics) = self.setting("topic").filter(|_| is_own)
            && !spec.topics.is_empty()
            && !topics.split(',').any(|topic| spec.topics.iter().any(|it| it == topic))
        {
            format!("{PREFIX}topic: {topics:.200}; name one of spec.topics")
        } else if is_own
            && self.setting("result").as_deref() == Some("true")
            && spec.results != Some(true)
        {
            format!("{PREFIX}result, so they begin no job until spec.results is true")
        } else if template["metadata"]["labels"][WAIT_FOR_WORKER].is_string()
            && template["metadata"]["annotations"][WAIT_FOR_WORKER].is_null()
        {
            format!("{WAIT_FOR_WORKER} as a label, which has no effect; make it an annotation")
        } else {
            return None;
        };
        let message = format!("the pods of the Deployment {} have {problem}", self.key.name);
        Some(GroupWarning::new("WorkerDiffers", message))
    }

    pub(super) fn short_job_timeout(&self) -> Option<GroupWarning> {
        let (grace_s, timeout_s) = (self.fixed_grace_seconds()?, self.job_timeout_ms()? / 1_000);
        let is_default = self.resource.job_timeout_ms().is_none();
        (is_default && grace_s > timeout_s + MARGIN_SECONDS).then(|| {
            let message = format!(
                "the pods have a grace period of {grace_s} s, but the default job timeout stops \
                 a job after {timeout_s} s: set a JobQueue's spec.jobTimeout, or \
                 spec.leases.jobTimeoutMs"
            );
            GroupWarning::new("JobTimeoutTooShort", message)
        })
    }

    pub(super) fn own_hook(&self) -> Option<GroupWarning> {
        let template = &self.workload.template.pod;
        self.setting("port").filter(|_| template["metadata"]["labels"][QUEUE_LABEL].is_null())?;
        let mut containers = items(&template["spec"]["containers"]);
        let name =
            containers.find(|it| it["lifecycle"]["preStop"].is_object())?["name"].as_str()?;
        let message = format!(
            "the container {name} has its own preStop hook, so it gets SIGTERM while jobs run: \
             add the label {QUEUE_LABEL}: {}",
            self.resource.name_any()
        );
        let job_seconds = Some(USUAL_SHUTDOWN_MS / 1_000);
        let warning = GroupWarning { job_seconds, ..GroupWarning::new("OwnPreStopHook", message) };
        (self.history.longest_job_ms() > USUAL_SHUTDOWN_MS).then_some(warning)
    }
}

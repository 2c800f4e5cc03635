//! Reads the resources that a pod's labels lead to. Errors are shown to users.

use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::{Api, Client, ResourceExt};
use serde_json::Value;

use crate::api::{
    ConditionStatus, ConditionType, ConsumerGroup, HasConditions, JobQueue, Proxy, QUEUE_LABEL,
};
use crate::manifests::INJECT;
use crate::manifests::queue_pods::WORKERS_LABEL;
use crate::manifests::worker::SECRET;
use crate::names::is_object_name;
use crate::reconcile::worker_keys;

/// Reads the resources in `home` for a pod in `namespace`.
pub(super) struct Lookup<'a> {
    pub(super) client: &'a Client,
    pub(super) home: &'a str,
    pub(super) namespace: &'a str,
}

impl Lookup<'_> {
    /// Returns the group of a JobQueue. It does not wait for one that is just being created: the
    /// pod's controller tries again within milliseconds, and a wait would delay other pods.
    pub(super) async fn group(&self, name: &str) -> Result<ConsumerGroup, String> {
        if !is_object_name(name) {
            return Err(format!("{name:?} is not a valid name of a JobQueue"));
        }
        let groups: Api<ConsumerGroup> = Api::namespaced(self.client.clone(), self.home);
        let found = groups.get_opt(name).await;
        let found = found.map_err(|error| format!("the group {name} cannot be read: {error}"))?;
        if found.is_none()
            && let Some(problem) = self.queue_problem(name).await
        {
            return Err(format!("the JobQueue {name} is not ready: {problem}"));
        }
        found.ok_or_else(|| {
            format!(
                "there is no JobQueue or ConsumerGroup {name} in the namespace {} yet: create it, \
                 see why it is not ready, or correct the label {QUEUE_LABEL}",
                self.home
            )
        })
    }

    /// Returns why a JobQueue is not ready. A pod learns that only in its own namespace.
    async fn queue_problem(&self, name: &str) -> Option<String> {
        if self.home != self.namespace {
            return None;
        }
        let queues: Api<JobQueue> = Api::namespaced(self.client.clone(), self.home);
        let queue = queues.get_opt(name).await.ok()??;
        let ready = queue.conditions().iter().find(|condition| {
            condition.kind == ConditionType::Ready && condition.status == ConditionStatus::False
        });
        ready.map(|condition| condition.message.clone())
    }

    /// Returns the groups of the other JobQueues that name the same Deployment.
    pub(super) async fn other_queues(
        &self,
        group: &ConsumerGroup,
    ) -> Result<Vec<ConsumerGroup>, String> {
        let Some(workers) = group.labels().get(WORKERS_LABEL) else { return Ok(Vec::new()) };
        let api: Api<DeserializeGuard<ConsumerGroup>> =
            Api::namespaced(self.client.clone(), self.home);
        let selector = ListParams::default().labels(&format!("{WORKERS_LABEL}={workers}"));
        let listed = api.list(&selector).await;
        let listed = listed.map_err(|error| format!("the job queues cannot be read: {error}"))?;
        let groups = listed.into_iter().filter_map(|other| other.0.ok());
        Ok(groups.filter(|other| other.metadata.name != group.metadata.name).collect())
    }

    pub(super) async fn proxy(&self, name: &str) -> Result<Proxy, String> {
        let Self { client, home, namespace } = *self;
        let proxies: Api<Proxy> = Api::namespaced(client.clone(), home);
        let proxy = match proxies.get_opt(name).await {
            Ok(Some(proxy)) => proxy,
            Ok(None) => return Err(format!("there is no Proxy {name} in the namespace {home}")),
            Err(error) => return Err(format!("the Proxy {name} cannot be read: {error}")),
        };
        let injection = &proxy.spec.injection;
        if !injection.enabled {
            return Err(format!("spec.injection.enabled of the Proxy {name} is false"));
        }
        if !injection.allows(home, namespace) {
            return Err(format!(
                "spec.injection.namespaces of the Proxy {name} in {home} does not have {namespace}"
            ));
        }
        Ok(proxy)
    }

    /// Returns the only Proxy of the group's Broker, or else the one with the Broker's name.
    pub(super) async fn proxy_of(&self, group: &ConsumerGroup) -> Result<Proxy, String> {
        let Self { client, home, namespace } = *self;
        let api: Api<DeserializeGuard<Proxy>> = Api::namespaced(client.clone(), home);
        let listed = api.list(&ListParams::default()).await;
        let listed = listed.map_err(|error| format!("the Proxies cannot be read: {error}"))?;
        let broker = &group.spec.broker_ref;
        let mut proxies: Vec<Proxy> = listed.into_iter().filter_map(|it| it.0.ok()).collect();
        proxies.retain(|Proxy { spec, .. }| {
            spec.broker_ref.as_ref().is_some_and(|own| own.name == broker.name)
                && spec.injection.allows(home, namespace)
        });
        let count = proxies.len();
        let chosen = proxies.into_iter().find(|it| count == 1 || it.name_any() == broker.name);
        chosen.ok_or_else(|| match count {
            0 => format!(
                "no Proxy of its Broker injects sidecars in the namespace {namespace}: create \
                 one, or check spec.injection"
            ),
            _ => format!("its Broker has {count} Proxies: name one in the label {INJECT}"),
        })
    }

    /// Returns the variables with the keys of the group's User.
    pub(super) async fn keys(&self, group: &ConsumerGroup) -> Result<Vec<Value>, String> {
        if self.home != self.namespace {
            return Err(format!(
                "it cannot read the keys of a User in {}: copy them to a Secret in its own \
                 namespace, and name that in the annotation {SECRET}",
                self.home
            ));
        }
        worker_keys(group, self.client).await
    }
}

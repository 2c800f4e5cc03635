//! Removes the marks of pods that no workload has any more, once those pods are idle.
//!
//! A pod leaves its workload if its labels change, or if `spec.workload` is removed while no
//! operator runs. Its marks would keep its node for ever. The trackers name the pods that they
//! mark, and one search at the start finds those that an earlier operator has marked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::ListParams;
use kube::core::PartialObjectMeta;
use parking_lot::Mutex;
use tracing::{debug, info};

use super::marks::{Marks, Rank};
use super::plan::{Holder, Worker};
use super::{RECHECK_MS, WorkloadKey, pods};
use crate::reconcile::Context;
use crate::scope::Scope;

/// Page size of the search.
const PAGE: u32 = 500;
/// Maximum pods read in one round.
const READS_MAX: usize = 5;
/// Maximum pods remembered. The next operator's search finds any further one.
const PODS_MAX: usize = 50_000;

/// The namespace and the name of a pod.
type PodKey = (String, String);

/// The pods that may have marks. An operator runs rounds for each namespace that it watches, and
/// they share this table, because a group can mark the pods of another namespace.
#[derive(Clone, Default)]
pub struct MarkedPods {
    table: Arc<Mutex<Table>>,
    /// When the search is due, until it has succeeded. Locked during a sweep.
    search: Arc<tokio::sync::Mutex<Search>>,
}

#[derive(Default)]
struct Search {
    is_done: bool,
    due_ms: i64,
}

/// What one workload knows of its pods and their jobs.
#[derive(Default)]
pub(super) struct WorkloadView {
    pub(super) pods: BTreeSet<String>,
    pub(super) busy: BTreeSet<Holder>,
    /// Whether no pod and no holder is missing.
    pub(super) is_complete: bool,
}

#[derive(Default)]
struct MarkedPod {
    addresses: Vec<IpAddr>,
    /// The time before which a failed request is not repeated.
    retry_ms: i64,
}

#[derive(Default)]
struct Table {
    pods: BTreeMap<PodKey, MarkedPod>,
    views: BTreeMap<WorkloadKey, WorkloadView>,
    /// The watches of groups whose workloads are all in `views`.
    watches: usize,
}

impl Table {
    fn add(&mut self, key: PodKey, addresses: &[IpAddr]) {
        if self.pods.len() < PODS_MAX {
            addresses.clone_into(&mut self.pods.entry(key).or_default().addresses);
        }
    }

    /// Returns whether a pod is certainly in no workload, and has no job of one.
    fn is_idle_orphan(&self, (namespace, name): &PodKey, addresses: &[IpAddr]) -> bool {
        let runs_in_pod = |holder: &Holder| {
            holder.host() == name || holder.addresses().any(|address| addresses.contains(&address))
        };
        let first =
            WorkloadKey { namespace: namespace.clone(), name: String::new(), home: String::new() };
        let views = self.views.range(first..).take_while(|(key, _)| key.namespace == *namespace);
        let views = views.map(|(_, view)| view);
        views.clone().all(|view| view.is_complete && !view.pods.contains(name))
            && !views.flat_map(|view| &view.busy).any(runs_in_pod)
    }

    fn due(&self, now_ms: i64) -> Vec<PodKey> {
        let is_due = |(key, pod): &(&PodKey, &MarkedPod)| {
            now_ms >= pod.retry_ms && self.is_idle_orphan(key, &pod.addresses)
        };
        self.pods.iter().filter(is_due).take(READS_MAX).map(|(key, _)| key.clone()).collect()
    }
}

impl MarkedPods {
    /// Records that one more watch of groups has shown all its workloads.
    pub(super) fn add_watch(&self) {
        self.table.lock().watches += 1;
    }

    pub(super) fn set_view(&self, key: &WorkloadKey, view: WorkloadView) {
        self.table.lock().views.insert(key.clone(), view);
    }

    pub(super) fn remove_view(&self, key: &WorkloadKey) {
        self.table.lock().views.remove(key);
    }

    /// Records the pods of a workload that have marks, or are about to get them.
    pub(super) fn add<'a>(&self, namespace: &str, workers: impl Iterator<Item = &'a Worker>) {
        let mut table = self.table.lock();
        for worker in workers {
            let key = (namespace.to_owned(), worker.name.clone());
            if worker.is_terminating() {
                table.pods.remove(&key);
            } else {
                table.add(key, &worker.addresses);
            }
        }
    }

    /// Gives some idle orphans their own annotations back.
    pub(super) async fn sweep(&self, context: &Context) {
        let watches = match &context.scope {
            Scope::Cluster => 1,
            Scope::Namespaces(names) => names.len(),
        };
        let Ok(mut search) = self.search.try_lock() else { return };
        if self.table.lock().watches < watches {
            return;
        }
        let now_ms = context.clock.now_ms();
        if !search.is_done && now_ms >= search.due_ms {
            match self.search_scope(context).await {
                Ok(()) => search.is_done = true,
                Err(error) => {
                    debug!(%error, "cannot search for marked pods, retrying");
                    search.due_ms = now_ms + RECHECK_MS;
                }
            }
        }
        let due = self.table.lock().due(now_ms);
        for key in due {
            if let Err(problem) = self.restore(&key, context).await {
                debug!(namespace = key.0, pod = key.1, problem, "cannot remove marks, retrying");
                if let Some(pod) = self.table.lock().pods.get_mut(&key) {
                    pod.retry_ms = now_ms + RECHECK_MS;
                }
            }
        }
    }

    async fn search_scope(&self, context: &Context) -> Result<(), kube::Error> {
        for api in context.scope.apis::<PartialObjectMeta<Pod>>(&context.client) {
            let mut parameters = ListParams::default().limit(PAGE);
            loop {
                let page = api.list(&parameters).await?;
                for pod in page.items.iter().filter(|pod| Marks::of(&pod.metadata).has_any()) {
                    let key = (pod.namespace().unwrap_or_default(), pod.name_any());
                    self.table.lock().add(key, &[]);
                }
                match page.metadata.continue_ {
                    Some(token) if !token.is_empty() => parameters.continue_token = Some(token),
                    _ => break,
                }
            }
        }
        Ok(())
    }

    async fn restore(&self, key: &PodKey, context: &Context) -> Result<(), String> {
        let (namespace, name) = key;
        let pod = pods::read(&context.client, namespace, name).await?;
        if let Some(pod) = pod.filter(|pod| !pod.is_terminating() && pod.marks.has_any()) {
            // The search knows no addresses, and a workload may have got the pod meanwhile.
            if !self.table.lock().is_idle_orphan(key, &pod.addresses) {
                self.table.lock().add(key.clone(), &pod.addresses);
                return Ok(());
            }
            let edits = pod.marks.edits(Rank::Idle);
            if !pods::annotate(&context.client, namespace, &pod, &edits).await? {
                return Ok(());
            }
            info!(namespace, pod = name, "removed the marks of a pod that is in no workload");
        }
        self.table.lock().pods.remove(key);
        Ok(())
    }
}

//! Notices a lost node before Kubernetes taints it, which takes up to a minute.
//!
//! A worker that disappears from the brokers is the first sign, and its kubelet's Lease the proof.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, Client};
use tracing::debug;

use super::RETRY_MS;
use super::plan::Worker;
use super::residents::Residents;

const NAMESPACE: &str = "kube-node-lease";
/// A kubelet renews its Lease every 10 s, so it has then missed two renewals.
const SILENCE_MS: i64 = 25_000;
/// Maximum Leases read for one workload in one round, and the time that they may take together.
const READS_MAX: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Heartbeat {
    /// The last renewal by the node's clock, and by the operator's as far as that is known.
    renewed_ms: Option<i64>,
    heard_ms: i64,
    read_ms: i64,
    is_silent: bool,
}

impl Heartbeat {
    fn record(&mut self, renewed_ms: i64, now_ms: i64) {
        match self.renewed_ms.replace(renewed_ms) {
            None => self.heard_ms = renewed_ms.min(now_ms),
            Some(last_ms) if last_ms != renewed_ms => self.heard_ms = now_ms,
            Some(_) => {}
        }
        self.is_silent = now_ms.saturating_sub(self.heard_ms) >= SILENCE_MS;
    }
}

#[derive(Default)]
pub(super) struct Heartbeats {
    /// The pods that have had a worker. Only these count, because the scheduler still uses a
    /// silent node, where replacements of replacements would pile up.
    started: BTreeSet<String>,
    /// The nodes on which such a worker is missing.
    nodes: BTreeMap<String, Heartbeat>,
}

impl Heartbeats {
    pub(super) fn has_had_worker(&self, pod: &Worker) -> bool {
        self.started.contains(&pod.name)
    }

    /// Returns whether a pod has had a worker, and its node has fallen silent.
    pub(super) fn is_silent(&self, pod: &Worker) -> bool {
        self.started.contains(&pod.name) && self.nodes.get(&pod.node).is_some_and(|it| it.is_silent)
    }

    /// Reads the Leases that are due. Without the permission, only taints reveal a lost node.
    pub(super) async fn refresh(
        &mut self,
        pods: &[Worker],
        residents: &Residents,
        client: &Client,
        now_ms: i64,
    ) {
        let mut last = std::mem::take(self);
        for pod in pods {
            if residents.load(pod).is_connected {
                self.started.insert(pod.name.clone());
            } else if let Some(name) = last.started.take(&pod.name) {
                self.started.insert(name);
                let known = || last.nodes.remove(&pod.node).unwrap_or_default();
                self.nodes.entry(pod.node.clone()).or_insert_with(known);
            }
        }
        let mut due: Vec<_> = self.nodes.iter_mut().collect();
        due.retain(|(_, heartbeat)| now_ms - heartbeat.read_ms >= RETRY_MS);
        due.sort_by_key(|(_, heartbeat)| heartbeat.read_ms);
        due.truncate(READS_MAX);
        let read = async move {
            for (node, heartbeat) in due {
                heartbeat.read_ms = now_ms;
                if let Some(renewed_ms) = renewed_ms(client, node).await {
                    heartbeat.record(renewed_ms, now_ms);
                }
            }
        };
        let _retried_later = tokio::time::timeout(TIMEOUT, read).await;
    }
}

async fn renewed_ms(client: &Client, node: &str) -> Option<i64> {
    let lease = Api::<Lease>::namespaced(client.clone(), NAMESPACE).get(node).await;
    let lease = lease.inspect_err(|error| debug!(node, %error, "cannot read a Lease, retrying"));
    Some(lease.ok()?.spec?.renew_time?.0.as_millisecond())
}

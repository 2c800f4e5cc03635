//! Finds the pod in which each client runs; pure.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::internal::sessions::worker_of;
use waybill_protocol::remoting::DrainList;

use super::plan::{Load, Sample, Worker};

/// The clients of a sample, by pod.
#[derive(Default)]
pub(super) struct Residents {
    /// The pods that have any client.
    pub(super) pods: BTreeMap<String, Load>,
    /// The pod of each client that only its address has revealed.
    pub(super) aliases: BTreeMap<String, String>,
    /// The jobs of the clients that match no pod.
    pub(super) stray_jobs: u64,
    /// The part of `stray_jobs` whose clients have disconnected.
    abandoned_jobs: u64,
    /// Whether a client that matches no pod is connected.
    pub(super) has_connected_stray: bool,
    /// The hosts of the connected clients that match no pod, and have a long job.
    pub(super) busy_strays: BTreeSet<String>,
}

impl Residents {
    pub(super) fn of(workers: &[Worker], sample: &Sample) -> Self {
        let names: BTreeSet<&str> = workers.iter().map(|worker| worker.name.as_str()).collect();
        let mut by_address = BTreeMap::new();
        for worker in workers.iter().filter(|worker| !worker.shares_address) {
            by_address.extend(worker.addresses.iter().map(|it| (*it, worker.name.as_str())));
        }
        let aliases_max = DrainList::NAMES_MAX.saturating_sub(workers.len());
        let (mut all, mut counted) = (Self::default(), BTreeSet::new());
        for (client, load) in &sample.clients {
            let named = names.get(client.host());
            let addressed = || client.addresses().find_map(|address| by_address.get(&address));
            let Some(&pod) = named.or_else(addressed) else {
                all.stray_jobs = all.stray_jobs.saturating_add(load.jobs);
                all.has_connected_stray |= load.is_connected;
                if !load.is_connected {
                    all.abandoned_jobs = all.abandoned_jobs.saturating_add(load.jobs);
                } else if sample.long.contains(client) {
                    all.busy_strays.insert(client.host().to_owned());
                }
                continue;
            };
            let fits = (1..=DrainList::NAME_BYTES_MAX).contains(&client.id.len());
            if named.is_none() && fits && all.aliases.len() < aliases_max {
                all.aliases.insert(client.id.clone(), pod.to_owned());
            }
            let sum = all.pods.entry(pod.to_owned()).or_default();
            sum.jobs = sum.jobs.saturating_add(load.jobs);
            sum.is_connected |= load.is_connected;
            // A client is listed twice if only some brokers know its address, and a worker with
            // several queues has a client for each, all with the same slots. Those of queues that
            // do not name the workload are sampled without slots.
            if load.slots > 0 && counted.insert(worker_of(&client.id)) {
                sum.slots = sum.slots.saturating_add(load.slots);
            }
        }
        all
    }

    /// Returns the stray jobs that may run in one of `workers`, or will return to the queue.
    pub(super) fn strays_needing_pods(&self, workers: &[Worker]) -> u64 {
        let mut staying = workers.iter().filter(|worker| !worker.is_terminating());
        let are_known = staying.all(|worker| self.pods.contains_key(&worker.name));
        if are_known { self.abandoned_jobs } else { self.stray_jobs }
    }

    pub(super) fn load(&self, worker: &Worker) -> Load {
        self.pods.get(&worker.name).copied().unwrap_or_default()
    }
}

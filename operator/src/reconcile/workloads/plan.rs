//! Decides which pods of a workload are busy, and which annotations to change; pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use waybill_protocol::blocked::Backlog;
use waybill_protocol::remoting::inspect::{GroupClient, GroupDetail};
use waybill_schedule::WaitingJobs;

use super::marks::{Edits, Marks, Rank};
use super::nodes::{LeavingNodes, MOVE_MS};
use super::symptoms::Symptoms;

/// The time that a job must have run for its worker to turn busy. Shorter jobs end within any
/// grace period, and their workers would flip with every sample.
const LONG_JOB_MS: i64 = 1_000;

/// A client that has leases, or asks for them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub(super) id: String,
    /// The address of its pod, if known.
    pub(super) address: Option<IpAddr>,
}

/// Published clients begin their id with the host's name or address, which also holds where a mesh
/// hides the peer or pods share the node's address.
pub(super) fn host_of(client: &str) -> &str {
    client.split('@').next().unwrap_or_default()
}

/// Returns the address of a client's pod. A client on loopback shares the pod of its sidecar.
fn address_of(client: &GroupClient) -> Option<IpAddr> {
    let own = client.address.map(|address| address.ip().to_canonical());
    let address = own.filter(|own| !own.is_loopback()).or(client.sidecar).or(own);
    address.map(|address| address.to_canonical())
}

impl Holder {
    pub(super) fn host(&self) -> &str {
        host_of(&self.id)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.address.into_iter().chain(self.host().parse::<IpAddr>().ok())
    }
}

/// The state of a client, or of all clients in a pod.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) jobs: u64,
    /// 0 if they are unlimited.
    pub(super) slots: u64,
    pub(super) is_connected: bool,
}

/// The holders that the brokers of a workload's groups report at one moment.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) clients: BTreeMap<Holder, Load>,
    /// The part of `clients` that has leases.
    holders: BTreeSet<Holder>,
    /// The part of `holders` that has a long job.
    pub(super) long: BTreeSet<Holder>,
    /// The reason why holders may be missing.
    pub(super) gap: Option<String>,
    /// The remaining fields are sampled only for a workload whose replicas the operator decides.
    pub(super) waiting: WaitingJobs,
    /// The length of the shortest list of draining workers. A broker forgets its list at a restart.
    pub(super) fewest_drains: Option<usize>,
    /// The reason why the waiting jobs cannot be counted.
    pub(super) uncountable: Option<&'static str>,
}

impl Sample {
    /// Adds one broker's view of one group.
    pub(super) fn add(&mut self, detail: &GroupDetail) {
        if detail.truncated {
            self.gap = Some("the group has more lease holders than a broker lists".to_owned());
        }
        for (id, client) in &detail.clients {
            let load = self.add_jobs(id, client, detail.now);
            load.slots = load.slots.max(client.slots.unwrap_or(0) as u64);
            load.is_connected |= client.member;
        }
    }

    /// Adds the jobs that a client has on a broker whose time is `now_ms`.
    pub(super) fn add_jobs(&mut self, id: &str, client: &GroupClient, now_ms: i64) -> &mut Load {
        let holder = Holder { id: id.to_owned(), address: address_of(client) };
        if client.leases > 0 {
            if client.oldest_lease.is_some_and(|began| now_ms.saturating_sub(began) >= LONG_JOB_MS)
            {
                self.long.insert(holder.clone());
            }
            self.holders.insert(holder.clone());
        }
        let load = self.clients.entry(holder).or_default();
        load.jobs = load.jobs.saturating_add(client.leases);
        load
    }

    /// Adds the waiting jobs of one group, from each broker that has the group.
    pub(super) fn add_backlogs(&mut self, parts: Vec<Option<Backlog>>) {
        let Some(parts) = parts.into_iter().collect::<Option<Vec<_>>>() else {
            self.uncountable = Some("a broker is too old to count the jobs: upgrade it");
            return;
        };
        let drains = parts.iter().map(|part| part.draining.len());
        self.fewest_drains = drains.chain(self.fewest_drains).min();
        let all = Backlog::over_brokers(&parts);
        if all.topics.is_empty() && self.gap.is_none() {
            self.uncountable =
                Some("the group reads no topic that exists: name one in spec.topics");
        }
        let (jobs, sum) = (all.waiting(), &mut self.waiting);
        sum.startable = sum.startable.saturating_add(jobs.startable());
        sum.deliverable = sum.deliverable.saturating_add(jobs.deliverable);
    }

    /// Returns the busy holders. One that was busy `before` stays so from one job to the next.
    pub(super) fn busy(&self, before: &BTreeSet<Holder>) -> BTreeSet<Holder> {
        self.holders.intersection(before).chain(&self.long).cloned().collect()
    }
}

/// The progress of a pod's start. A ReplicaSet removes the earliest stage first, at any cost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Unscheduled,
    Pending,
    Unready,
    Ready,
}

/// A pod of the workload.
#[derive(Debug, Default)]
pub(super) struct Worker {
    pub(super) name: String,
    pub(super) addresses: Vec<IpAddr>,
    /// Whether the Deployment owns it. The selector may also match a canary, or the pod of a Job.
    pub(super) is_replica: bool,
    /// Whether it uses the network of its node.
    pub(super) shares_address: bool,
    pub(super) resource_version: Option<String>,
    /// Whether a rollout is to replace it.
    pub(super) is_outdated: bool,
    pub(super) node: String,
    pub(super) stage: Stage,
    /// The time at which its kubelet began to start it.
    pub(super) start_ms: Option<i64>,
    pub(super) marks: Marks,
    /// Also true for a team's pod, which the webhook has given a shared Proxy instead.
    pub(super) has_sidecar: bool,
    /// The hash of the settings that it took from its job queue.
    pub(super) settings_hash: Option<String>,
    /// The hash of the other queues' job timeouts, if its grace period follows them.
    pub(super) timeouts_hash: Option<String>,
    /// The time of its deletion, if the scheduler has preempted it.
    pub(super) preempted_ms: Option<i64>,
    pub(super) symptoms: Symptoms,
    /// Whether it asks for deliveries until its end.
    pub(super) keeps_receiving: bool,
    /// The end of its grace period, once it is deleted.
    pub(super) ends_ms: Option<i64>,
}

impl Worker {
    pub(super) fn is_terminating(&self) -> bool {
        self.ends_ms.is_some()
    }

    /// Returns whether a client with its host name runs in it.
    ///
    /// The pods of StatefulSets have the same names in every namespace. Those of a Deployment have
    /// random ones, and must stay busy where NAT changes their address. A mesh shows only loopback.
    pub(super) fn is_home_of(&self, namesake: &GroupClient) -> bool {
        let address = address_of(namesake).filter(|address| !address.is_loopback());
        self.is_replica || address.is_none_or(|address| self.addresses.contains(&address))
    }

    /// Returns whether a client runs in it, by its host name or else by its address.
    pub(super) fn runs(&self, id: &str, client: &GroupClient) -> bool {
        if host_of(id) == self.name {
            return self.is_home_of(client);
        }
        let holder = Holder { id: id.to_owned(), address: address_of(client) };
        !self.shares_address && holder.addresses().any(|address| self.addresses.contains(&address))
    }

    /// Shortens the grace period of a preempted pod to the time that its jobs need to move.
    pub(super) fn hasten_preemption(&mut self) {
        if let Some((ends_ms, preempted_ms)) = self.ends_ms.zip(self.preempted_ms) {
            self.ends_ms = Some(ends_ms.min(preempted_ms.saturating_add(MOVE_MS)));
        }
    }

    /// Returns the time at which it is killed, if that is known.
    pub(super) fn deadline_ms(&self, nodes: &LeavingNodes) -> Option<i64> {
        self.ends_ms.into_iter().chain(nodes.get(&self.node).copied().flatten()).min()
    }

    /// Returns whether it must get no new job, because it terminates or its node is leaving.
    pub(super) fn is_draining(&self, nodes: &LeavingNodes) -> bool {
        !self.keeps_receiving && (self.is_terminating() || nodes.contains_key(&self.node))
    }
}

/// The inputs of a plan beside pods and holders.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Policy {
    /// Whether all brokers have answered. Otherwise no pod turns idle.
    pub(super) is_complete: bool,
    /// Whether busy pods are marked for node autoscalers.
    pub(super) is_protected: bool,
    pub(super) nodes: LeavingNodes,
    /// The pods on failed nodes whose workers the brokers have lost too.
    pub(super) lost: BTreeSet<String>,
    /// The pods that the next scale-down is to remove.
    pub(super) surplus: BTreeSet<String>,
}

impl Policy {
    /// Returns whether a pod must get no new job.
    pub(super) fn drains(&self, worker: &Worker) -> bool {
        let name = &worker.name;
        worker.is_draining(&self.nodes) || self.lost.contains(name) || self.surplus.contains(name)
    }
}

/// The changes that make the annotations match the busy holders.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// Busy pods come first, as they have a job to lose.
    pub(super) changes: Vec<(&'a Worker, Edits)>,
    /// Whether a busy pod keeps a cost that is not above those of idle ones.
    pub(super) is_misranked: bool,
    /// The id of a holder, if there are holders and none runs in these pods.
    pub(super) stranger: Option<&'a str>,
    /// Whether a holder may run in a pod whose address the kubelet has not reported yet.
    pub(super) is_provisional: bool,
}

/// Compares the pods with the holders.
pub(super) fn plan<'a>(
    workers: &'a [Worker],
    busy: &'a BTreeSet<Holder>,
    policy: &Policy,
) -> Plan<'a> {
    let names: BTreeSet<&str> = workers.iter().map(|worker| worker.name.as_str()).collect();
    let (mut busy_names, mut busy_addresses) = (BTreeSet::new(), BTreeSet::new());
    for holder in busy {
        let host = holder.host();
        if names.contains(host) {
            busy_names.insert(host);
        } else {
            busy_addresses.extend(holder.addresses());
        }
    }
    let is_busy = |worker: &Worker| {
        busy_names.contains(worker.name.as_str())
            || worker.addresses.iter().any(|address| busy_addresses.contains(address))
    };
    let staying = workers.iter().filter(|worker| !worker.is_terminating());
    // The costs of busy pods count too, since any of them may be the next idle one.
    let own_costs = staying.clone().map(|worker| worker.marks.own_cost());
    let (below, above) = (own_costs.clone().fold(0, i32::min), own_costs.fold(0, i32::max));
    let (working, idle): (Vec<&Worker>, Vec<&Worker>) = staying.partition(|it| is_busy(it));
    let idle_cost = idle.iter().map(|worker| worker.marks.own_cost()).max().unwrap_or(0);
    let (mut changes, mut is_misranked) = (Vec::new(), false);
    for worker in working {
        let edits = worker.marks.edits(Rank::Busy { above, is_protected: policy.is_protected });
        is_misranked |= edits.is_empty() && worker.marks.cost() <= idle_cost;
        changes.push((worker, edits));
    }
    for worker in idle.into_iter().filter(|_| policy.is_complete) {
        let rank = if policy.drains(worker) { Rank::Spare { below } } else { Rank::Idle };
        changes.push((worker, worker.marks.edits(rank)));
    }
    changes.retain(|(_, edits)| !edits.is_empty());
    let is_foreign = !workers.is_empty() && !workers.iter().any(is_busy);
    let stranger = busy.first().filter(|_| is_foreign).map(|holder| holder.id.as_str());
    let is_provisional = workers.iter().filter(|worker| is_busy(worker)).count() < busy.len()
        && workers.iter().any(|worker| worker.addresses.is_empty());
    Plan { changes, is_misranked, stranger, is_provisional }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples one client with a job of this age.
    fn sample(id: &str, address: &str, sidecar: &str, age_ms: i64) -> Sample {
        let client = GroupClient {
            leases: 1,
            oldest_lease: Some(-age_ms),
            address: address.parse().ok(),
            sidecar: sidecar.parse().ok(),
            ..GroupClient::default()
        };
        let mut sample = Sample::default();
        sample
            .add(&GroupDetail { clients: [(id.to_owned(), client)].into(), ..Default::default() });
        sample
    }

    fn worker(name: &str, addresses: &[&str]) -> Worker {
        let addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
        Worker { name: name.to_owned(), addresses, ..Worker::default() }
    }

    #[test]
    fn a_holder_is_found_by_its_address_its_sidecar_or_its_id() {
        let workers = [worker("a", &["10.0.0.1", "fd00::1"]), worker("b", &["10.0.0.2"])];
        for (id, address, sidecar) in [
            ("x", "10.0.0.1:9", "10.0.0.2"),
            ("x", "[fd00::1]:9", "10.0.0.9"),
            ("x", "127.0.0.1:9", "::ffff:10.0.0.1"),
            ("a@7@0", "10.0.0.2:9", ""),
            ("10.0.0.1@7", "", ""),
        ] {
            let busy = sample(id, address, sidecar, 5_000).busy(&BTreeSet::new());
            let plan = plan(&workers, &busy, &Policy::default());
            let changed: Vec<_> = plan.changes.iter().map(|(pod, _)| &pod.name).collect();
            assert_eq!(changed, ["a"], "{id} {address} {sidecar}");
            assert_eq!((plan.stranger, plan.is_provisional), (None, false));
        }
    }

    #[test]
    fn stateful_pods_of_one_name_are_told_apart_by_their_addresses() {
        let stateful = worker("encoders-0", &["10.0.0.1"]);
        let replica = Worker { is_replica: true, ..worker("videos-6f56-x7k2p", &["10.0.0.1"]) };
        for (address, sidecar, is_home) in [
            ("127.0.0.1:9", "10.0.0.1", true),
            ("127.0.0.1:9", "10.0.0.2", false),
            ("10.0.0.1:9", "10.0.0.9", true),
            ("10.0.0.2:9", "10.0.0.9", false),
            ("127.0.0.1:9", "127.0.0.6", true),
            ("", "", true),
        ] {
            let client = GroupClient {
                address: address.parse().ok(),
                sidecar: sidecar.parse().ok(),
                ..GroupClient::default()
            };
            assert_eq!(stateful.is_home_of(&client), is_home, "{address} {sidecar}");
            assert!(replica.is_home_of(&client));
        }
    }

    #[test]
    fn an_unknown_holder_may_run_in_a_pod_without_an_address() {
        let busy = sample("x", "10.0.0.7:9", "", 5_000).busy(&BTreeSet::new());
        for (addresses, is_provisional) in [(&["10.0.0.1"][..], false), (&[], true)] {
            let workers = [worker("a", addresses)];
            let plan = plan(&workers, &busy, &Policy::default());
            assert!(plan.changes.is_empty());
            assert_eq!((plan.stranger, plan.is_provisional), (Some("x"), is_provisional));
        }
    }

    #[test]
    fn the_queues_of_one_worker_share_its_slots() {
        let client = || GroupClient { leases: 1, slots: Some(4), ..GroupClient::default() };
        let mut sample = Sample::default();
        for id in ["a@1+videos@session", "a@1+mails@session", "a@2@session"] {
            let clients = [(id.to_owned(), client())].into();
            sample.add(&GroupDetail { clients, ..Default::default() });
        }
        sample.add_jobs("a@1+audio@session", &client(), 0);
        let workers = [worker("a", &[])];
        let load = super::super::residents::Residents::of(&workers, &sample).load(&workers[0]);
        assert_eq!((load.jobs, load.slots), (4, 8));
    }

    #[test]
    fn a_young_job_keeps_a_worker_busy_but_does_not_make_it_so() {
        let (young, old) = (sample("x", "", "", 999), sample("x", "", "", 1_000));
        assert!(young.busy(&BTreeSet::new()).is_empty());
        let busy = old.busy(&BTreeSet::new());
        assert_eq!((busy.len(), young.busy(&busy).len()), (1, 1));
        assert!(Sample::default().busy(&busy).is_empty());
    }
}

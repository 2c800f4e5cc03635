//! A second family of runs: two brokers that take one log in an object store from each other.
//!
//! Clients speak remoting without a sidecar, and often reach a broker that has lost the log.

mod clients;
mod faults;
mod host;
mod link;
mod pullers;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use tokio::task::JoinSet;
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, CreateTopicRequestHeader};
use waybill_store::MemoryObjects;

use crate::audit::message_name;
use crate::broker::{Endpoint, preparations};
use crate::expectations::{READERS, check_arrivals, send_parked};
use crate::faults::downtime::LATECOMERS;
use crate::known_bugs::Bug;
use crate::plan::{GROUPS, Plan, TOPIC};
use crate::report::{Report, settle};
use crate::rng::Rng;
use crate::sim::Sim;
use host::Host;
use pullers::Pullers;

/// The name of the log, under which the auditor knows both brokers.
const LOG: &str = "log";
/// A topic that fills the first segments. Its deletion during the faults truncates the log.
const SCRAP_TOPIC: &str = "scrap";
/// The time for which a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after the faults in which a broker must serve again.
const RECOVERY_MS: i64 = 60_000;

/// The two machines and their bucket.
struct Cluster {
    sim: Arc<Sim>,
    hosts: [Arc<Host>; 2],
    /// The difference between the machines' wall clocks.
    skew_ms: i64,
}

#[async_trait]
impl Endpoint for Arc<Cluster> {
    fn name(&self) -> &str {
        LOG
    }

    async fn request(&self, command: Command) -> Option<Command> {
        self.sim.sleep_within(1..=20).await;
        let serving: Vec<_> = self.hosts.iter().filter(|host| host.epoch().is_some()).collect();
        let host = (!serving.is_empty()).then(|| *self.sim.rng().pick(&serving))?;
        tokio::time::timeout(CALL_TIMEOUT, host.deliver(command)).await.ok()?.ok()
    }
}

impl Cluster {
    fn start(sim: &Arc<Sim>, dir: &Path) -> Arc<Self> {
        let (bucket, newest) = (MemoryObjects::default(), Arc::<AtomicU64>::default());
        let hosts = host::NAMES.map(|name| Host::new(sim, name, dir, &bucket, &newest));
        for (host, peer) in hosts.iter().zip(hosts.iter().rev()) {
            host.peer.get_or_init(|| Arc::downgrade(peer));
        }
        let skew_ms = *sim.rng().pick(&[0, 0, -1_500, 1_500]);
        hosts[1].clock.reboot(-77_000);
        hosts[1].clock.step(skew_ms);
        hosts.iter().for_each(Host::start);
        Arc::new(Self { sim: sim.clone(), hosts, skew_ms })
    }

    /// Repeats a request until its response is final, and returns the response code.
    async fn insist(self: &Arc<Self>, command: Command) -> i32 {
        loop {
            match self.request(command.clone()).await {
                Some(answer) if is_final(&answer) => return answer.code,
                _ => self.sim.sleep_within(50..=1_500).await,
            }
        }
    }

    /// Waits until exactly one broker serves, and can commit.
    async fn recover(self: &Arc<Self>) {
        let end = self.sim.now() + RECOVERY_MS;
        while self.sim.now() < end {
            self.sim.sleep(500).await;
            if self.hosts.iter().filter_map(|host| host.epoch()).count() == 1
                && let Some(answer) = self.request(create_topic("probe")).await
                && answer.code == response::SUCCESS
            {
                return;
            }
        }
        self.sim.audit().violation("no single broker serves the log after the faults".into());
    }

    async fn watch_dead_letters(self: Arc<Self>) {
        loop {
            for group in GROUPS {
                for letter in self.pop(READERS, &dlq_topic(group)).await.unwrap_or_default() {
                    self.sim.audit().dead_letter(LOG, group, &letter);
                }
            }
            self.sim.sleep(1_000).await;
        }
    }

    /// Destroys both machines, and checks that the objects alone have each confirmed message once.
    async fn check_from_objects(self: &Arc<Self>, confirmed: Vec<String>) {
        for host in &self.hosts {
            host.kill().await;
            host.lose_cache();
        }
        self.hosts[0].must_take.store(true, SeqCst);
        self.hosts[0].start();
        self.recover().await;
        let mut copies: BTreeMap<_, u32> = confirmed.into_iter().map(|name| (name, 0)).collect();
        while let Some(messages) = self.pop(LATECOMERS, TOPIC).await {
            for message in messages {
                *copies.entry(message_name(&message.body)).or_default() += 1;
            }
        }
        for (name, count) in copies.into_iter().filter(|(_, count)| *count != 1) {
            self.sim.audit().violation(format!("{name} is in the log {count} times"));
        }
        // The auditor reports any acknowledged message that comes back.
        for group in GROUPS {
            self.pop(group, TOPIC).await;
        }
    }
}

/// Returns whether a client acts on this response instead of retrying.
fn is_final(answer: &Command) -> bool {
    use response::{POLLING_TIMEOUT, SERVICE_NOT_AVAILABLE, SYSTEM_BUSY};
    !matches!(answer.code, SERVICE_NOT_AVAILABLE | SYSTEM_BUSY | POLLING_TIMEOUT)
}

fn create_topic(name: &str) -> Command {
    Command::request(request::UPDATE_AND_CREATE_TOPIC)
        .with_header(&CreateTopicRequestHeader::new(name, 1))
}

pub(crate) async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let sim = Sim::new(Plan::on_objects(&mut rng), bug, rng);
    sim.log("plan", format_args!("seed {seed} on objects {bug:?} {:?}", sim.plan));
    // At any time, a delivery may be stored although its response never leaves the broker.
    sim.audit().record_fault(&[LOG], i64::MAX);
    let cluster = Cluster::start(&sim, dir);
    if tokio::time::timeout(Duration::from_secs(600), exercise(&cluster, seed)).await.is_err() {
        sim.audit().violation("the run does not end".into());
    }
    Report::of(&sim)
}

async fn exercise(cluster: &Arc<Cluster>, seed: u64) {
    let sim = &cluster.sim;
    for command in preparations(&sim.plan, &[GROUPS[0], GROUPS[1], LATECOMERS, READERS]) {
        cluster.insist(command).await;
    }
    cluster.insist(create_topic(SCRAP_TOPIC)).await;
    for _ in 0..6 {
        cluster.insist(clients::send(SCRAP_TOPIC, "scrap", 24_000, None)).await;
    }
    let (mut consumers, mut pullers) = (JoinSet::new(), None);
    if seed % 3 == 2 {
        pullers = Some(Pullers::start(cluster, &mut consumers).await);
    }
    for (number, group) in GROUPS.into_iter().cycle().take(3).enumerate() {
        consumers.spawn(clients::consume(cluster.clone(), group, format!("consumer-{number}")));
    }
    let (confirmed, promises, (), ()) = tokio::join!(
        clients::produce(cluster),
        send_parked(sim.clone(), vec![cluster.clone()], seed),
        clients::delete_scrap(cluster),
        faults::inject(cluster),
    );
    cluster.recover().await;
    consumers.spawn(cluster.clone().watch_dead_letters());
    if let Some(pullers) = pullers {
        pullers.check_arrivals().await;
    }
    settle(sim).await;
    // The last acks and dead letters are still on their way.
    sim.sleep(3_000).await;
    consumers.shutdown().await;
    cluster.check_from_objects(confirmed).await;
    check_arrivals(sim, std::slice::from_ref(cluster), promises).await;
}

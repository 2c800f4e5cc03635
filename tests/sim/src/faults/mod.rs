//! Fault injection.

pub mod clock_steps;
pub mod downtime;
pub mod maintenance;
mod outages;
pub mod slow_disks;

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::broker::BrokerNode;
use crate::client::{Client, ConsumerKind, consume};
use crate::net::{LinkFault, Net};
use crate::plan::Scenario;
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

/// Time for connections, routes and telemetry to recover after a fault.
const RECOVERY_MS: i64 = 8_000;

/// Time for a sidecar to replace a half-open connection.
const REPLACEMENT_MS: i64 = 10_000;

/// Time for a sidecar to reconnect, to let the others do so, and to report a departure.
const REPORTS_RESUME_MS: i64 = 15_000;

/// All participants of a run.
pub struct World {
    /// The shared state.
    pub sim: Arc<Sim>,
    /// The network.
    pub net: Arc<Net>,
    /// The sidecars.
    pub sidecars: Vec<Arc<SidecarNode>>,
    /// The live consumers.
    pub consumers: Vec<Consumer>,
    /// The number of consumers started so far.
    pub born: usize,
}

/// A live consumer.
pub struct Consumer {
    client: Client,
    kind: ConsumerKind,
    group: &'static str,
    /// Dropping this kills the consumer.
    _life: JoinSet<()>,
}

impl World {
    /// Starts a consumer.
    pub fn consumer(&mut self, kind: ConsumerKind, group: &'static str) {
        self.born += 1;
        let id =
            format!("{}-{}", if kind == ConsumerKind::Push { "push" } else { "simple" }, self.born);
        let first = usize::try_from(self.sim.rng().within(0..=7)).unwrap_or(0);
        let client = Client::new(&self.sim, &self.net, &self.sidecars, &id, first);
        self.sim.log(&id, format_args!("STARTED"));
        let mut life = JoinSet::new();
        life.spawn(consume(client.clone(), kind, group));
        self.consumers.push(Consumer { client, kind, group, _life: life });
    }

    /// Injects faults for the planned period.
    pub async fn inject_faults(&mut self) {
        let sim = self.sim.clone();
        let end = sim.now() + sim.plan.chaos_ms;
        if sim.plan.scenario == Scenario::HalfOpen {
            sim.sleep_within(5_000..=30_000).await;
            self.forget_connections();
            return sim.sleep(end - sim.now()).await;
        }
        if sim.plan.scenario == Scenario::Restarts {
            while sim.now() < end {
                sim.sleep_within(8_000..=20_000).await;
                self.restart_sidecar().await;
            }
            return;
        }
        if sim.plan.scenario == Scenario::Outages {
            return self.inject_outages(end).await;
        }
        if sim.plan.scenario == Scenario::Reports {
            while sim.now() < end {
                sim.sleep_within(8_000..=14_000).await;
                self.kill_client();
                sim.sleep_within(1_000..=7_000).await;
                self.silence_broker().await;
            }
            return;
        }
        if sim.plan.fault_every_ms == 0 {
            return sim.sleep(sim.plan.chaos_ms).await;
        }
        while sim.now() < end {
            let pause = sim.rng().within(200..=sim.plan.fault_every_ms);
            sim.sleep(pause.min(end - sim.now()).max(1)).await;
            let what = sim.rng().within(0..=99);
            match what {
                _ if sim.plan.scenario == Scenario::Failures => self.cut_broker_link(),
                0..15 => self.kill_broker(self.any_broker(), false).await,
                15..35 => self.kill_broker(self.any_broker(), true).await,
                35..48 => self.kill_sidecar().await,
                48..58 => self.kill_client(),
                58..64 => {
                    self.kill_client();
                    self.kill_sidecar().await;
                }
                64..80 => self.cut_broker_link(),
                80..88 => self.cut_client_link(),
                88..94 => self.fail_sync().await,
                _ => self.fill_disk(),
            }
        }
    }

    /// Ends all faults and waits for the brokers to be up.
    pub async fn heal(&mut self) {
        self.sim.log("all", format_args!("HEALED"));
        self.sim.heal();
        self.net.heal();
        for broker in self.net.brokers() {
            broker.disk.heal();
            broker.disk.fill(false);
            // A killed broker restarts by itself after its downtime.
            for _ in 0..200 {
                if broker.process().is_some() {
                    break;
                }
                self.sim.sleep(100).await;
            }
        }
    }

    fn any_broker(&self) -> Arc<BrokerNode> {
        self.sim.rng().pick(self.net.brokers()).clone()
    }

    async fn kill_broker(&self, broker: Arc<BrokerNode>, power: bool) {
        // Half of the kills hit a commit, whose writes may survive fully, partly or not at all.
        if self.sim.rng().chance(500) {
            let soon = std::time::Duration::from_secs(3);
            self.sim.audit().record_fault(&[&broker.name], 3_000 + RECOVERY_MS);
            // If nothing is written in time, the broker is killed while idle.
            let _ = tokio::time::timeout(soon, broker.disk.written_not_synced()).await;
            broker.disk.heal();
        }
        if !broker.kill().await {
            return;
        }
        self.sim.audit().note(if power { "power_cuts" } else { "broker_kills" });
        if power {
            broker.cut_power();
        }
        let down = self.sim.rng().within(0..=6_000);
        self.sim.audit().record_fault(&[&broker.name], down + RECOVERY_MS);
        let sim = self.sim.clone();
        tokio::spawn(async move {
            sim.sleep(down).await;
            broker.start().await;
        });
    }

    async fn kill_sidecar(&self) {
        let sidecar = self.sim.rng().pick(&self.sidecars).clone();
        if !sidecar.kill() {
            return;
        }
        self.sim.audit().note("sidecar_kills");
        let down = self.sim.rng().within(0..=6_000);
        self.sim.audit().record_fault(&[&sidecar.name], down + RECOVERY_MS);
        let sim = self.sim.clone();
        tokio::spawn(async move {
            sim.sleep(down).await;
            sidecar.start().await;
        });
    }

    /// Restarts a sidecar soon enough for its clients' leases to be adopted.
    async fn restart_sidecar(&self) {
        let sidecar = self.sim.rng().pick(&self.sidecars).clone();
        let (killed, down) = (self.sim.now(), self.sim.rng().within(100..=3_000));
        sidecar.kill();
        self.sim.audit().record_interruption(&[&sidecar.name], down + RECOVERY_MS);
        self.sim.sleep(down).await;
        self.sim.audit().sidecar_restarted(&sidecar.name, killed);
        sidecar.start().await;
    }

    /// Kills a consumer and starts a replacement.
    fn kill_client(&mut self) {
        if self.consumers.is_empty() {
            return;
        }
        let last = i64::try_from(self.consumers.len()).unwrap_or(1) - 1;
        let number = usize::try_from(self.sim.rng().within(0..=last)).unwrap_or(0);
        let dead = self.consumers.swap_remove(number);
        self.sim.log(&dead.client.id, format_args!("KILLED"));
        self.sim.audit().note("client_kills");
        self.sim.audit().died(&dead.client.id);
        self.consumer(dead.kind, dead.group);
    }

    /// Makes all connections to one broker half-open, as when a NAT gateway loses its table.
    fn forget_connections(&self) {
        let broker = self.any_broker();
        for sidecar in &self.sidecars {
            self.sim.audit().record_interruption(&[&sidecar.name, &broker.name], REPLACEMENT_MS);
            self.net.cut(&sidecar.name, &broker.name, Some(LinkFault::HalfOpen));
            self.net.cut(&sidecar.name, &broker.name, None);
        }
    }

    /// Cuts one broker off from all sidecars, and waits until they have recovered.
    async fn silence_broker(&self) {
        let broker = self.any_broker();
        let long = self.sim.rng().within(4_000..=9_000);
        let fault = *self.sim.rng().pick(&[LinkFault::Silent, LinkFault::Refused]);
        for sidecar in &self.sidecars {
            self.sim.audit().record_fault(&[&sidecar.name, &broker.name], long + REPORTS_RESUME_MS);
            self.net.cut(&sidecar.name, &broker.name, Some(fault));
        }
        self.sim.sleep(long).await;
        self.net.heal();
        self.sim.sleep(REPORTS_RESUME_MS).await;
    }

    fn cut_for_a_while(&self, from: &str, to: &str, faults: &[LinkFault]) {
        let (cut, long) = {
            let mut rng = self.sim.rng();
            (*rng.pick(faults), rng.within(100..=12_000))
        };
        let recovery = if cut == LinkFault::HalfOpen { REPLACEMENT_MS } else { RECOVERY_MS };
        self.sim.audit().record_fault(&[from, to], long + recovery);
        self.sim.audit().note("cuts");
        self.net.cut(from, to, Some(cut));
        let (sim, net, from, to) =
            (self.sim.clone(), self.net.clone(), from.to_owned(), to.to_owned());
        tokio::spawn(async move {
            sim.sleep(long).await;
            if !sim.is_healed() {
                net.cut(&from, &to, None);
            }
        });
    }

    fn cut_broker_link(&self) {
        let sidecar = self.sim.rng().pick(&self.sidecars).clone();
        let faults = [LinkFault::Refused, LinkFault::Silent, LinkFault::HalfOpen];
        self.cut_for_a_while(&sidecar.name, &self.any_broker().name, &faults);
    }

    fn cut_client_link(&self) {
        let Some(client) = self.consumers.first().map(|consumer| consumer.client.id.clone()) else {
            return;
        };
        let sidecar = self.sim.rng().pick(&self.sidecars).clone();
        self.cut_for_a_while(&client, &sidecar.name, &[LinkFault::Refused, LinkFault::Silent]);
    }

    async fn fail_sync(&self) {
        let broker = self.any_broker();
        self.sim.audit().record_fault(&[&broker.name], RECOVERY_MS);
        self.sim.audit().note("syncs_to_fail");
        broker.disk.fail_next_sync();
        // Only a power cut shows whether the broker relied on the sectors of that sync.
        if self.sim.rng().chance(500) {
            self.sim.sleep_within(1_000..=3_000).await;
            self.kill_broker(broker, true).await;
        }
    }

    fn fill_disk(&self) {
        let broker = self.any_broker();
        if broker.disk.is_full() {
            return;
        }
        let long = self.sim.rng().within(3_000..=20_000);
        self.sim.log(&broker.name, format_args!("DISK FULL for {long}"));
        self.sim.audit().record_fault(&[&broker.name], long + RECOVERY_MS);
        broker.disk.fill(true);
        let sim = self.sim.clone();
        tokio::spawn(async move {
            sim.sleep(long).await;
            broker.disk.fill(false);
        });
    }
}

//! One run, from its seed to its end.

use std::path::Path;
use std::sync::Arc;

use waybill_protocol::message::StoredMessage;
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, PopMessageRequestHeader};

use crate::broker::BrokerNode;
use crate::client::{Client, ConsumerKind, produce};
use crate::expectations::{READERS, check_arrivals, send_parked};
use crate::faults::World;
use crate::known_bugs::Bug;
use crate::maintenance::maintenance;
use crate::net::Net;
use crate::plan::{CONSUME_TIMEOUT_MS, GROUPS, Plan};
use crate::rng::Rng;
use crate::sidecar::{LONGEST_STEP_MS, RENEW_MAX_MS, SidecarNode};
use crate::sim::Sim;
use crate::slow_disks::slow_disks;

/// The consumer group that reads the dead letters.
const AUDITORS: &str = "auditors";
/// After the faults, every lease must end within the longest lease plus `clientGoneAfter` plus this
/// margin.
const BOUND_MS: i64 = 30_000;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Everything that happened, line by line.
    pub trace: String,
    /// Violated guarantees.
    pub violations: Vec<String>,
    /// The event counts.
    pub counted: String,
}

/// Runs a seed on a new thread. `dir` stores the disks and is removed afterwards.
///
/// # Panics
/// If the run cannot be set up.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let dir = dir.to_owned();
    let thread = std::thread::spawn(move || {
        crate::entropy::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let report = runtime.block_on(live(seed, bug, &dir));
        drop(runtime);
        // The directory is in memory, so leftovers disappear at the next reboot.
        let _ = std::fs::remove_dir_all(&dir);
        report
    });
    thread.join().expect("the run panicked")
}

async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    // Derived from the seed, because one more draw would change the run of every seed.
    let plan = Plan { slow_disks: seed % 4 == 3, ..Plan::of(&mut rng) };
    let sim = Sim::new(plan.clone(), rng);
    sim.log("plan", format_args!("seed {seed} {bug:?} {plan:?}"));
    let brokers: Vec<_> = (0..plan.brokers)
        .map(|number| BrokerNode::new(&sim, number, dir.join(number.to_string()), bug))
        .collect();
    for broker in &brokers {
        broker.start().await;
        broker.prepare(&[GROUPS[0], GROUPS[1], AUDITORS, READERS]).await;
    }
    let net = Net::new(&sim, brokers);
    let sidecars: Vec<_> =
        (0..plan.sidecars).map(|number| SidecarNode::new(&sim, &net, number, dir, bug)).collect();
    for sidecar in &sidecars {
        sidecar.start().await;
    }
    let mut world =
        World { sim: sim.clone(), net: net.clone(), sidecars, consumers: Vec::new(), born: 0 };
    for _ in 0..plan.push {
        world.consumer(ConsumerKind::Push, GROUPS[0]);
    }
    for _ in 0..plan.simple {
        world.consumer(ConsumerKind::Simple, GROUPS[1]);
    }
    let producer = Client::new(&sim, &net, &world.sidecars, "producer", 0);
    let producing = tokio::spawn(produce(producer, plan.messages));
    let promising = tokio::spawn(send_parked(sim.clone(), net.brokers().to_vec(), seed));
    let keeping = tokio::spawn(maintenance(sim.clone(), world.sidecars.clone()));
    let slowing = tokio::spawn(slow_disks(sim.clone(), net.brokers().to_vec()));
    world.inject_faults().await;
    world.heal().await;
    let _ = producing.await;
    let _ = keeping.await;
    let _ = slowing.await;
    settle(&sim, &net).await;
    if let Ok(promises) = promising.await {
        check_arrivals(&sim, net.brokers(), promises).await;
    }
    let mut audit = sim.audit();
    audit.conclude();
    let (violations, counted) = (audit.violations().to_vec(), audit.counts());
    drop(audit);
    Report { trace: sim.trace(), violations, counted }
}

/// Waits until every message is finished. Taking too long is a violation.
async fn settle(sim: &Arc<Sim>, net: &Arc<Net>) {
    let lease = CONSUME_TIMEOUT_MS.max(RENEW_MAX_MS + LONGEST_STEP_MS);
    let end = sim.now() + lease + sim.plan.gone_after_ms + BOUND_MS;
    loop {
        for broker in net.brokers() {
            for group in GROUPS {
                read_dead_letters(sim, broker, group).await;
            }
        }
        let unfinished = sim.audit().unfinished(&GROUPS);
        if unfinished.is_empty() || !sim.audit().violations().is_empty() {
            return;
        }
        if sim.now() >= end {
            for message in unfinished {
                sim.audit().violation(format!(
                    "{message}: neither delivered again nor among the dead letters"
                ));
            }
            return;
        }
        sim.sleep(1_000).await;
    }
}

async fn read_dead_letters(sim: &Arc<Sim>, broker: &Arc<BrokerNode>, group: &str) {
    let header = PopMessageRequestHeader {
        consumer_group: AUDITORS.into(),
        topic: dlq_topic(group),
        queue_id: -1,
        max_msg_nums: 32,
        invisible_time: 3_600_000,
        init_mode: 0,
        ..Default::default()
    };
    let Some(answer) =
        broker.call(Command::request(request::POP_MESSAGE).with_header(&header)).await
    else {
        return;
    };
    if answer.code == response::SUCCESS {
        for message in StoredMessage::decode_all(answer.body).unwrap_or_default() {
            sim.audit().dead_letter(group, &String::from_utf8_lossy(&message.body));
        }
    }
}

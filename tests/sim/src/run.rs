//! One run, from its seed to its end.

use std::path::Path;
use std::sync::Arc;

use tokio::task::JoinSet;
use waybill_protocol::remoting::Slots;

use crate::audit::TICK_MS;
use crate::broker::BrokerNode;
use crate::client::{Client, ConsumerKind, produce};
use crate::expectations::{READERS, check_arrivals, send_parked};
use crate::faults::World;
use crate::faults::clock_steps::step_clocks;
use crate::faults::downtime::{LATECOMERS, read_after_downtime};
use crate::faults::maintenance::maintenance;
use crate::faults::slow_disks::slow_disks;
use crate::job_life;
use crate::known_bugs::Bug;
use crate::lite;
use crate::net::Net;
use crate::plan::{GROUPS, Plan};
use crate::reasons::sample_reasons;
use crate::report::{Report, settle};
use crate::rng::Rng;
use crate::scripts::{self, Script};
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

/// The kinds of runs. Each has seeds of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Brokers on volumes, under all faults.
    Volumes,
    /// Two brokers on one log.
    Objects,
    /// Mixes of a group's settings.
    Mixes,
    /// Long outages under workers of every kind.
    Outages,
    /// Schedules under crashes, takeovers and scale-downs.
    Schedules,
    /// Jobs that wait for their children.
    Joins,
    /// Job queues with a home, spread ones and moving ones.
    Homes,
    /// One scripted situation.
    Script(Script),
}

/// Runs a seed on a new thread. `dir` stores the disks and is removed afterwards.
///
/// # Panics
/// If the run cannot be set up.
#[must_use]
pub fn run(seed: u64, family: Family, bug: Option<Bug>, dir: &Path) -> Report {
    let dir = dir.to_owned();
    let thread = std::thread::spawn(move || {
        crate::entropy::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let report = match family {
            Family::Objects => runtime.block_on(crate::objects::live(seed, bug, &dir)),
            Family::Mixes => runtime.block_on(crate::mixes::live(seed, bug, &dir)),
            Family::Outages => runtime.block_on(crate::outages::live(seed, bug, &dir)),
            Family::Schedules => runtime.block_on(crate::schedules::live(seed, &dir)),
            Family::Joins => runtime.block_on(crate::joins::live(seed, bug, &dir)),
            Family::Homes => runtime.block_on(crate::homes::live(seed, bug, &dir)),
            Family::Script(script) => runtime.block_on(scripts::live(script, seed, bug, &dir)),
            Family::Volumes => runtime.block_on(live(seed, bug, &dir)),
        };
        drop(runtime);
        // The directory is in memory, so leftovers disappear at the next reboot.
        let _ = std::fs::remove_dir_all(&dir);
        report
    });
    thread.join().expect("the run panicked")
}

async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let mut plan = Plan::of(seed, &mut rng);
    if matches!(
        bug,
        None | Some(
            Bug::BrokersDecideAlone
                | Bug::WakeUpLost
                | Bug::LimitedCountsAsReady
                | Bug::LimitBlamedOnSlots
        )
    ) {
        plan = plan.with_limits(seed);
    } else if bug != Some(Bug::SlotsStartEmpty) {
        // Some of the other bugs show only with many leases at once.
        plan.slots = Slots::Unlimited;
    }
    let sim = Sim::new(plan.clone(), bug, rng);
    sim.log("plan", format_args!("seed {seed} {bug:?} {plan:?}"));
    let brokers: Vec<_> = (0..plan.brokers)
        .map(|number| BrokerNode::new(&sim, number, dir.join(number.to_string())))
        .collect();
    for broker in &brokers {
        broker.start().await;
        broker.prepare(&[GROUPS[0], GROUPS[1], LATECOMERS, READERS]).await;
    }
    let net = Net::new(&sim, brokers);
    let sidecars: Vec<_> =
        (0..plan.sidecars).map(|number| SidecarNode::new(&sim, &net, number, dir)).collect();
    for sidecar in &sidecars {
        sidecar.start().await;
    }
    let mut world =
        World { sim: sim.clone(), net: net.clone(), sidecars, consumers: Vec::new(), born: 0 };
    let mut watching = JoinSet::new();
    watching.spawn(watch(sim.clone(), net.clone()));
    // Apache's brokers give no reasons.
    if !plan.moving {
        for group in GROUPS {
            watching.spawn(sample_reasons(sim.clone(), net.brokers().to_vec(), group));
        }
    }
    let producer = Client::new(&sim, &net, &world.sidecars, "producer", 0);
    let producing = tokio::spawn(produce(producer, plan.messages));
    while plan.backlog && !producing.is_finished() {
        sim.sleep(100).await;
    }
    for _ in 0..plan.push {
        world.consumer(ConsumerKind::Push, GROUPS[0]);
    }
    for _ in 0..plan.simple {
        world.consumer(ConsumerKind::Simple, GROUPS[1]);
    }
    let promising = tokio::spawn(send_parked(sim.clone(), net.brokers().to_vec(), seed));
    let keeping = tokio::spawn(maintenance(sim.clone(), world.sidecars.clone()));
    let slowing = tokio::spawn(slow_disks(sim.clone(), net.brokers().to_vec()));
    tokio::spawn(step_clocks(sim.clone(), net.brokers().to_vec(), world.sidecars.clone()));
    let streaming = lite::is_included(&sim, seed)
        .then(|| tokio::spawn(lite::exercise(sim.clone(), net.brokers()[0].clone(), seed)));
    let encoding = job_life::is_included(&sim, seed).then(|| {
        tokio::spawn(job_life::exercise(sim.clone(), net.clone(), world.sidecars.clone(), seed))
    });
    world.inject_faults().await;
    world.heal().await;
    let _ = producing.await;
    let _ = keeping.await;
    let _ = slowing.await;
    settle(&sim).await;
    if let Ok(promises) = promising.await {
        net.brokers().iter().for_each(|broker| broker.clock.catch_up());
        check_arrivals(&sim, net.brokers(), promises).await;
    }
    if let Some(streaming) = streaming {
        streaming.await.expect("the lite topics end");
    }
    if let Some(encoding) = encoding {
        encoding.await.expect("the jobs end");
    }
    watching.abort_all();
    net.brokers().iter().for_each(|broker| broker.inspect());
    if plan.downtime {
        world.consumers.clear();
        for sidecar in &world.sidecars {
            sidecar.kill();
        }
        read_after_downtime(&sim, net.brokers()).await;
    }
    Report::of(&sim)
}

/// Lets the auditor look for events that are overdue.
async fn watch(sim: Arc<Sim>, net: Arc<Net>) {
    loop {
        sim.sleep(TICK_MS).await;
        net.brokers().iter().for_each(|broker| broker.inspect());
        sim.audit().check_time_limits();
    }
}

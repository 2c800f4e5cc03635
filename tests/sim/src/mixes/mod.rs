//! Seeded mixes of a group's settings, judged only by what its workers see.
//!
//! `tests/conformance/mixes/` runs the same mixes with real programs, before the same judge.

mod history;
mod judge;
pub(crate) mod mix;

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;

pub use self::history::History;
pub use self::judge::judge;
pub use self::mix::Mix;
use self::mix::{Fault, Job};
use crate::client::Client;
use crate::client::worker::Worker;
use crate::cluster::{Catalog, Cluster, Placement, RETRIES, TopicType};
use crate::known_bugs::Bug;
use crate::net::{LinkFault, Net};
use crate::plan::Plan;
use crate::report::Report;
use crate::rng::Rng;
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

/// Covers the delays of network and disk.
const SLACK_MS: i64 = 100;
const RUN_MS_MAX: i64 = 400_000;

pub(crate) async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mix = Arc::new(Mix::of(seed));
    let mut rng = Rng::new(seed);
    let plan = Plan { brokers: mix.brokers, sidecars: mix.sidecars, ..Plan::quiet(seed, &mut rng) };
    let sim = Sim::new(plan, bug, rng);
    sim.log("plan", format_args!("seed {seed} {bug:?}\n{mix}"));
    let Mix { topics, queues, topic_type, .. } = *mix;
    let topic_type = if mix.is_lite { TopicType::Lite } else { topic_type };
    let catalog = Catalog {
        topics,
        queues,
        topic_type,
        attributes: mix.attributes.clone(),
        retries: RETRIES,
    };
    let cluster = Cluster::start(&sim, catalog, dir).await;
    let Cluster { net, sidecars, .. } = &cluster;
    let history = Arc::new(Mutex::new(History::default()));
    let mut workers = JoinSet::new();
    for number in 0..mix.workers {
        let client = Client::new(&sim, net, sidecars, &format!("worker-{number}"), number);
        workers.spawn(Worker { client, number, mix: mix.clone(), history: history.clone() }.run());
    }
    sim.sleep(1_000).await;
    send_jobs(&cluster, &mix, &history).await;
    if mix.later_attributes != mix.attributes {
        history.lock().note(sim.now(), "change", 0, 0);
        cluster.update_group(&mix.later_attributes).await;
        history.lock().note(sim.now(), "changed", 0, 0);
    }
    if mix.fault != Fault::None {
        history.lock().note(sim.now(), "fault", 0, 0);
        let kills_ms = inject_fault(&sim, &mix, net, sidecars).await;
        history.lock().kills_ms = kills_ms;
        history.lock().note(sim.now(), "healed", 0, 0);
    }
    let are_done = || (0..mix.jobs.len()).all(|job| history.lock().is_done(job, sim.now()));
    while sim.now() < RUN_MS_MAX && !are_done() {
        sim.sleep(1_000).await;
    }
    // A job whose ack was lost comes again when its lease ends.
    sim.sleep(if mix.fault == Fault::None { 0 } else { sim.plan.lease_ms } + 3_000).await;
    let violations = judge(&mix, &history.lock(), SLACK_MS);
    let variations = [
        ("auto", mix.is_auto()),
        ("lite", mix.is_lite),
        ("workers-of-two-topics", mix.shares_workers),
        ("change", mix.later_attributes != mix.attributes),
    ];
    let drawn = variations.into_iter().filter_map(|(name, is_drawn)| is_drawn.then_some(name));
    let names = mix.attributes.keys().map(String::as_str).chain(drawn);
    let settings: Vec<_> = names.map(|name| format!("{name}=1")).collect();
    Report {
        trace: sim.trace(),
        violations,
        counted: format!("fault.{:?}=1 {}", mix.fault, settings.join(" ")),
    }
}

async fn send_jobs(cluster: &Cluster, mix: &Mix, history: &Mutex<History>) {
    let sim = &cluster.sim;
    let began_ms = sim.now();
    for (number, job) in mix.jobs.iter().enumerate() {
        sim.sleep(began_ms + job.send_ms - sim.now()).await;
        let Job { topic, broker, tenant, level, .. } = *job;
        cluster.send(&number.to_string(), Placement { topic, broker, tenant, level }).await;
        history.lock().note(sim.now(), "sent", number, 0);
        history.lock().brokers.insert(number, job.broker);
    }
}

/// Returns the times at which it has killed a sidecar.
async fn inject_fault(sim: &Sim, mix: &Mix, net: &Net, sidecars: &[Arc<SidecarNode>]) -> Vec<i64> {
    let mut kills_ms = Vec::new();
    let sidecar = &sidecars[mix.sidecars - 1];
    match mix.fault {
        Fault::None => {}
        Fault::Brokers | Fault::BrokersAndSidecar => {
            for broker in net.brokers() {
                broker.kill().await;
                if mix.fault == Fault::BrokersAndSidecar {
                    sidecar.kill();
                    kills_ms.push(sim.now());
                    sidecar.start().await;
                }
                sim.sleep(mix.pause_ms).await;
                broker.start().await;
                sim.sleep(3_000).await;
            }
        }
        Fault::Sidecar => {
            sidecar.kill();
            kills_ms.push(sim.now());
            sim.sleep(mix.pause_ms).await;
            sidecar.start().await;
        }
        Fault::Silence => {
            for sidecar in sidecars {
                net.cut(&sidecar.name, &net.brokers()[mix.victim].name, Some(LinkFault::Silent));
            }
            sim.sleep(mix.pause_ms).await;
            net.heal();
        }
    }
    kills_ms
}

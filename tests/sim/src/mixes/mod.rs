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
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, SendMessageRequestHeader, SubscriptionGroupConfig,
};

pub use self::history::History;
pub use self::judge::judge;
pub use self::mix::Mix;
use self::mix::{Fault, GROUP, TOPICS, TopicType};
use crate::broker::BrokerNode;
use crate::client::Client;
use crate::client::worker::Worker;
use crate::known_bugs::Bug;
use crate::net::{LinkFault, Net};
use crate::plan::{Plan, Scenario};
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
    // Leases outlast every fault, so that no job may run twice.
    let plan = Plan {
        scenario: Scenario::Outages,
        brokers: mix.brokers,
        sidecars: mix.sidecars,
        delay_ms: 3,
        sync_ms: 5,
        loss: 0,
        moving: false,
        renew: true,
        gone_after_ms: 60_000,
        lease_ms: 60_000,
        renewal_ms: 60_000,
        ..Plan::of(seed, &mut rng)
    };
    let sim = Sim::new(plan, bug, rng);
    sim.log("plan", format_args!("seed {seed} {bug:?}\n{mix}"));
    let new_broker = |number: usize| BrokerNode::new(&sim, number, dir.join(number.to_string()));
    let net = Net::new(&sim, (0..mix.brokers).map(new_broker).collect());
    for broker in net.brokers() {
        broker.start().await;
        prepare(&mix, broker).await;
    }
    let sidecars: Vec<_> =
        (0..mix.sidecars).map(|it| SidecarNode::new(&sim, &net, it, dir)).collect();
    for sidecar in &sidecars {
        sidecar.start().await;
    }
    let history = Arc::new(Mutex::new(History::default()));
    let mut workers = JoinSet::new();
    for number in 0..mix.workers {
        let client = Client::new(&sim, &net, &sidecars, &format!("worker-{number}"), number);
        workers.spawn(Worker { client, number, mix: mix.clone(), history: history.clone() }.run());
    }
    sim.sleep(1_000).await;
    send_jobs(&sim, &mix, &net, &history).await;
    if mix.fault != Fault::None {
        history.lock().note(sim.now(), "fault", 0, 0);
        inject_fault(&sim, &mix, &net, &sidecars).await;
        history.lock().note(sim.now(), "healed", 0, 0);
    }
    let are_done = || (0..mix.jobs.len()).all(|job| history.lock().is_done(job, sim.now()));
    while sim.now() < RUN_MS_MAX && !are_done() {
        sim.sleep(1_000).await;
    }
    // A job whose ack was lost comes again when its lease ends.
    sim.sleep(if mix.fault == Fault::None { 0 } else { sim.plan.lease_ms } + 3_000).await;
    let violations = judge(&mix, &history.lock(), SLACK_MS);
    let settings: Vec<_> = mix.attributes.keys().map(|key| format!("{key}=1")).collect();
    Report {
        trace: sim.trace(),
        violations,
        counted: format!("fault.{:?}=1 {}", mix.fault, settings.join(" ")),
    }
}

async fn succeed(broker: &BrokerNode, command: Command) {
    let answer = broker.call_unaudited(command).await.expect("an answer");
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
}

async fn prepare(mix: &Mix, broker: &BrokerNode) {
    for name in &TOPICS[..mix.topics] {
        let topic_type = format!("{:?}", mix.topic_type).to_uppercase();
        let attributes = Some(format!("+message.type={topic_type}"));
        let topic = CreateTopicRequestHeader {
            attributes,
            ..CreateTopicRequestHeader::new(*name, mix.queues)
        };
        succeed(broker, Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic))
            .await;
    }
    let group = SubscriptionGroupConfig {
        group_name: GROUP.into(),
        consume_message_orderly: mix.topic_type == TopicType::Fifo,
        attributes: mix.attributes.clone(),
        ..Default::default()
    };
    let create = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    succeed(broker, create.with_json(&group)).await;
}

async fn send_jobs(sim: &Sim, mix: &Mix, net: &Net, history: &Mutex<History>) {
    let began_ms = sim.now();
    for (number, job) in mix.jobs.iter().enumerate() {
        sim.sleep(began_ms + job.send_ms - sim.now()).await;
        let tenant = job.tenant.to_string();
        let mut raw = String::new();
        properties::set(&mut raw, "tenant", &tenant);
        let mut queue = job.tenant;
        match mix.topic_type {
            TopicType::Normal => queue = sim.rng().within(0..=i64::from(mix.queues) - 1),
            TopicType::Priority => {
                properties::set(&mut raw, properties::PRIORITY, &job.level.to_string())
            }
            TopicType::Fifo => properties::set(&mut raw, properties::SHARDING_KEY, &tenant),
        }
        let header = SendMessageRequestHeader {
            topic: TOPICS[job.topic].into(),
            queue_id: queue as i32,
            properties: Some(raw),
            ..Default::default()
        };
        let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
        succeed(&net.brokers()[job.broker], send.with_body(number.to_string())).await;
        sim.log("producer", format_args!("sent {number} to broker-{}", job.broker));
        history.lock().note(sim.now(), "sent", number, 0);
        history.lock().brokers.insert(number, job.broker);
    }
}

async fn inject_fault(sim: &Sim, mix: &Mix, net: &Net, sidecars: &[Arc<SidecarNode>]) {
    let sidecar = &sidecars[mix.sidecars - 1];
    match mix.fault {
        Fault::None => {}
        Fault::Brokers | Fault::BrokersAndSidecar => {
            for broker in net.brokers() {
                broker.kill().await;
                if mix.fault == Fault::BrokersAndSidecar {
                    sidecar.kill();
                    sidecar.start().await;
                }
                sim.sleep(mix.pause_ms).await;
                broker.start().await;
                sim.sleep(3_000).await;
            }
        }
        Fault::Sidecar => {
            sidecar.kill();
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
}

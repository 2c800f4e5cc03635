//! Runs in which job queues with a home, spread ones and moving ones share three brokers.

mod faults;
mod jobs;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use waybill_protocol::internal::job_queue::{HomeChoice, Parts, QueueRequest};
use waybill_protocol::remoting::codes::response;

use crate::broker::BrokerNode;
use crate::client::Client;
use crate::known_bugs::Bug;
use crate::net::Net;
use crate::plan::Plan;
use crate::report::Report;
use crate::rng::Rng;
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

const HOMED: &str = "homed";
const SPREAD: &str = "spread";
/// It goes from one home to another, and is spread in between.
const MOVING: &str = "moving";
/// It goes from one home to another.
const ORDERED: &str = "ordered";
const QUEUES: [&str; 4] = [HOMED, SPREAD, MOVING, ORDERED];
const WORKERS_PER_QUEUE: usize = 3;
const CONCURRENCY_LIMIT: usize = 2;
/// The time in which jobs are sent, queues move, and faults happen.
const LOAD_MS: i64 = 60_000;
/// The time within which anything must succeed that the faults have held up.
const SETTLE_MS: i64 = 300_000;

struct Run {
    sim: Arc<Sim>,
    net: Arc<Net>,
    sidecars: Vec<Arc<SidecarNode>>,
    /// Whether queues move, but nothing fails.
    is_calm: bool,
    /// By id. A job is entered before its first send.
    jobs: Mutex<BTreeMap<String, jobs::Job>>,
    moves: Mutex<usize>,
    violations: Mutex<Vec<String>>,
}

pub(crate) async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let plan = Plan { brokers: 3, sidecars: 2, ..Plan::quiet(seed, &mut rng) };
    let sim = Sim::new(plan, bug, rng);
    let new_broker = |number: usize| BrokerNode::new(&sim, number, dir.join(number.to_string()));
    let net = Net::new(&sim, (0..sim.plan.brokers).map(new_broker).collect());
    for broker in net.brokers() {
        broker.introduce(&net);
        broker.start().await;
    }
    let sidecars = Vec::from_iter((0..2).map(|number| SidecarNode::new(&sim, &net, number, dir)));
    for sidecar in &sidecars {
        sidecar.start().await;
    }
    let run = Run {
        sim,
        net,
        sidecars,
        is_calm: seed.is_multiple_of(2),
        jobs: Mutex::default(),
        moves: Mutex::default(),
        violations: Mutex::default(),
    };
    run.create_queues().await;
    let end = run.sim.now() + LOAD_MS;
    let load = async {
        let senders = join_all(QUEUES.map(|queue| run.send(queue, end)));
        let movers = join_all([MOVING, ORDERED].map(|queue| run.keep_moving(queue, end)));
        tokio::join!(senders, movers, run.inject_faults(end));
        run.judge_jobs().await;
    };
    let workers = QUEUES.repeat(WORKERS_PER_QUEUE).into_iter().enumerate();
    tokio::select! {
        biased;
        () = load => {}
        _ = join_all(workers.map(|(number, queue)| run.work(queue, number))) => {}
    }
    let counted = format!("jobs={} moves={}", run.jobs.lock().len(), run.moves.lock());
    Report { trace: run.sim.trace(), violations: run.violations.into_inner(), counted }
}

impl Run {
    fn client(&self, id: &str) -> Client {
        Client::new(&self.sim, &self.net, &self.sidecars, id, 0)
    }

    fn violation(&self, text: String) {
        self.violations.lock().push(format!("{text}, at {}", self.sim.now()));
    }

    /// Repeats a call as a library does, but for longer.
    async fn insist(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let client = self.client("caller");
        let deadline = self.sim.now() + SETTLE_MS;
        while self.sim.now() < deadline {
            if let Some(answer) = client.call_method(method, path, body.clone()).await {
                return answer;
            }
            self.sim.sleep(250).await;
        }
        self.violation(format!("Served: {method} {path} does not succeed"));
        Value::Null
    }

    /// Asks any broker for a placement. Returns whether the brokers have agreed on it.
    async fn place(&self, queue: &str, home: &str) -> bool {
        let broker = self.sim.rng().pick(self.net.brokers()).clone();
        let request =
            QueueRequest::Place { name: queue.into(), home: Some(HomeChoice::from(home)) };
        let answer = broker.call_unaudited(request.command()).await;
        let is_placed = answer.is_some_and(|answer| answer.code == response::SUCCESS);
        self.sim.log("admin", format_args!("{queue} to {home} at {}: {is_placed}", broker.name));
        is_placed
    }

    async fn create_queues(&self) {
        for queue in QUEUES {
            let deadline = self.sim.now() + SETTLE_MS;
            while [HOMED, ORDERED].contains(&queue) && !self.place(queue, "auto").await {
                assert!(self.sim.now() < deadline, "{queue} gets no home");
                self.sim.sleep(500).await;
            }
            let settings = json!({
                "ordered": queue == ORDERED, "concurrencyLimit": CONCURRENCY_LIMIT,
                "retries": 100, "retryDelayMs": 1_000, "maxRetryDelayMs": 1_000,
            });
            self.insist("PUT", &format!("queues/{queue}"), Some(settings)).await;
        }
    }

    async fn keep_moving(&self, queue: &str, end: i64) {
        let mut homes = Vec::from_iter(self.net.brokers().iter().map(|node| node.name.as_str()));
        if queue != ORDERED {
            homes.push("none");
        }
        while self.sim.now() < end {
            self.sim.sleep_within(100..=15_000).await;
            let home = *self.sim.rng().pick(&homes);
            if self.place(queue, home).await {
                *self.moves.lock() += 1;
            }
        }
    }

    /// Describes the brokers' views of a queue, unless they agree and its home alone has it.
    async fn disagreement(&self, queue: &str) -> Option<String> {
        let mut all = Vec::new();
        for broker in self.net.brokers() {
            let answer = broker.call_unaudited(QueueRequest::Find(queue.into()).command()).await;
            all.push(answer.and_then(|answer| answer.json::<Parts>().ok()).unwrap_or_default());
        }
        let placement = Parts::join(&all).placement;
        let is_right = |parts: &Parts| {
            parts.placement == placement
                && parts.home().is_none_or(|placement| {
                    placement.leaving.is_empty()
                        && parts.exists() == placement.is_served_by(&parts.broker)
                })
        };
        let views = Vec::from_iter(all.iter().map(|parts| (parts.exists(), &parts.placement)));
        if all.iter().all(is_right) { None } else { Some(format!("{views:?}")) }
    }

    async fn judge_homes(&self) {
        let deadline = self.sim.now() + SETTLE_MS;
        for queue in QUEUES {
            while let Some(views) = self.disagreement(queue).await {
                if self.sim.now() >= deadline {
                    self.violation(format!("Home: the brokers see {queue} as {views}"));
                    break;
                }
                self.sim.sleep(1_000).await;
            }
        }
    }
}

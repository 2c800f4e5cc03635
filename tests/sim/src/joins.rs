//! Runs in which jobs wait for their children, on up to three brokers that know each other.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, request};
use waybill_sidecar::http::wire::{JoinAnswer, JoinState, ReceivedMessage};

use crate::broker::BrokerNode;
use crate::client::Client;
use crate::known_bugs::Bug;
use crate::net::{LinkFault, Net};
use crate::plan::Plan;
use crate::report::Report;
use crate::rng::Rng;
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

const PARENTS: &str = "parents";
const CHILDREN: &str = "children";
const PARENT_COUNT: usize = 8;
/// This parent's children are delayed beyond the run, and it is cancelled.
const CANCELLED: &str = "parent-0";
const JOINS: [&str; 2] = ["a", "b"];
const LEASE_MS: i64 = 20_000;
const FAULTS_MS: i64 = 40_000;
/// The time after the faults within which every parent must have ended.
const SETTLE_MS: i64 = 240_000;
/// The longest that a parent may rest after its last child's end, in a run without faults.
const WAKE_MS: i64 = 1_500;

/// What the workers have seen of one join.
#[derive(Default)]
struct Seen {
    /// The number of children that the first answer has stated.
    count: u32,
    /// The last time at which the end of a child, or the parent's snooze, was confirmed.
    settled_at: i64,
    snoozes: u32,
}

struct Run {
    sim: Arc<Sim>,
    net: Arc<Net>,
    sidecars: Vec<Arc<SidecarNode>>,
    /// Whether nothing fails, and no limit delays a parent or the sends of its children.
    is_calm: bool,
    /// By the start of the ids of their children.
    joins: Mutex<BTreeMap<String, Seen>>,
    violations: Mutex<Vec<String>>,
}

pub(crate) async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let plan = Plan {
        brokers: [3, 1, 2][seed as usize / 3 % 3],
        sidecars: 2,
        ..Plan::quiet(seed, &mut rng)
    };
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
    let is_calm = seed.is_multiple_of(3);
    let run =
        Run { sim, net, sidecars, is_calm, joins: Mutex::default(), violations: Mutex::default() };
    run.create_queues().await;
    let workers = [PARENTS, PARENTS, CHILDREN, CHILDREN, CHILDREN].into_iter().enumerate();
    tokio::select! {
        biased;
        () = async { tokio::join!(run.submit(), run.inject_faults()); run.judge().await } => {}
        _ = join_all(workers.map(|(number, queue)| run.work(queue, number))) => {}
    }
    let counted = format!("joins={}", run.joins.lock().len());
    Report { trace: run.sim.trace(), violations: run.violations.into_inner(), counted }
}

impl Run {
    fn client(&self, id: &str) -> Client {
        Client::new(&self.sim, &self.net, &self.sidecars, id, 0)
    }

    fn violation(&self, text: String) {
        self.violations.lock().push(format!("{text}, at {}", self.sim.now()));
    }

    async fn insist(&self, method: &str, path: &str, body: Value) {
        let client = self.client("caller");
        let deadline = self.sim.now() + SETTLE_MS;
        while client.call_method(method, path, Some(body.clone())).await.is_none() {
            assert!(self.sim.now() < deadline, "{path} does not succeed");
            self.sim.sleep(500).await;
        }
    }

    async fn create_queues(&self) {
        let limits = [
            json!({}),
            json!({"rateLimit": "2/s"}),
            json!({"concurrencyLimit": 1}),
            json!({"maxUnfinished": 8}),
        ];
        for queue in [PARENTS, CHILDREN] {
            let mut settings =
                self.sim.rng().pick(&limits[..if self.is_calm { 1 } else { 4 }]).clone();
            settings["retries"] = json!(100);
            settings["maxRetryDelayMs"] = json!(1_000);
            settings["retryDelayMs"] = json!(1_000);
            self.insist("PUT", &format!("queues/{queue}"), settings).await;
        }
    }

    async fn submit(&self) {
        for number in 0..PARENT_COUNT {
            let job = json!({"messageId": format!("parent-{number}"), "once": true, "body": "-"});
            self.insist("POST", &format!("topics/{PARENTS}/messages"), job).await;
            self.sim.sleep_within(0..=5_000).await;
        }
    }

    async fn inject_faults(&self) {
        let sim = &self.sim;
        let brokers = self.net.brokers();
        let end = sim.now() + FAULTS_MS;
        while !self.is_calm && sim.now() < end {
            sim.sleep_within(100..=5_000).await;
            let broker = sim.rng().pick(brokers).clone();
            let draw = sim.rng().within(0..=6);
            let length_ms = sim.rng().within(100..=8_000);
            match draw {
                0..=2 => {
                    broker.kill().await;
                    if draw == 0 {
                        broker.cut_power();
                    }
                    sim.sleep(length_ms).await;
                    broker.start().await;
                }
                3 => {
                    let other = sim.rng().pick(brokers).clone();
                    let fault = *sim.rng().pick(&[LinkFault::Refused, LinkFault::Silent]);
                    self.net.cut(&broker.name, &other.name, Some(fault));
                    sim.sleep(length_ms).await;
                    self.net.heal();
                }
                4 => {
                    let sidecar = sim.rng().pick(&self.sidecars).clone();
                    sidecar.kill();
                    sim.sleep(length_ms).await;
                    sidecar.start().await;
                }
                5 => {
                    broker.disk.fill(true);
                    sim.sleep(length_ms).await;
                    broker.disk.fill(false);
                    broker.truncate_log().await;
                }
                _ => self.drain(&broker).await,
            }
        }
    }

    /// Moves a broker's jobs to another, as a scale-down does, and then lets it take jobs again.
    async fn drain(&self, broker: &Arc<BrokerNode>) {
        let Some(target) = self.net.brokers().iter().find(|other| other.name != broker.name) else {
            return;
        };
        let permit = |value| {
            Command::request(request::UPDATE_BROKER_CONFIG)
                .with_body(format!("brokerPermission={value}"))
        };
        broker.call_unaudited(permit(4)).await;
        let mut transfer = Command::request(own::TRANSFER_MESSAGES);
        transfer.ext.set("targets", &target.address);
        let answer = broker.call_unaudited(transfer).await;
        let moved = answer.as_ref().and_then(|answer| answer.ext.get("moved"));
        self.sim.log(&broker.name, format_args!("has transferred {moved:?} messages"));
        while broker.call_unaudited(permit(6)).await.is_none_or(|answer| answer.code != 0) {
            self.sim.sleep(500).await;
        }
    }

    async fn work(&self, queue: &str, number: usize) {
        let client = self.client(&format!("worker-{number}"));
        loop {
            let Some(job) = client.receive_job((queue, queue), "*", LEASE_MS).await else {
                self.sim.sleep(100).await;
                continue;
            };
            self.sim.log(queue, format_args!("received {}", job.message_id));
            if queue == PARENTS {
                self.run_parent(&client, &job).await;
                continue;
            }
            self.sim.sleep_within(0..=1_500).await;
            client.report_job(&job, "ack", json!({"result": job.message_id})).await;
            let (prefix, _) = job.message_id.rsplit_once('/').expect("the id of a child");
            self.joins.lock().entry(prefix.to_owned()).or_default().settled_at = self.sim.now();
        }
    }

    /// Returns early, as if it were killed, after any call that fails.
    async fn run_parent(&self, client: &Client, job: &ReceivedMessage) -> Option<()> {
        let began = self.sim.now();
        for name in JOINS {
            let prefix = format!("{}/{name}", job.message_id);
            let delay_ms = if job.message_id == CANCELLED { Some(3_600_000) } else { None };
            // Each join has its own number of children, which is the same in every run.
            let count = 1 + prefix.bytes().map(usize::from).sum::<usize>() % 5;
            let body = json!({"queue": CHILDREN, "children": vec![json!({"body": "-", "delayMs": delay_ms}); count]});
            let path = format!("leases/{}/joins/{name}", job.receipt_handle);
            let answer: JoinAnswer =
                serde_json::from_value(client.call_method("POST", &path, Some(body)).await?)
                    .expect("a join");
            self.check_answer(&prefix, &answer, began);
            if answer.state != JoinState::Ended {
                // Children may end meanwhile.
                self.sim.sleep_within(0..=300).await;
                client.report_job(job, "nack", json!({"until": {"children": [name]}})).await;
                let mut joins = self.joins.lock();
                let seen = joins.entry(prefix).or_default();
                seen.snoozes += 1;
                seen.settled_at = self.sim.now();
                return None;
            }
        }
        if client.report_job(job, "ack", json!({})).await { Some(()) } else { None }
    }

    fn check_answer(&self, prefix: &str, answer: &JoinAnswer, began: i64) {
        let mut joins = self.joins.lock();
        let seen = joins.entry(prefix.to_owned()).or_default();
        if seen.count == 0 {
            seen.count = answer.count;
        }
        let results = answer.children.iter().flatten().map(|child| child.result.clone());
        let expected = (0..seen.count).map(|index| Some(format!("{prefix}/{index}")));
        if answer.count != seen.count || (answer.state == JoinState::Ended && !results.eq(expected))
        {
            self.violation(format!(
                "Record: {prefix} has {} children, and reads as {answer:?}",
                seen.count
            ));
        }
        if !self.is_calm || seen.snoozes == 0 {
            return;
        }
        if answer.state != JoinState::Ended {
            self.violation(format!("Early: {prefix} is delivered before its children have ended"));
        } else if began - seen.settled_at > WAKE_MS {
            self.violation(format!("Woken: {prefix} has rested since {}", seen.settled_at));
        }
        seen.snoozes = 0;
    }

    async fn judge(&self) {
        let client = self.client("caller");
        let deadline = self.sim.now() + SETTLE_MS;
        let first_join = format!("{CANCELLED}/a");
        let count = || self.joins.lock().get(&first_join).map_or(0, |seen| seen.count);
        while count() == 0 && self.sim.now() < deadline {
            self.sim.sleep(1_000).await;
        }
        let jobs = format!("topics/{PARENTS}/groups/{PARENTS}/jobs");
        self.insist("POST", &format!("{jobs}/{CANCELLED}/cancel"), json!({})).await;
        let mut open = Vec::from_iter((1..PARENT_COUNT).map(|number| format!("parent-{number}")));
        let mut delayed = json!(null);
        while (!open.is_empty() || delayed != 0) && self.sim.now() < deadline {
            self.sim.sleep(2_000).await;
            if let Some(id) = open.last()
                && let Some(status) = client.job_status((PARENTS, PARENTS), id).await
                && status.state == JobState::Succeeded
            {
                open.pop();
            }
            let counts = client.call_method("GET", &format!("queues/{CHILDREN}"), None).await;
            delayed = counts.unwrap_or_default()["counts"]["scheduled"].take();
        }
        if let Some(id) = open.last() {
            let status = client.job_status((PARENTS, PARENTS), id).await;
            self.violation(format!("Woken: {id} has not succeeded: {status:?}"));
        }
        if delayed != 0 {
            self.violation(format!(
                "Cancel: {delayed} children of {CANCELLED} are still scheduled"
            ));
        }
    }
}

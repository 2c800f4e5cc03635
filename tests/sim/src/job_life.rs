//! Jobs with checkpoints and results, on one broker, while the faults of the run hit every part.
//!
//! Workers outlast their leases, abandon jobs and repeat reports, and some jobs are cancelled or
//! filtered out. Workers and statuses go through any sidecar. The results are read at the broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use waybill_protocol::group_settings::RESULTS;
use waybill_protocol::job::{
    CHECKPOINT, DeliveryToken, JobOutcome, JobState, Report, ReportAnswers, ReportBatch,
    ReportEntry, SKIPPED, results,
};
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, PopMessageRequestHeader, PopMessageResponseHeader,
    SendMessageRequestHeader, SubscriptionGroupConfig,
};
use waybill_sidecar::http::wire::ReceivedMessage;

use crate::broker::BrokerNode;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::known_bugs::Bug;
use crate::net::Net;
use crate::rng::Rng;
use crate::scripts::verdict::{Verdict, ensure, reach};
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

const TOPIC: &str = "videos";
pub(crate) const WORKERS: &str = "encoders";
const READERS: &str = "publishers";
const WANTED: &str = "video";
/// Shorter than every `clientGoneAfter`, since no sidecar vouches for the workers.
const INVISIBLE_MS: i64 = 2_000;
/// The time after the faults within which every confirmed job must have its result.
const SETTLE_MS: i64 = 60_000;

/// A state with the body of its result, which names the delivery, or else with its cause.
type End = (String, String);

/// What is known of one job. A checkpoint is a number that grows with pop time and step.
#[derive(Default)]
struct Fate {
    /// The checkpoint that each delivery came with, by pop time.
    resumed: BTreeMap<i64, i64>,
    /// The last confirmed checkpoint of each delivery, by pop time.
    confirmed: BTreeMap<i64, i64>,
    is_cancelled: bool,
    /// Whether it has a tag that the workers do not ask for.
    is_filtered: bool,
    /// The ends that workers have reported, and whether each was confirmed.
    said: BTreeMap<End, bool>,
    /// Its results, by their offsets.
    results: BTreeMap<i64, End>,
    /// Whether a fault has followed its last delivery, and so may have cut off its worker.
    has_met_fault: bool,
    /// The true time of that delivery.
    delivered_at: i64,
    /// The ends that its status has shown, in order.
    shown: Vec<End>,
}

struct Delivery {
    group: &'static str,
    message: StoredMessage,
    pop_time: i64,
}

impl Delivery {
    fn property(&self, name: &str) -> &str {
        properties::get(&self.message.properties, name).unwrap_or_default()
    }
}

struct Jobs {
    sim: Arc<Sim>,
    broker: Arc<BrokerNode>,
    /// By id, from the confirmation of the send or the first delivery on.
    fates: Mutex<BTreeMap<String, Fate>>,
}

/// Returns whether a run has such jobs.
pub(crate) fn is_included(sim: &Sim, seed: u64) -> bool {
    let fits_bug = matches!(
        sim.bug,
        None | Some(
            Bug::CheckpointThrottled
                | Bug::ResultBesideAck
                | Bug::LateOutcomeOk
                | Bug::SuccessInferred
        )
    );
    matches!(seed % 18, 1 | 16) && !sim.plan.moving && fits_bug
}

/// Sends and works until the faults are over and all has ended.
pub(crate) async fn exercise(
    sim: Arc<Sim>,
    net: Arc<Net>,
    sidecars: Vec<Arc<SidecarNode>>,
    seed: u64,
) {
    let jobs = Jobs { sim, broker: net.brokers()[0].clone(), fates: Mutex::default() };
    let client = |id: &str| Client::new(&jobs.sim, &net, &sidecars, id, 0);
    jobs.prepare().await;
    let work = |number| jobs.work(client(&format!("encoder-{number}")), seed + number);
    let workers = futures::future::join_all((1..=3).map(work));
    tokio::select! {
        biased;
        () = async { jobs.submit(seed).await; jobs.settle().await } => {}
        _never = workers => {}
        () = jobs.read_results() => {}
        () = jobs.watch(client("caller"), seed) => {}
    }
    jobs.check();
}

/// The script in which a job is cancelled between its second lease and the response.
pub(crate) async fn end_during_redelivery(cluster: &Cluster) -> Verdict {
    let (sim, broker) = (&cluster.sim, &cluster.net.brokers()[0]);
    let jobs = Jobs { sim: sim.clone(), broker: broker.clone(), fates: Mutex::default() };
    jobs.prepare().await;
    jobs.succeeds(send(TOPIC, &[(properties::UNIQ_KEY, "video"), (properties::TAGS, WANTED)]))
        .await;
    let first = jobs.receive(WORKERS, TOPIC).await;
    let progress = Report { checkpoint: Some("half".into()), ..Report::default() };
    reach(jobs.report(&first, progress).await, "the checkpoint is stored")?;
    sim.sleep(2 * INVISIBLE_MS).await;

    broker.disk.slow_down(true);
    // A quick sync may have begun already.
    sim.sleep(sim.plan.sync_ms + 1).await;
    let redeliver = async { (jobs.receive(WORKERS, TOPIC).await, sim.now()) };
    let end = async {
        sim.sleep(1).await;
        jobs.succeeds(cancel("video")).await.map(|_| sim.now())
    };
    let ((second, delivered_ms), ended_ms) = tokio::join!(redeliver, end);
    reach(ended_ms == Some(delivered_ms), "one sync has the lease and the job's end")?;
    let checkpoint = second.property(CHECKPOINT);
    ensure(checkpoint == "half", format!("the job resumes from checkpoint {checkpoint:?}"))
}

fn pop_time(job: &ReceivedMessage) -> i64 {
    let (token, _worker) = job.receipt_handle.split_once('~').expect("a worker's handle");
    token.parse::<DeliveryToken>().expect("a token").handle.pop_time
}

fn cancel(id: &str) -> Command {
    let mut command = about(own::CANCEL_MESSAGE, WORKERS, TOPIC);
    command.ext.set("messageId", id);
    command
}

fn send(topic: &str, own: &[(&str, &str)]) -> Command {
    let header = SendMessageRequestHeader {
        topic: topic.into(),
        queue_id: -1,
        properties: properties::encode(own.iter().copied()).ok(),
        ..Default::default()
    };
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body("body")
}

fn about(code: i32, group: &str, topic: &str) -> Command {
    let mut command = Command::request(code);
    command.ext.set("consumerGroup", group);
    command.ext.set("topic", topic);
    command
}

impl Jobs {
    async fn succeeds(&self, command: Command) -> Option<Command> {
        self.broker.call_unaudited(command).await.filter(|it| it.code == response::SUCCESS)
    }

    fn record<T>(&self, id: &str, change: impl FnOnce(&mut Fate) -> T) {
        change(self.fates.lock().entry(id.to_owned()).or_default());
    }

    async fn prepare(&self) {
        let group = |name: &str, retry_max_times| {
            let config = SubscriptionGroupConfig {
                group_name: name.into(),
                retry_max_times,
                attributes: [(RESULTS.key.to_owned(), (name == WORKERS).to_string())].into(),
                ..Default::default()
            };
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(&config)
        };
        let topic = Command::request(request::UPDATE_AND_CREATE_TOPIC)
            .with_header(&CreateTopicRequestHeader::new(TOPIC, 2));
        for command in [topic, group(WORKERS, 2), group(READERS, 10_000)] {
            while self.succeeds(command.clone()).await.is_none() {
                self.sim.sleep(500).await;
            }
        }
    }

    async fn submit(&self, seed: u64) {
        let mut rng = Rng::new(seed);
        for number in (0..).take_while(|_| !self.sim.is_healed()) {
            let id = format!("video-{number}");
            let is_filtered = number % 8 == 3;
            let own = [
                (properties::UNIQ_KEY, &*id),
                (properties::TAGS, if is_filtered { "audio" } else { WANTED }),
            ];
            if self.succeeds(send(TOPIC, &own)).await.is_some() {
                self.record(&id, |fate| fate.is_filtered = is_filtered);
            }
            self.sim.sleep(rng.within(1..=3_000)).await;
            if rng.chance(200) && !is_filtered && self.succeeds(cancel(&id)).await.is_some() {
                self.record(&id, |fate| fate.is_cancelled = true);
            }
        }
    }

    async fn receive(&self, group: &'static str, topic: &str) -> Delivery {
        let header = PopMessageRequestHeader {
            consumer_group: group.into(),
            topic: topic.into(),
            queue_id: -1,
            max_msg_nums: 1,
            invisible_time: INVISIBLE_MS,
            poll_time: 3_000,
            exp: (group == WORKERS).then(|| WANTED.into()),
            ..Default::default()
        };
        loop {
            let pop = Command::request(request::POP_MESSAGE).with_header(&header);
            if let Some(mut answer) = self.succeeds(pop).await {
                let pop_time = answer.header::<PopMessageResponseHeader>().expect("one").pop_time;
                let message = StoredMessage::decode(&mut answer.body).expect("a message");
                return Delivery { group, message, pop_time };
            }
            self.sim.sleep(200).await;
        }
    }

    /// Returns whether the report was confirmed.
    async fn report(&self, delivery: &Delivery, report: Report) -> bool {
        let Delivery { group, ref message, pop_time } = *delivery;
        let (queue_id, offset) =
            (message.queue_id.cast_unsigned(), message.queue_offset.cast_unsigned());
        let batch =
            ReportBatch { entries: vec![ReportEntry { queue_id, offset, pop_time, report }] };
        let answer =
            self.succeeds(about(own::REPORT_JOBS, group, &message.topic).with_json(&batch));
        let answers = answer.await.map(|it| it.json::<ReportAnswers>().expect("answers"));
        answers.is_some_and(|it| it.entries[0].code == response::SUCCESS)
    }

    async fn work(&self, client: Client, seed: u64) {
        let mut rng = Rng::new(seed);
        loop {
            let Some(job) = client.receive_job((TOPIC, WORKERS), WANTED, INVISIBLE_MS).await else {
                self.sim.sleep(200).await;
                continue;
            };
            let (id, pop_time) = (&*job.message_id, pop_time(&job));
            let resumed = job.checkpoint.as_ref().map_or(0, |it| it.parse().expect("a number"));
            self.sim.log(WORKERS, format_args!("received {id} with checkpoint {resumed}"));
            self.record(id, |fate| fate.resumed.insert(pop_time, resumed));
            self.record(id, |fate| fate.delivered_at = self.sim.now());
            for step in (0..rng.within(0..=3)).take_while(|_| !self.sim.is_healed()) {
                self.sim.sleep(rng.within(0..=1_200)).await;
                let number = pop_time * 10 + step;
                let report = json!({ "checkpoint": number.to_string() });
                let is_skipped = step > 0 && self.sim.has_bug(Bug::CheckpointThrottled);
                if is_skipped || client.report_job(&job, "extend", report).await {
                    self.record(id, |fate| fate.confirmed.insert(pop_time, number));
                }
            }
            let (delay_ms, result) = (rng.within(0..=500), pop_time.to_string());
            let (verb, report, state) = match rng.within(0..=5) {
                0 => ("nack", json!({ "delayMs": delay_ms }), None),
                1 => ("nack", json!({ "delayMs": delay_ms, "count": false }), None),
                2 => ("nack", json!({ "result": result, "retry": false }), Some(JobState::Failed)),
                _ => ("ack", json!({ "result": result }), Some(JobState::Succeeded)),
            };
            let end = state.map(|state| (state.word().to_owned(), result));
            let note = |is_confirmed: bool| {
                let Some(end) = end.clone() else { return };
                self.record(id, |fate| *fate.said.entry(end).or_default() |= is_confirmed);
            };
            // Without a report, the worker was killed.
            for repetition in 0..rng.within(0..=3) {
                note(false);
                note(
                    client.report_job(&job, verb, report.clone()).await
                        || self.sim.has_bug(Bug::LateOutcomeOk),
                );
                if repetition > 0 && self.sim.has_bug(Bug::ResultBesideAck) {
                    self.succeeds(send(&results::topic(WORKERS), &[(results::JOB_ID, id)])).await;
                }
            }
        }
    }

    async fn read_results(&self) {
        loop {
            let result = self.receive(READERS, &results::topic(WORKERS)).await;
            let (offset, tag) = (result.message.queue_offset, result.property(properties::TAGS));
            self.record(result.property(results::JOB_ID), |it| {
                it.has_met_fault = self.sim.audit().anything_failed(it.delivered_at);
                it.results.insert(
                    offset,
                    (tag.into(), String::from_utf8_lossy(&result.message.body).into()),
                )
            });
            self.report(&result, JobOutcome::Succeed.into()).await;
        }
    }

    /// Asks for the status of one job after another.
    async fn watch(&self, client: Client, seed: u64) {
        let mut rng = Rng::new(seed);
        loop {
            self.sim.sleep(500).await;
            let id = format!("video-{}", rng.within(0..=self.fates.lock().len() as i64));
            let Some(mut status) = client.job_status((TOPIC, WORKERS), &id).await else { continue };
            let cause = status.cause;
            if cause.is_some() && self.sim.has_bug(Bug::SuccessInferred) {
                status.state = JobState::Succeeded;
            }
            let body = status.result.unwrap_or_default();
            if let Some(fate) = self.fates.lock().get_mut(&id).filter(|_| status.state.has_ended())
            {
                fate.shown.push((status.state.word().to_owned(), cause.unwrap_or(body)));
            }
        }
    }

    async fn settle(&self) {
        let end = self.sim.now() + SETTLE_MS;
        let is_open = || self.fates.lock().values().any(|fate| fate.is_open());
        while is_open() && self.sim.now() < end {
            self.sim.sleep(2 * INVISIBLE_MS).await;
        }
    }

    fn check(&self) {
        let mut audit = self.sim.audit();
        for (id, fate @ Fate { resumed, confirmed, .. }) in &*self.fates.lock() {
            for (pop_time, resumed) in resumed {
                let Some((_, last)) = confirmed.range(..*pop_time).next_back() else { continue };
                audit.note("resumed_from_checkpoint");
                if resumed < last {
                    audit.violation(format!("{id} resumes from checkpoint {resumed}, not {last}"));
                }
            }
            if let Some(untruth) = fate.untruth() {
                audit.violation(format!("{id} has the results {:?}, {untruth}", fate.results));
            }
        }
    }
}

impl Fate {
    fn has_result(&self, end: &End) -> bool {
        self.results.values().any(|it| it == end)
    }

    /// Returns whether a result has yet to arrive.
    fn is_open(&self) -> bool {
        !self.is_filtered && (self.results.is_empty() || self.untruth().is_some())
    }

    /// Returns what contradicts the job's results.
    fn untruth(&self) -> Option<String> {
        let mut ends: Vec<_> = self.results.values().map(|(tag, body)| (&**tag, &**body)).collect();
        // A worker's return withdraws the failure of its last attempt, which then ends anew.
        while self.has_met_fault && matches!(ends[..], [("failed", ""), _, ..]) {
            ends.remove(0);
        }
        let has_one_end = match ends[..] {
            [] => self.is_filtered,
            [(tag, _)] => !self.is_cancelled || tag == "cancelled",
            // A late success replaces a failure that no worker has declared final.
            [("failed", ""), ("succeeded", _)] => !self.is_cancelled,
            _ => false,
        };
        let is_invented = |end: &&End| end.0 == "succeeded" && !self.said.contains_key(*end);
        let is_true = |end: &&End| match (&*end.0, &*end.1) {
            ("failed", SKIPPED) => self.is_filtered,
            _ => self.has_result(end),
        };
        let mut confirmed = self.said.iter().filter(|(_, is_confirmed)| **is_confirmed);
        if !has_one_end {
            Some("for its one end".to_owned())
        } else if let Some(end) = self.results.values().find(is_invented) {
            Some(format!("but no worker has reported {end:?}"))
        } else if let Some((end, _)) = confirmed.find(|(end, _)| !self.has_result(end)) {
            Some(format!("but {end:?} was confirmed"))
        } else {
            self.shown
                .iter()
                .find(|end| !is_true(end))
                .map(|end| format!("but its status was {end:?}"))
        }
    }
}

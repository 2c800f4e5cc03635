//! Jobs with checkpoints and results, directly at one broker while the faults of the run hit it.
//!
//! Workers outlast their leases, abandon jobs and repeat reports, and some jobs are cancelled.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use waybill_protocol::group_settings::RESULTS;
use waybill_protocol::job::{
    CHECKPOINT, JobOutcome, Report, ReportAnswers, ReportBatch, ReportEntry, results,
};
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, PopMessageRequestHeader, PopMessageResponseHeader,
    SendMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::broker::BrokerNode;
use crate::cluster::Cluster;
use crate::known_bugs::Bug;
use crate::rng::Rng;
use crate::scripts::verdict::{Verdict, ensure, reach};
use crate::sim::Sim;

const TOPIC: &str = "videos";
const WORKERS: &str = "encoders";
const READERS: &str = "publishers";
/// Shorter than every `clientGoneAfter`, since no sidecar vouches for the workers.
const INVISIBLE_MS: i64 = 2_000;
/// The time after the faults within which every confirmed job must have its result.
const SETTLE_MS: i64 = 60_000;

/// What is known of one job. A checkpoint is a number that grows with pop time and step.
#[derive(Default)]
struct Fate {
    /// The checkpoint that each delivery came with, by pop time.
    resumed: BTreeMap<i64, i64>,
    /// The last confirmed checkpoint of each delivery, by pop time.
    confirmed: BTreeMap<i64, i64>,
    is_cancelled: bool,
    /// The tags of its results, by their offsets.
    results: BTreeMap<i64, String>,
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
    let fits_bug = matches!(sim.bug, None | Some(Bug::CheckpointThrottled | Bug::ResultBesideAck));
    matches!(seed % 18, 1 | 16) && !sim.plan.moving && fits_bug
}

/// Sends and works until the faults are over and all has ended.
pub(crate) async fn exercise(sim: Arc<Sim>, broker: Arc<BrokerNode>, seed: u64) {
    let jobs = Jobs { sim, broker, fates: Mutex::default() };
    jobs.prepare().await;
    let workers = futures::future::join_all((1..=3).map(|number| jobs.work(seed + number)));
    tokio::select! {
        biased;
        () = async { jobs.submit(seed).await; jobs.settle().await } => {}
        _never = workers => {}
        () = jobs.read_results() => {}
    }
    jobs.check();
}

/// The script in which a job is cancelled between its second lease and the response.
pub(crate) async fn end_during_redelivery(cluster: &Cluster) -> Verdict {
    let (sim, broker) = (&cluster.sim, &cluster.net.brokers()[0]);
    let jobs = Jobs { sim: sim.clone(), broker: broker.clone(), fates: Mutex::default() };
    jobs.prepare().await;
    jobs.succeeds(send(TOPIC, properties::UNIQ_KEY, "video")).await;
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

fn cancel(id: &str) -> Command {
    let mut command = about(own::CANCEL_MESSAGE, WORKERS, TOPIC);
    command.ext.set("messageId", id);
    command
}

fn send(topic: &str, id_property: &str, id: &str) -> Command {
    let header = SendMessageRequestHeader {
        topic: topic.into(),
        queue_id: -1,
        properties: properties::encode([(id_property, id)]).ok(),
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
            if self.succeeds(send(TOPIC, properties::UNIQ_KEY, &id)).await.is_some() {
                self.record(&id, |_| ());
            }
            self.sim.sleep(rng.within(1..=3_000)).await;
            if rng.chance(200) && self.succeeds(cancel(&id)).await.is_some() {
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

    async fn work(&self, seed: u64) {
        let mut rng = Rng::new(seed);
        loop {
            let job = self.receive(WORKERS, TOPIC).await;
            let id = job.property(properties::UNIQ_KEY);
            let resumed = job.property(CHECKPOINT).parse().unwrap_or(0);
            self.sim.log(WORKERS, format_args!("received {id} with checkpoint {resumed}"));
            self.record(id, |fate| fate.resumed.insert(job.pop_time, resumed));
            for step in (0..rng.within(0..=3)).take_while(|_| !self.sim.is_healed()) {
                self.sim.sleep(rng.within(0..=1_200)).await;
                let number = job.pop_time * 10 + step;
                let report = Report { checkpoint: Some(number.to_string()), ..Report::default() };
                let is_skipped = step > 0 && self.sim.has_bug(Bug::CheckpointThrottled);
                if is_skipped || self.report(&job, report).await {
                    self.record(id, |fate| fate.confirmed.insert(job.pop_time, number));
                }
            }
            let delay_ms = Some(rng.within(0..=500));
            let report = match rng.within(0..=5) {
                0 => JobOutcome::Retry { delay_ms }.into(),
                1 => JobOutcome::Snooze { delay_ms }.into(),
                2 => JobOutcome::Fail.into(),
                _ => Report { result: Some("encoded".into()), ..JobOutcome::Succeed.into() },
            };
            // Without a report, the worker was killed.
            for repetition in 0..rng.within(0..=3) {
                self.report(&job, report.clone()).await;
                if repetition > 0 && self.sim.has_bug(Bug::ResultBesideAck) {
                    self.succeeds(send(&results::topic(WORKERS), results::JOB_ID, id)).await;
                }
            }
        }
    }

    async fn read_results(&self) {
        loop {
            let result = self.receive(READERS, &results::topic(WORKERS)).await;
            let (offset, tag) = (result.message.queue_offset, result.property(properties::TAGS));
            self.record(result.property(results::JOB_ID), |it| {
                it.results.insert(offset, tag.into())
            });
            self.report(&result, JobOutcome::Succeed.into()).await;
        }
    }

    async fn settle(&self) {
        let end = self.sim.now() + SETTLE_MS;
        let is_open = || self.fates.lock().values().any(|fate| fate.results.is_empty());
        while is_open() && self.sim.now() < end {
            self.sim.sleep(2 * INVISIBLE_MS).await;
        }
    }

    fn check(&self) {
        let mut audit = self.sim.audit();
        for (id, Fate { resumed, confirmed, is_cancelled, results }) in &*self.fates.lock() {
            for (pop_time, resumed) in resumed {
                let Some((_, last)) = confirmed.range(..*pop_time).next_back() else { continue };
                audit.note("resumed_from_checkpoint");
                if resumed < last {
                    audit.violation(format!("{id} resumes from checkpoint {resumed}, not {last}"));
                }
            }
            if results.len() != 1 || (*is_cancelled && results.values().any(|it| it != "cancelled"))
            {
                audit.violation(format!("{id} has the results {results:?} for its one end"));
            }
        }
    }
}

//! The senders and workers of a run, and what must hold for their jobs.

use serde_json::{Value, json};
use waybill_protocol::job::JobState;
use waybill_sidecar::http::wire::ReceivedMessage;

use super::{CONCURRENCY_LIMIT, ORDERED, Run, SETTLE_MS};
use crate::client::Client;

const ORDER_KEYS: usize = 3;
/// The longest send of a run without faults.
const SEND_MS: i64 = 5_000;
/// The duration of a few jobs, which keep a move from ending for longer than a send may take.
const LONG_JOB_MS: i64 = 12_000;
const LEASE_MS: i64 = 20_000;

/// What sender and workers know of a job.
#[derive(Clone, Default)]
pub(super) struct Job {
    queue: &'static str,
    /// The job before it with the same order key.
    predecessor: Option<String>,
    deliveries: usize,
    is_running: bool,
    /// Whether a worker has begun to report its success.
    is_done: bool,
    /// The time at which a broker has first confirmed its success.
    confirmed_ms: Option<i64>,
    /// The text that its broker has confirmed, one line for each delivery.
    lines: Vec<String>,
}

impl Run {
    /// Sends jobs one after the other, and repeats earlier ones.
    pub(super) async fn send(&self, queue: &'static str, end: i64) {
        let id = |number: usize| format!("{queue}-{number}");
        let mut number: usize = 0;
        while self.sim.now() < end {
            let earlier = if queue == ORDERED { number.checked_sub(ORDER_KEYS) } else { None };
            let job = Job { queue, predecessor: earlier.map(id), ..Job::default() };
            self.jobs.lock().insert(id(number), job);
            self.send_once(queue, number).await;
            let repeated = self.sim.rng().within(0..=number as i64) as usize;
            self.repeat(queue, repeated).await;
            number += 1;
            self.sim.sleep_within(0..=3_000).await;
        }
    }

    async fn send_once(&self, queue: &str, number: usize) -> Value {
        let mut job = json!({"messageId": format!("{queue}-{number}"), "once": true, "body": "-"});
        if queue == ORDERED {
            job["messageGroup"] = json!(format!("key-{}", number % ORDER_KEYS));
        }
        let began = self.sim.now();
        let answer = self.insist("POST", &format!("topics/{queue}/messages"), Some(job)).await;
        if self.is_calm && self.sim.now() - began > SEND_MS {
            self.violation(format!("Served: the send of {queue}-{number} has begun at {began}"));
        }
        answer
    }

    async fn repeat(&self, queue: &str, number: usize) {
        if self.send_once(queue, number).await["repeat"] != true {
            self.violation(format!("Once: the id {queue}-{number} was forgotten"));
        }
    }

    pub(super) async fn work(&self, queue: &str, number: usize) {
        let client = self.client(&format!("worker-{number}"));
        loop {
            let asked_ms = self.sim.now();
            match client.receive_job((queue, queue), "*", LEASE_MS).await {
                Some(job) => self.run_job(&client, &job, asked_ms).await,
                None => self.sim.sleep(100).await,
            }
        }
    }

    fn edit(&self, id: &str, change: impl FnOnce(&mut Job)) {
        change(self.jobs.lock().get_mut(id).expect("a job that was sent"));
    }

    /// Checks a delivery, and returns its number. Its receive has begun at `asked_ms`.
    fn begin(&self, id: &str, asked_ms: i64) -> usize {
        let jobs = self.jobs.lock();
        let job = &jobs[id];
        if let Some(earlier) = job.predecessor.as_ref().filter(|earlier| !jobs[*earlier].is_done) {
            self.violation(format!("Order: {id} has overtaken {earlier}"));
        }
        if job.confirmed_ms.is_some_and(|confirmed_ms| confirmed_ms < asked_ms) {
            self.violation(format!("Once: {id} runs after its confirmed success"));
        }
        // After a fault, a lease may have ended without its worker's knowledge.
        if self.is_calm && (job.is_done || job.is_running) {
            self.violation(format!("Once: {id} runs again"));
        }
        let running = jobs.values().filter(|other| other.queue == job.queue && other.is_running);
        if self.is_calm && running.count() >= CONCURRENCY_LIMIT {
            self.violation(format!("Limit: {id} exceeds the concurrency limit"));
        }
        job.deliveries + 1
    }

    async fn run_job(&self, client: &Client, job: &ReceivedMessage, asked_ms: i64) {
        let id = &job.message_id;
        let delivery = self.begin(id, asked_ms);
        self.sim.log(&client.id, format_args!("received {id}"));
        self.edit(id, |job| {
            job.deliveries = delivery;
            job.is_running = true;
        });
        let line = format!("delivery {delivery}.");
        let path = format!("leases/{}/output", job.receipt_handle);
        let write = client.call_method("POST", &path, Some(json!({"from": 0, "text": line})));
        if write.await.is_some() {
            self.edit(id, |job| job.lines.push(line));
        }
        let is_long = self.sim.rng().chance(50);
        self.sim.sleep_within(if is_long { LONG_JOB_MS..=LONG_JOB_MS } else { 0..=1_500 }).await;
        let fails = self.sim.rng().chance(200);
        self.edit(id, |job| {
            job.is_running = false;
            job.is_done |= !fails;
        });
        let (verb, body) = if fails { ("nack", json!({})) } else { ("ack", json!({"result": id})) };
        // A library repeats an outcome, which may come too late in the end.
        for _try in 0..10 {
            if client.report_job(job, verb, body.clone()).await {
                if !fails {
                    let now_ms = self.sim.now();
                    self.edit(id, |job| job.confirmed_ms = job.confirmed_ms.or(Some(now_ms)));
                }
                return;
            }
            self.sim.sleep(500).await;
        }
    }

    pub(super) async fn judge_jobs(&self) {
        let client = self.client("caller");
        let deadline = self.sim.now() + SETTLE_MS;
        let ids = Vec::from_iter(self.jobs.lock().iter().map(|(id, job)| (id.clone(), job.queue)));
        for (id, queue) in &ids {
            loop {
                let status = client.job_status((queue, queue), id).await;
                if status.as_ref().is_some_and(|status| status.state == JobState::Succeeded) {
                    break;
                }
                if self.sim.now() >= deadline {
                    self.violation(format!("Done: {id} has not succeeded: {status:?}"));
                    return;
                }
                self.sim.sleep(1_000).await;
            }
        }
        self.judge_homes().await;
        for (id, queue) in ids {
            let path = format!("topics/{queue}/groups/{queue}/jobs/{id}");
            if self.insist("GET", &path, None).await["result"] != id {
                self.violation(format!("Done: {id} has lost its result"));
            }
            self.judge_output(&id, &path).await;
        }
    }

    async fn judge_output(&self, id: &str, path: &str) {
        let page = self.insist("GET", &format!("{path}/output"), None).await;
        let parts = page["parts"].as_array().into_iter().flatten();
        let mut found = Vec::from_iter(parts.filter_map(|part| part["text"].as_str()));
        let written = self.jobs.lock()[id].lines.clone();
        // A fault may have swallowed the response to a write.
        if !self.is_calm {
            found.retain(|text| written.iter().any(|line| line == text));
        }
        if found != written {
            self.violation(format!("Output: {id} has written {written:?}, and reads as {found:?}"));
        }
    }
}

//! Sends rows to a job queue. Each has `once`, so a row that is sent again stores nothing.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;
use waybill_sidecar::http::wire::{ErrorAnswer, FoundTopic, SendAnswers};

use super::rows::{Row, Settled};
use super::verdict::{Verdict, judge};
use crate::client::{CallError, Http1Client, segment};

/// The most characters of an error that are stored with a row.
const ERROR_CHARS_MAX: usize = 1_000;
/// The time for which a job queue that was found counts as existing.
const FOUND_FOR: Duration = Duration::from_secs(5);
const NO_QUEUE: &str =
    "no job queue has this name; start its worker, or see `waybill outbox resend --help`";

/// The result of one try to send a batch.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) settled: Settled,
    /// The reason why rows have to wait.
    pub(super) obstacle: Option<String>,
}

impl Outcome {
    pub(super) fn count(&self) -> usize {
        self.settled.sent.len() + self.settled.rejected.len()
    }

    fn settle(&mut self, rows: &[Row], answers: &SendAnswers) {
        for (row, verdict) in rows.iter().zip(judge(rows, &answers.results)) {
            match verdict {
                Verdict::Stored => self.settled.sent.push(row.number),
                Verdict::Conflict(other) => {
                    let error = format!(
                        "a job of function {other} has this id or unique key, and a queue's \
                         functions share them; give yours a prefix"
                    );
                    self.reject(row, &error);
                }
                Verdict::Rejected(error) => self.reject(row, &error.message),
                Verdict::Blocked(error) => self.obstacle = Some(error.message.clone()),
                Verdict::Untried => {}
            }
        }
    }

    fn reject(&mut self, row: &Row, error: &str) {
        // PostgreSQL refuses a text with a null character.
        let error = error.chars().filter(|character| *character != '\0').take(ERROR_CHARS_MAX);
        self.settled.rejected.push((row.number, error.collect()));
    }
}

enum Refusal {
    TooLarge(String),
    Obstacle(String),
}

pub(super) struct Sender {
    client: Http1Client,
    /// Whether the last request got no response.
    is_cut_off: bool,
    /// The job queue that was found last, and when.
    found: Option<(String, Instant)>,
}

impl Sender {
    pub(super) fn new(endpoint: &str) -> Self {
        Self { client: Http1Client::new(endpoint), is_cut_off: false, found: None }
    }

    /// After a request without a response, asks again without rows. Returns any lasting obstacle.
    ///
    /// A relay whose sidecar hangs would otherwise claim a queue for one timeout after another, and
    /// keep it from the relays that can send.
    pub(super) async fn probe(&mut self, queue: &str) -> Option<String> {
        if !self.is_cut_off {
            return None;
        }
        match self.post(queue, &[]).await {
            Err(Refusal::Obstacle(reason)) if self.is_cut_off => Some(reason),
            _ => None,
        }
    }

    pub(super) async fn send(&mut self, queue: &str, rows: &[Row]) -> Outcome {
        let mut outcome = Outcome::default();
        if let Err(Refusal::Obstacle(reason) | Refusal::TooLarge(reason)) = self.find(queue).await {
            return Outcome { obstacle: Some(reason), ..outcome };
        }
        let mut parts = vec![rows];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            let expected = outcome.count() + part.len();
            match (self.post(queue, part).await, part) {
                (Ok(answers), _) => outcome.settle(part, &answers),
                (Err(Refusal::Obstacle(reason)), _) => outcome.obstacle = Some(reason),
                (Err(Refusal::TooLarge(error)), [row]) => outcome.reject(row, &error),
                (Err(Refusal::TooLarge(_)), _) => {
                    let (front, back) = part.split_at(part.len() / 2);
                    parts.extend([back, front]);
                    continue;
                }
            }
            // A later part must not overtake a row that stays.
            if outcome.count() < expected {
                break;
            }
        }
        outcome
    }

    /// Fails unless the job queue exists. A send would create it, without its worker's settings.
    async fn find(&mut self, queue: &str) -> Result<(), Refusal> {
        if self.found.as_ref().is_some_and(|(name, at)| name == queue && at.elapsed() < FOUND_FOR) {
            return Ok(());
        }
        let response = self.client.find_topic(queue).await;
        let (status, body) = self.note(response)?;
        match serde_json::from_slice(&body) {
            Ok(FoundTopic { job_queue: true }) => {
                self.found = Some((queue.to_owned(), Instant::now()));
                Ok(())
            }
            Ok(FoundTopic { job_queue: false }) => Err(Refusal::Obstacle(NO_QUEUE.to_owned())),
            Err(_) => Err(refusal(status, &body)),
        }
    }

    async fn post(&mut self, queue: &str, rows: &[Row]) -> Result<SendAnswers, Refusal> {
        let path = format!("/v1/topics/{}/messages/batch", segment(queue));
        let response = self.client.respond(&path, request(rows)).await;
        let (status, body) = self.note(response)?;
        let answers = serde_json::from_slice::<SendAnswers>(&body).ok();
        let answers = answers.filter(|answers| answers.results.len() == rows.len());
        answers.ok_or_else(|| refusal(status, &body))
    }

    /// Records whether a request has got a response.
    fn note(
        &mut self,
        response: Result<(StatusCode, Bytes), CallError>,
    ) -> Result<(StatusCode, Bytes), Refusal> {
        self.is_cut_off = response.is_err();
        response.map_err(|error| Refusal::Obstacle(format!("no response: {}", error.message())))
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> Refusal {
    let reason = match serde_json::from_slice::<ErrorAnswer>(body) {
        Ok(ErrorAnswer { error }) if error.status == 0 && status == StatusCode::BAD_REQUEST => {
            "the sidecar is older than this relay; upgrade it".to_owned()
        }
        // The sidecar speaks of a missing topic.
        Ok(_) if status == StatusCode::NOT_FOUND => NO_QUEUE.to_owned(),
        Ok(ErrorAnswer { error }) => error.message,
        Err(_) => format!("HTTP status {status} from a server that is no Waybill sidecar"),
    };
    // A proxy in between may have a limit of its own.
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => Refusal::TooLarge(reason),
        _ => Refusal::Obstacle(reason),
    }
}

/// The fields pass as they are, so a relay needs no upgrade for a new option.
fn request(rows: &[Row]) -> String {
    let entries = Vec::from_iter(rows.iter().map(|row| {
        let fields = row.fields.strip_prefix('{').unwrap_or(&row.fields);
        format!("{{\"once\":true,\"body\":{},{fields}", Value::from(row.body.as_str()))
    }));
    format!("{{\"messages\":[{}],\"partial\":true}}", entries.join(","))
}

//! A job queue named `t`, and the calls of its worker.

use serde_json::Value;
use waybill_protocol::internal::job_queue::{Definition, QueueRequest, Settings};
use waybill_protocol::job::{JobName, JobRecord, Report, status_request};
use waybill_protocol::remoting::codes::response;

use super::HOUR;
use crate::jobs::{codes, reports};
use crate::support::{Got, Rig};

pub(super) async fn create(rig: &Rig, settings: Value) {
    let settings = Settings::parse(&serde_json::from_value(settings).unwrap()).unwrap();
    let definition = Definition::new("t", &settings).unwrap();
    rig.ok(QueueRequest::Complete(Box::new(definition)).command()).await;
}

pub(super) async fn job_queue(settings: Value) -> Rig {
    let rig = Rig::new();
    create(&rig, settings).await;
    rig
}

pub(super) async fn next(rig: &Rig) -> Option<Got> {
    rig.pop("t", "t", 1, HOUR).await.pop()
}

/// Receives the next job, reports on it, and returns its id and attempt.
pub(super) async fn end_next(rig: &Rig, report: impl Into<Report>) -> (String, i32) {
    let got = next(rig).await.expect("a job");
    let mut request = reports([(&got, report.into())]);
    request.ext.set("consumerGroup", "t");
    assert_eq!(codes(&rig.ok(request).await), [response::SUCCESS]);
    rig.broker.core().settle.end_last_attempts().await.unwrap();
    (got.id(), got.attempt())
}

pub(super) async fn record(rig: &Rig, id: &str) -> JobRecord {
    rig.ok(status_request("t", "t", JobName::Id(id), 0)).await.json().unwrap()
}

/// Returns the time until a job's snooze or retry delay ends.
pub(super) async fn delay_ms(rig: &Rig, id: &str) -> i64 {
    record(rig, id).await.status.next_at.expect("a delay") - rig.clock_now()
}

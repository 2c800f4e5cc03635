//! The life of a job: reports, notes, results and status.

mod causes;
mod costs;
mod ends;
mod marks;
pub(crate) mod model;
pub(crate) mod next;
mod notes;
pub(crate) mod output;
mod reports;
pub(crate) mod stalls;
mod status;

use waybill_broker::core::{DeliveryStep, Reset, ResetTo};
use waybill_protocol::group_settings::{DELIVERY_TOKEN, RESULTS, Setting};
use waybill_protocol::job::{
    CHECKPOINT, JobList, JobName, JobOutcome, JobRecord, JobState, JobStatus, Report, ReportAnswer,
    ReportAnswers, ReportBatch, ReportEntry, results, status_request,
};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader, SubscriptionGroupConfig};
use waybill_store::Keyspace;

use crate::support::{Got, Rig};

const MINUTE: i64 = 60_000;
const RETRY_NOW: JobOutcome = JobOutcome::Retry { delay_ms: Some(0) };

/// Returns a group with two attempts and these switches on.
pub(crate) fn group(name: &str, switches: &[Setting]) -> SubscriptionGroupConfig {
    let attributes = switches.iter().map(|it| (it.key.to_owned(), "true".to_owned())).collect();
    SubscriptionGroupConfig {
        group_name: name.into(),
        retry_max_times: 1,
        attributes,
        ..Default::default()
    }
}

/// Creates the topic `t` and the group `g`. Each job has the key `key-ID`.
async fn rig(switches: &[Setting], ids: &[&str]) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group_with(group("g", switches)).await;
    for id in ids {
        rig.ok(send(id, &[(properties::KEYS, &format!("key-{id}"))])).await;
    }
    rig
}

pub(crate) fn send(id: &str, more: &[(&str, &str)]) -> Command {
    let command = Rig::send_command("t", id, None, id);
    let mut header = SendMessageRequestHeader::decode_v2(&command.ext).unwrap();
    for (name, value) in more {
        properties::set(header.properties.as_mut().unwrap(), name, value);
    }
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(command.body)
}

pub(crate) fn command(code: i32, fields: &[(&str, &str)]) -> Command {
    let mut command = Command::request(code);
    for (name, value) in [("consumerGroup", "g"), ("topic", "t")].iter().chain(fields) {
        command.ext.set(name, value);
    }
    command
}

pub(crate) fn cancel(id: &str) -> Command {
    command(own::CANCEL_MESSAGE, &[("messageId", id)])
}

pub(crate) fn reports<'a>(all: impl IntoIterator<Item = (&'a Got, Report)>) -> Command {
    let entry = |(got, report): (&Got, Report)| ReportEntry {
        queue_id: got.handle.queue_id.cast_unsigned(),
        offset: got.handle.offset.cast_unsigned(),
        pop_time: got.handle.pop_time,
        report,
    };
    let entries = all.into_iter().map(entry).collect();
    command(own::REPORT_JOBS, &[]).with_json(&ReportBatch { entries })
}

pub(crate) fn codes(answer: &Command) -> Vec<i32> {
    answer.json::<ReportAnswers>().unwrap().entries.iter().map(|entry| entry.code).collect()
}

pub(crate) async fn try_report(rig: &Rig, got: &Got, report: Report) -> ReportAnswer {
    let mut request = reports([(got, report)]);
    request.ext.set("topic", &got.message.topic);
    rig.ok(request).await.json::<ReportAnswers>().unwrap().entries.remove(0)
}

pub(crate) async fn report(rig: &Rig, got: &Got, report: Report) -> ReportAnswer {
    let answer = try_report(rig, got, report).await;
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark);
    answer
}

pub(crate) fn checkpoint(text: &str) -> Report {
    Report { checkpoint: Some(text.to_owned()), ..Report::default() }
}

fn success(result: &str) -> Report {
    Report { result: Some(result.to_owned().into()), ..JobOutcome::Succeed.into() }
}

fn failure(error: &str) -> Report {
    Report { error: Some(error.to_owned()), ..JobOutcome::Fail.into() }
}

async fn next(rig: &Rig) -> Got {
    rig.pop("g", "t", 1, MINUTE).await.pop().expect("a job")
}

fn property<'a>(got: &'a Got, name: &str) -> Option<&'a str> {
    properties::get(&got.message.properties, name)
}

pub(crate) async fn status(rig: &Rig, id: &str) -> JobStatus {
    rig.ok(status_request("g", "t", JobName::Id(id), 0)).await.json().unwrap()
}

pub(crate) async fn record(rig: &Rig, id: &str) -> JobRecord {
    rig.ok(status_request("g", "t", JobName::Id(id), 0)).await.json().unwrap()
}

/// Returns the cause of a job's end, or else its state.
pub(crate) async fn end_in(rig: &Rig, topic: &str, id: &str) -> String {
    let answer = rig.ok(status_request("g", topic, JobName::Id(id), 0)).await;
    let JobRecord { status, cause, .. } = answer.json().unwrap();
    cause.unwrap_or(status.state.word().to_owned())
}

/// Receives with a filter that no job passes, after a restart without the other members' filters.
async fn filter_all(rig: Rig) -> Rig {
    // To wait until they are out of use would end the running leases too.
    let store = rig.broker.core().state.store().clone();
    store.barrier().await.unwrap();
    let rows = store.scan(Keyspace::Meta, b"filters/").unwrap();
    store.clean_up(Keyspace::Meta, rows.into_iter().map(|(key, _)| key));
    store.barrier().await.unwrap();
    drop(store);
    let rig = rig.reopen();
    let mut pop = rig.pop_command("g", "t", 1, MINUTE);
    (pop.exp, pop.client_id) = (Some("unused".into()), Some("choosy".into()));
    assert_eq!(rig.pop_raw(pop).await.code, response::POLLING_TIMEOUT);
    rig
}

async fn reset(rig: &Rig, to: ResetTo) {
    let reset = Reset { group: "g".into(), topic: "t".into(), queue: None, to };
    rig.broker.core().manage.reset(&reset).await.unwrap();
}

/// Drops a topic's messages, if it exists, and what retention then drops with them.
async fn purge(rig: &Rig, topic: &str) {
    rig.call(command(own::PURGE_TOPIC, &[("topic", topic)])).await;
    rig.broker.apply_topic_retention().await.unwrap();
}

/// Moves the clock, and dead-letters the jobs whose last attempt is then over.
async fn pass(rig: &Rig, ms: i64) {
    rig.clock.advance(ms);
    while let DeliveryStep::Moved(_) = rig.broker.core().settle.end_last_attempts().await.unwrap() {
    }
}

/// Releases a delivery at once, as a sidecar does.
pub(crate) async fn release(rig: &Rig, got: &Got, fields: &[(&str, &str)]) {
    let (handle, offset) = (got.handle.to_string(), got.handle.offset.to_string());
    let own = [
        ("extraInfo", handle.as_str()),
        ("queueId", "0"),
        ("offset", &offset),
        ("invisibleTime", "0"),
        ("changedBy", "return"),
    ];
    rig.ok(command(request::CHANGE_MESSAGE_INVISIBLETIME, &[&own, fields].concat())).await;
}

pub(crate) async fn list(rig: &Rig, state: JobState, max: usize) -> JobList {
    let request = command(own::LIST_JOBS, &[("state", state.word()), ("max", &max.to_string())]);
    rig.ok(request).await.json().unwrap()
}

/// Consumes the new results, each as `id tag body`.
pub(crate) async fn new_results(rig: &Rig) -> Vec<String> {
    let line = |got: &Got| {
        let [id, tag] = [results::JOB_ID, properties::TAGS].map(|it| property(got, it).unwrap());
        format!("{id} {tag} {}", String::from_utf8_lossy(&got.message.body)).trim().to_owned()
    };
    rig.group("next-step").await;
    let all = rig.pop("next-step", "%RESULT%g", 32, MINUTE).await;
    for got in &all {
        rig.ack("next-step", "%RESULT%g", &got.handle).await;
    }
    all.iter().map(line).collect()
}

//! Finding messages by id or key, and cancelling the job that is found.

use std::ops::RangeInclusive;

use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::admin::DescribeAnswer;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, JobSelection, QueryMessageRequestHeader, SelectedJobs, UNIQUE_KEY_QUERY,
};

use crate::request::{field, with_fields};
use crate::{Error, Request};

/// The most messages in one result of [`query`].
pub const FOUND_MAX: usize = 64;

/// What a search looks for.
#[derive(Debug, Clone, Copy)]
pub enum Term<'a> {
    /// A message id.
    Id(&'a str),
    /// One of a message's keys.
    Key(&'a str),
}

/// The result of one search.
#[derive(Debug)]
pub struct Found {
    /// The matching messages.
    pub messages: Vec<StoredMessage>,
    /// The store time at which the search reached a limit, and may go on.
    pub cut_at: Option<i64>,
    /// Whether the search went from older to newer messages.
    pub oldest_first: bool,
    /// Whether some parked messages were not searched.
    pub skipped_parked: bool,
}

/// Finds at most `max` messages that were stored within `times`, in Unix milliseconds.
pub fn query(topic: &str, term: Term<'_>, times: RangeInclusive<i64>, max: u64) -> Request<Found> {
    let (Term::Id(key) | Term::Key(key)) = term;
    let header = QueryMessageRequestHeader {
        topic: topic.to_owned(),
        key: key.to_owned(),
        max_num: i32::try_from(max.min(FOUND_MAX as u64)).unwrap_or(i32::MAX),
        begin_timestamp: *times.start(),
        end_timestamp: *times.end(),
    };
    let mut command = Command::request(request::QUERY_MESSAGE).with_header(&header);
    command.ext.set(UNIQUE_KEY_QUERY, if matches!(term, Term::Id(_)) { "true" } else { "false" });
    Request::with_any_code(command, |answer| {
        let messages = match answer.code {
            response::SUCCESS => {
                StoredMessage::decode_all(answer.body.clone()).map_err(Error::unreadable)?
            }
            response::QUERY_NOT_FOUND => Vec::new(),
            _ => return Err(Error::refusal(&answer)),
        };
        // A full response was cut off at its last message.
        let last = messages.last().filter(|_| messages.len() >= FOUND_MAX);
        let cut_at = answer.ext.get("cutAt").and_then(|at| at.parse().ok());
        Ok(Found {
            cut_at: cut_at.or(last.map(|message| message.store_timestamp)),
            oldest_first: answer.ext.get("oldestFirst") == Some("true"),
            skipped_parked: answer.ext.get("heldCut").is_some(),
            messages,
        })
    })
}

/// Reports where the messages with an id are, and their state in each group.
pub fn describe(topic: &str, id: &str, times: RangeInclusive<i64>) -> Request<DescribeAnswer> {
    describe_by(topic, "messageId", id, times)
}

/// Like [`describe`], for the messages that have a key.
pub fn describe_key(topic: &str, key: &str, times: RangeInclusive<i64>) -> Request<DescribeAnswer> {
    describe_by(topic, "key", key, times)
}

fn describe_by(
    topic: &str,
    name: &'static str,
    value: &str,
    times: RangeInclusive<i64>,
) -> Request<DescribeAnswer> {
    let fields = [
        ("topic", field(topic)),
        (name, field(value)),
        ("beginTimestamp", field(times.start())),
        ("endTimestamp", field(times.end())),
    ];
    Request::json(with_fields(own::DESCRIBE_MESSAGE, &fields))
}

/// Names one job: by id, by key, or by queue and offset.
#[derive(Debug, Clone, Copy, Default)]
pub struct Job<'a> {
    /// Its message id.
    pub id: Option<&'a str>,
    /// A key that no other unfinished job has.
    pub key: Option<&'a str>,
    /// Its queue and offset.
    pub position: Option<(u32, u64)>,
}

/// Finishes a waiting or running job for one group, and reads `{"cancelled":[…]}`.
pub fn cancel(group: &str, topic: &str, job: Job<'_>, dry_run: bool) -> Request<serde_json::Value> {
    // A broker that ignored a field would cancel the job.
    let code = if dry_run { own::PREVIEW_CANCEL } else { own::CANCEL_MESSAGE };
    let fields = [
        ("consumerGroup", field(group)),
        ("topic", field(topic)),
        ("messageId", job.id.and_then(field)),
        ("key", job.key.and_then(field)),
        ("queueId", job.position.map(|(queue, _)| queue.to_string())),
        ("offset", job.position.map(|(_, offset)| offset.to_string())),
    ];
    Request::new(with_fields(code, &fields), |answer| {
        serde_json::from_slice(&answer.body).map_err(Error::unreadable)
    })
}

/// Ends the retry delays of one page of the selected jobs.
pub fn retry_jobs(group: &str, topic: &str, selection: &JobSelection) -> Request<SelectedJobs> {
    let fields = [("consumerGroup", field(group)), ("topic", field(topic))];
    Request::json(with_fields(own::RETRY_JOBS, &fields).with_json(selection))
}

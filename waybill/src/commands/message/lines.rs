//! Reads messages from lines of text or of JSON.

use std::collections::{HashMap, VecDeque};
use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use serde::de::IgnoredAny;
use tokio::sync::mpsc;
use waybill_ops::clock;
use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::internal::job_queue::OwnSettings;
use waybill_protocol::message::properties::SHARDING_KEY;
use waybill_sidecar::http::NewJob;
use waybill_sidecar::http::wire::{Lenient as _, Message};

use crate::client::JobOptions;
use crate::lines::{self, Lines};

/// The most lines in a chunk. Those after its first are all from one read.
const CHUNK_LINES: usize = 256;

/// The options that bear on the meaning of a line of JSON.
#[derive(Clone, Copy)]
pub(super) struct JsonOptions {
    pub(super) delay: Option<Duration>,
    pub(super) has_expiry: bool,
    pub(super) is_once: bool,
}

/// The parts of a message that a line gives.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) id: Option<String>,
    pub(super) body: Bytes,
    pub(super) tag: Option<String>,
    pub(super) keys: Vec<String>,
    pub(super) properties: HashMap<String, String>,
    pub(super) message_group: Option<String>,
    pub(super) priority: Option<i32>,
    pub(super) lite_topic: Option<String>,
    pub(super) due_ms: Option<i64>,
    pub(super) options: JobOptions,
    /// Whether the line may be a printed message, which has fields of an earlier send.
    pub(super) is_copy: bool,
}

/// Lines that were ready together, with their numbers.
pub(super) type Chunk = VecDeque<(u64, Result<Content, String>)>;

/// Yields the lines that are not empty. A thread reads, since a pipe may block.
pub(super) fn read(
    input: Box<dyn Read + Send>,
    json: Option<JsonOptions>,
) -> mpsc::Receiver<Chunk> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = Lines::new(input);
        let mut chunk = Chunk::new();
        for number in 1.. {
            let Some(line) = input.next() else { return };
            let content = line.and_then(|line| parse(line, json));
            chunk.extend(content.transpose().map(|content| (number, content)));
            // No line waits for input that has yet to come.
            let is_complete = chunk.len() == CHUNK_LINES || !input.has_line();
            if is_complete
                && !chunk.is_empty()
                && sender.blocking_send(std::mem::take(&mut chunk)).is_err()
            {
                return;
            }
        }
    });
    receiver
}

/// Returns `None` for an empty line.
fn parse(line: Vec<u8>, json: Option<JsonOptions>) -> Result<Option<Content>, String> {
    match json {
        Some(_) if line.trim_ascii().is_empty() => Ok(None),
        Some(options) => from_json(object(&lines::text(line)?)?, options).map(Some),
        None if line.is_empty() => Ok(None),
        None => Ok(Some(Content { body: line.into(), ..Content::default() })),
    }
}

/// Checks that a line is one JSON object.
fn object(line: &str) -> Result<&str, String> {
    match (line.trim_ascii().chars().next(), serde_json::from_str::<IgnoredAny>(line)) {
        (Some('{'), Ok(_)) => Ok(line.trim_ascii()),
        (Some('{'), Err(error)) if error.is_eof() => {
            Err("the JSON object does not end on its line; jq -c joins its lines".to_owned())
        }
        (Some('{'), Err(error)) => Err(format!("the JSON is invalid at column {}", error.column())),
        (Some('['), _) => Err("the line starts a JSON array; jq -c '.[]' splits it".to_owned()),
        _ => Err("the line is not a JSON object; --lines sends any text as a body".to_owned()),
    }
}

fn from_json(object: &str, options: JsonOptions) -> Result<Content, String> {
    let mut fields = Message::read(object).map_err(|error| match error.to_string() {
        text if text.starts_with("unknown field") => {
            format!("{}; --lines sends the whole line as a body", text.replace('`', "\""))
        }
        text => text,
    })?;
    let is_copy = fields.message_id.is_some() || !fields.copied_fields.is_empty();
    // The deadline of the earlier send has probably passed.
    if let Some(properties) = fields.properties.as_mut().filter(|_| is_copy && options.has_expiry) {
        properties.remove(DEADLINE);
    }
    let has_due_time = fields.delay_ms.is_some() || fields.deliver_at.is_some();
    if !has_due_time {
        // The line's expiry counts from the end of the option's delay.
        fields.delay_ms = options.delay.and_then(|delay| delay.as_millis().try_into().ok());
    }
    fields.once = fields.once.or(Some(options.is_once));
    drop_printed_fields(&mut fields);
    if fields.message_id.as_ref().is_some_and(|id| id.trim().is_empty()) {
        return Err("messageId cannot be blank; leave it out".to_owned());
    }
    // Even an empty text replaces the value of an option.
    let tag = fields.tag.take();
    let lite_topic = fields.lite_topic.take();
    let message_group = fields.message_group.clone();
    fields.message_group.take_if(|group| group.is_empty());
    let NewJob { message, has_unique_key } = NewJob::new(fields, clock::now_ms())?;
    let has_own_settings = !OwnSettings::of_map(&message.user_properties).is_empty();
    Ok(Content {
        id: Some(message.message_id).filter(|id| !id.is_empty()),
        body: message.body,
        tag,
        keys: message.keys,
        properties: message.user_properties,
        message_group,
        priority: message.priority,
        lite_topic,
        due_ms: message.due_ms.filter(|_| has_due_time),
        options: JobOptions { is_once: message.is_once, has_unique_key, has_own_settings },
        is_copy,
    })
}

/// Removes what a printed message has twice, and what its copy does not keep.
fn drop_printed_fields(job: &mut Message) {
    if job.copied_fields.is_empty() {
        return;
    }
    job.copied_fields.clear();
    if job.body_base64.is_some() {
        job.body = None;
    }
    if job.message_group.is_some() {
        job.priority = None;
        if let Some(properties) = &mut job.properties {
            properties.remove(SHARDING_KEY);
        }
    }
    // With once, a copy keeps its id, so that the copying can be repeated.
    if job.once != Some(true) {
        job.message_id = None;
    }
}

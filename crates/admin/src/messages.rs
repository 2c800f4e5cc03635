//! Single messages: read without consuming, copy, recall, redrive, dismiss.

use waybill_ops::access::remoting::TOOLS_GROUP;
use waybill_protocol::message::{StoredMessage, sys_flag};
use waybill_protocol::remoting::admin::{RedriveAnswer, RedriveBody};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::removal::DeadLetterPage;
use waybill_protocol::remoting::{
    Command, PullMessageRequestHeader, PullMessageResponseHeader, RecallMessageRequestHeader,
    SendMessageRequestHeader, SendMessageResponseHeader, ViewMessageRequestHeader,
};

use crate::request::{field, with_fields};
use crate::{Error, Request};

/// A part of a queue to read.
#[derive(Debug, Clone, Copy)]
pub struct Excerpt<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The queue.
    pub queue_id: i32,
    /// The first offset.
    pub offset: i64,
    /// The most messages.
    pub max_messages: i32,
    /// The most bytes, if fewer than the broker's limit.
    pub max_bytes: Option<i32>,
    /// The type of a filter, `TAG` or `SQL92`, and its expression.
    pub filter: (&'a str, &'a str),
}

/// Reads messages and where to go on, with a tool's pull, which changes nothing.
pub fn read(excerpt: Excerpt<'_>) -> Request<(Vec<StoredMessage>, PullMessageResponseHeader)> {
    let header = PullMessageRequestHeader {
        consumer_group: TOOLS_GROUP.to_owned(),
        topic: excerpt.topic.to_owned(),
        queue_id: excerpt.queue_id,
        queue_offset: excerpt.offset,
        max_msg_nums: excerpt.max_messages,
        max_msg_bytes: excerpt.max_bytes,
        sys_flag: PullMessageRequestHeader::SUBSCRIPTION,
        expression_type: Some(excerpt.filter.0.to_owned()),
        subscription: Some(excerpt.filter.1.to_owned()),
        ..Default::default()
    };
    Request::with_any_code(Command::request(request::PULL_MESSAGE).with_header(&header), |answer| {
        // Every outcome of a pull has this header, and no error has.
        let found = answer.header().map_err(|_| Error::refusal(&answer))?;
        let messages = match answer.code {
            response::SUCCESS => {
                StoredMessage::decode_all(answer.body).map_err(Error::unreadable)?
            }
            _ => Vec::new(),
        };
        Ok((messages, found))
    })
}

/// Reads the message of a topic at a log position.
pub fn at_position(topic: &str, position: i64) -> Request<StoredMessage> {
    let header = ViewMessageRequestHeader { offset: position, topic: Some(topic.to_owned()) };
    Request::new(
        Command::request(request::VIEW_MESSAGE_BY_ID).with_header(&header),
        |mut answer| StoredMessage::decode(&mut answer.body).map_err(Error::unreadable),
    )
}

/// Sends a copy of a stored message, and reads its offset. With a `queue_id` of -1, the broker
/// chooses the queue.
pub fn send_copy(producer_group: &str, message: StoredMessage) -> Request<i64> {
    Request::new(copy_command(producer_group, message), |answer| {
        Ok(answer.header::<SendMessageResponseHeader>().map_err(Error::unreadable)?.queue_offset)
    })
}

/// Like [`send_copy`], but reads whether the copy was stored: a topic's window of deduplication
/// may take it for a repeat.
pub fn offer_copy(producer_group: &str, message: StoredMessage) -> Request<bool> {
    Request::new(copy_command(producer_group, message), |answer| Ok(is_stored(&answer)))
}

fn is_stored(answer: &Command) -> bool {
    answer.ext.get(waybill_protocol::deduplication::REPEATS).is_none()
}

fn copy_command(producer_group: &str, message: StoredMessage) -> Command {
    let header = SendMessageRequestHeader {
        producer_group: producer_group.to_owned(),
        topic: message.topic,
        default_topic: "TBW102".to_owned(),
        queue_id: message.queue_id,
        sys_flag: message.sys_flag & (sys_flag::COMPRESSED | sys_flag::COMPRESSION),
        born_timestamp: message.born_timestamp,
        flag: message.flag,
        properties: Some(message.properties),
        ..Default::default()
    };
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(message.body)
}

/// Sends a message whose properties are in their raw wire form. Returns `false` for a repeat.
pub fn send(
    topic: &str,
    queue_id: i32,
    born_timestamp: i64,
    properties: String,
    body: Vec<u8>,
) -> Request<bool> {
    let header = SendMessageRequestHeader {
        producer_group: topic.to_owned(),
        topic: topic.to_owned(),
        default_topic: "TBW102".to_owned(),
        queue_id,
        born_timestamp,
        properties: Some(properties),
        ..Default::default()
    };
    let command = Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(body);
    Request::new(command, |answer| Ok(is_stored(&answer)))
}

/// Recalls a delayed message.
pub fn recall(topic: &str, handle: &str) -> Request<()> {
    let header = RecallMessageRequestHeader {
        topic: topic.to_owned(),
        recall_handle: handle.to_owned(),
        ..Default::default()
    };
    Request::done(Command::request(request::RECALL_MESSAGE).with_header(&header))
}

/// Selects dead letters to redrive, list or dismiss.
#[derive(Debug, Clone, Default)]
pub struct Redrive<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// The queue and offset at which to start.
    pub from: (u32, u64),
    /// The offset from which dead letters are too new.
    pub end: Option<u64>,
    /// The most dead letters to move.
    pub max: Option<u64>,
    /// Only these messages, unless it is empty.
    pub ids: Vec<String>,
    /// Whether to only report what would move.
    pub dry_run: bool,
}

impl Redrive<'_> {
    /// Selects the rest after a page that took `taken` dead letters, of those before `end`.
    /// Returns whether there is a rest.
    pub fn advance(&mut self, end: Option<u64>, next: Option<(u32, u64)>, taken: usize) -> bool {
        // Without an end, a group that keeps failing would keep the walk going.
        self.end = self.end.or(end);
        self.max = self.max.map(|max| max.saturating_sub(taken as u64));
        let Some(next) = next.filter(|next| *next > self.from) else { return false };
        self.from = next;
        self.max != Some(0)
    }
}

/// Moves some dead letters back to their topics.
pub fn redrive(redrive: Redrive<'_>) -> Request<RedriveAnswer> {
    Request::json(select(own::REDRIVE_DEAD_LETTERS, redrive))
}

/// Lists some dead letters that were neither redriven nor dismissed.
pub fn dead_letters(selection: Redrive<'_>) -> Request<DeadLetterPage> {
    Request::json(select(own::LIST_DEAD_LETTERS, selection))
}

/// Marks some dead letters as dealt with.
pub fn dismiss(selection: Redrive<'_>) -> Request<DeadLetterPage> {
    Request::json(select(own::DISMISS_DEAD_LETTERS, selection))
}

fn select(code: i32, redrive: Redrive<'_>) -> Command {
    let fields = [
        ("consumerGroup", field(redrive.group)),
        ("queueId", field(redrive.from.0)),
        ("offset", field(redrive.from.1)),
        ("end", redrive.end.and_then(field)),
        ("max", redrive.max.and_then(field)),
        ("dryRun", field(true).filter(|_| redrive.dry_run)),
    ];
    let command = with_fields(code, &fields);
    match redrive.ids.is_empty() {
        true => command,
        false => command.with_json(&RedriveBody { ids: redrive.ids }),
    }
}

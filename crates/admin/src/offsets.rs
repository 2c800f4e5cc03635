//! The offsets of queues, and the groups' positions in them.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, Header, MessageQueue, OffsetResponseHeader, QueryConsumerOffsetRequestHeader,
    QueueRequestHeader, ResetOffsetRequestHeader, SearchOffsetRequestHeader,
    UpdateConsumerOffsetRequestHeader, queue_table,
};

use crate::request::{field, with_fields};
use crate::{Error, Request};

/// A value for each queue.
pub type ByQueue<T> = Vec<(MessageQueue, T)>;

/// The offsets of a queue.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueStats {
    /// The offset of its first message.
    pub min_offset: i64,
    /// The offset of its next message.
    pub max_offset: i64,
    /// When its last message was stored.
    pub last_update_timestamp: i64,
}

/// A group's position in a queue.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueOffsets {
    /// The offset of the queue's next message.
    pub broker_offset: i64,
    /// The group's committed offset.
    pub consumer_offset: i64,
}

fn offset(code: i32, header: &impl Header) -> Request<i64> {
    Request::new(Command::request(code).with_header(header), |answer| {
        Ok(answer.header::<OffsetResponseHeader>().map_err(Error::unreadable)?.offset)
    })
}

fn table<T: DeserializeOwned + 'static>(command: Command) -> Request<ByQueue<T>> {
    Request::new(command, |answer| {
        queue_table::read("offsetTable", &answer.body).map_err(Error::unreadable)
    })
}

/// Reads the offset of a queue's first message.
pub fn first(topic: &str, queue_id: i32) -> Request<i64> {
    offset(request::GET_MIN_OFFSET, &QueueRequestHeader { topic: topic.to_owned(), queue_id })
}

/// Reads the offset that a queue's next message gets.
pub fn next(topic: &str, queue_id: i32) -> Request<i64> {
    offset(request::GET_MAX_OFFSET, &QueueRequestHeader { topic: topic.to_owned(), queue_id })
}

/// Finds the first message that was stored at or after a time in Unix milliseconds.
pub fn at_time(topic: &str, queue_id: i32, timestamp: i64) -> Request<i64> {
    let topic = topic.to_owned();
    let header = SearchOffsetRequestHeader { topic, queue_id, timestamp, boundary_type: None };
    offset(request::SEARCH_OFFSET_BY_TIMESTAMP, &header)
}

/// Reads a group's committed offset, if it has ever read the queue.
pub fn committed(group: &str, topic: &str, queue_id: i32) -> Request<Option<i64>> {
    let header = QueryConsumerOffsetRequestHeader {
        consumer_group: group.to_owned(),
        topic: topic.to_owned(),
        queue_id,
        set_zero_if_not_found: Some(false),
    };
    offset(request::QUERY_CONSUMER_OFFSET, &header).unless(&[response::QUERY_NOT_FOUND])
}

/// Commits a group's offset.
pub fn commit(group: &str, topic: &str, queue_id: i32, commit_offset: i64) -> Request<()> {
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: group.to_owned(),
        topic: topic.to_owned(),
        queue_id,
        commit_offset,
    };
    Request::done(Command::request(request::UPDATE_CONSUMER_OFFSET).with_header(&header))
}

/// Moves a group to a time, in one queue or all, and reads its new offsets.
pub fn reset(
    group: &str,
    topic: &str,
    queue: Option<i32>,
    timestamp: i64,
) -> Request<ByQueue<i64>> {
    let header = ResetOffsetRequestHeader {
        topic: topic.to_owned(),
        group: group.to_owned(),
        timestamp,
        is_force: true,
        queue_id: Some(queue.unwrap_or(-1)),
        offset: None,
    };
    table(Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET).with_header(&header))
}

/// Reads the offsets of a topic's queues.
///
/// With `after_writes`, a Waybill broker first waits for the sends that are on their way to disk.
pub fn of_topic(topic: &str, after_writes: bool) -> Request<ByQueue<QueueStats>> {
    let fields = [("topic", field(topic)), ("waitForWrites", field(true).filter(|_| after_writes))];
    table(with_fields(request::GET_TOPIC_STATS_INFO, &fields))
}

/// Reads a group's positions in one topic or all.
pub fn of_group(group: &str, topic: Option<&str>) -> Request<ByQueue<QueueOffsets>> {
    let fields = [("consumerGroup", field(group)), ("topic", topic.and_then(field))];
    table(with_fields(request::GET_CONSUME_STATS, &fields))
}

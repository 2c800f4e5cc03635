//! Topics: look up, list, create, delete.

use waybill_protocol::remoting::codes::{own, own_response, request, response};
use waybill_protocol::remoting::removal::Purged;
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, DeleteTopicRequestHeader, GetTopicConfigRequestHeader,
    TopicConfig, TopicConfigTable, TopicRouteData, delayed_messages,
};

use crate::request::{field, with_fields};
use crate::{Error, Page, Request};

/// A topic as a broker reports it.
#[derive(Debug, Clone)]
pub struct StoredTopic {
    /// Its settings.
    pub config: TopicConfig,
    /// Its delayed messages that are not due. Only Waybill's brokers report this.
    pub delayed: Option<u64>,
    /// The broker's own retention. Only Waybill's brokers report this.
    pub broker_retention_hours: Option<i64>,
}

/// Reads a topic that must exist.
pub fn get(name: &str) -> Request<StoredTopic> {
    let header = GetTopicConfigRequestHeader { topic: name.to_owned(), lo: None };
    Request::new(Command::request(request::GET_TOPIC_CONFIG).with_header(&header), |answer| {
        let hours = answer.ext.get("fileReservedTime").and_then(|hours| hours.parse().ok());
        Ok(StoredTopic {
            config: answer.json().map_err(Error::unreadable)?,
            delayed: delayed_messages(&answer.ext),
            broker_retention_hours: hours,
        })
    })
}

/// Reads a topic, if it exists.
pub fn find(name: &str) -> Request<Option<StoredTopic>> {
    get(name).unless(&[response::TOPIC_NOT_EXIST])
}

/// Lists a page of topics from a position on, or all of them without one.
pub fn list(from: Option<usize>) -> Request<Page<TopicConfig>> {
    let command = with_fields(request::GET_ALL_TOPIC_CONFIG, &[("topicSeq", from.and_then(field))]);
    Request::new(command, |answer| {
        let table: TopicConfigTable = answer.json().map_err(Error::unreadable)?;
        Ok(Page::new(table.topic_config_table.into_values().collect(), &answer, "totalTopicNum"))
    })
}

/// Creates or updates a topic. Its attributes change as `changes` says, whatever `wanted` has; see
/// [`waybill_protocol::topic::changes`].
pub fn put(wanted: &TopicConfig, changes: String) -> Request<()> {
    let header = CreateTopicRequestHeader {
        topic: wanted.topic_name.clone(),
        default_topic: "TBW102".to_owned(),
        read_queue_nums: wanted.read_queue_nums,
        write_queue_nums: wanted.write_queue_nums,
        perm: wanted.perm,
        topic_filter_type: wanted.topic_filter_type.clone(),
        topic_sys_flag: Some(wanted.topic_sys_flag),
        order: wanted.order,
        attributes: Some(changes),
        force: None,
    };
    Request::done(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header))
}

/// Deletes a topic, if it exists, with its messages.
///
/// With `only_empty`, a topic that has messages stays, and the result is `None`. Older brokers
/// ignore that flag.
pub fn delete(name: &str, only_empty: bool) -> Request<Option<()>> {
    let only_if_empty = only_empty.then_some(true);
    let header = DeleteTopicRequestHeader { topic: name.to_owned(), only_if_empty };
    Request::done(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header))
        .unless(&[own_response::TOPIC_NOT_EMPTY])
}

/// Removes a topic's queued messages, or those stored before a time. A dry run counts them.
///
/// With the [`Purged::ends`] of a dry run, the messages that have arrived since then stay.
pub fn purge(
    name: &str,
    before_ms: Option<i64>,
    ends: Option<&[u64]>,
    dry_run: bool,
) -> Request<Purged> {
    let ends = ends.map(|ends| Vec::from_iter(ends.iter().map(u64::to_string)).join(","));
    let fields = [
        ("topic", field(name)),
        ("storedBefore", before_ms.and_then(field)),
        ("ends", ends),
        ("dryRun", field(true).filter(|_| dry_run)),
    ];
    Request::json(with_fields(own::PURGE_TOPIC, &fields))
}

/// Counts a topic's readable queues at this broker. Any user of the topic may ask.
pub fn read_queues(name: &str) -> Request<usize> {
    let fields =
        [("topic", field(name)), (waybill_protocol::remoting::THIS_BROKER_ONLY, field(true))];
    Request::new(with_fields(request::GET_ROUTEINFO_BY_TOPIC, &fields), |answer| {
        let route: TopicRouteData = answer.json().map_err(Error::unreadable)?;
        let most = route.queue_datas.iter().map(|queues| queues.read_queue_nums).max();
        Ok(most.and_then(|most| usize::try_from(most).ok()).unwrap_or(0))
    })
}

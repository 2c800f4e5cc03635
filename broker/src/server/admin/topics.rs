//! Topics: create, change, delete, look up.

use std::collections::BTreeSet;

use futures::future::join_all;
use waybill_ops::access::Operation;
use waybill_protocol::internal::UNCREATED;
use waybill_protocol::internal::transient::is_transient;
use waybill_protocol::names::{is_system_topic, retry_topic_of_group};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, DELAYED_MESSAGES, DeleteTopicRequestHeader,
    GetTopicConfigRequestHeader, JsonBody, TopicConfig, TopicConfigList, TopicConfigTable,
    TopicList,
};

use super::paging;
use crate::Broker;
use crate::core::state::catalog::apply_attributes;
use crate::error::BrokerError;
use crate::server::access::visibility;
use crate::server::{
    HandlerResult, bounded_body, homes, is_from_rocketmq, ok, ok_json, required_field, route,
};

/// The topics or groups of a list that share one write to disk.
pub(super) const CREATED_AT_ONCE: usize = 64;

pub(crate) async fn create(broker: &Broker, command: &Command) -> HandlerResult {
    let header: CreateTopicRequestHeader = command.header()?;
    let name = header.topic.clone();
    let make = |old: Option<&TopicConfig>| {
        let changes = header.attributes.as_deref().unwrap_or_default();
        let attributes = apply_attributes(old.map(|old| &old.attributes), changes)?;
        Ok(TopicConfig {
            topic_name: header.topic,
            read_queue_nums: header.read_queue_nums,
            write_queue_nums: header.write_queue_nums,
            perm: header.perm,
            topic_filter_type: header.topic_filter_type,
            topic_sys_flag: header.topic_sys_flag.unwrap_or(0),
            order: header.order,
            attributes,
        })
    };
    broker.core().manage.put_topic(&name, make).await?;
    Ok(ok())
}

/// UPDATE_AND_CREATE_TOPIC_LIST. One invalid entry rejects the whole list.
pub(crate) async fn create_all(broker: &Broker, command: &Command) -> HandlerResult {
    let list = TopicConfigList::from_json(bounded_body(command)?)?.topic_config_list;
    let (core, mut names) = (broker.core(), BTreeSet::new());
    for entry in &list {
        let name = &entry.topic_name;
        let reject = |reason: String| {
            BrokerError::InvalidParameter(format!("topic[{name}]: {reason}; nothing was changed"))
        };
        if !names.insert(name) {
            return Err(reject("it is listed twice".into()));
        }
        let old = core.state.catalog().topic(name);
        let old = old.as_ref().map(|old| &old.config);
        let checked =
            apply_entry(old, entry).and_then(|wanted| core.manage.check_topic(old, &wanted));
        checked.map_err(|error| reject(error.to_string()))?;
    }
    for part in list.chunks(CREATED_AT_ONCE) {
        let mut puts = Vec::new();
        for entry in part {
            puts.push(core.manage.put_topic(&entry.topic_name, |old| apply_entry(old, entry)));
        }
        join_all(puts).await.into_iter().try_for_each(|put| put.map(drop))?;
        tokio::task::yield_now().await;
    }
    Ok(ok())
}

/// Returns the settings for an entry of a list, whose attributes are changes: `+key` or `-key`.
fn apply_entry(old: Option<&TopicConfig>, entry: &TopicConfig) -> Result<TopicConfig, BrokerError> {
    let change = |(key, value): (&String, &String)| match key.starts_with('-') {
        true => format!("{key},"),
        false => format!("+{}={value},", key.trim_start_matches('+')),
    };
    let changes: String = entry.attributes.iter().map(change).collect();
    let attributes = apply_attributes(old.map(|old| &old.attributes), &changes)?;
    Ok(TopicConfig { attributes, ..entry.clone() })
}

pub(crate) async fn delete(broker: &Broker, command: &Command) -> HandlerResult {
    let header: DeleteTopicRequestHeader = command.header()?;
    match header.only_if_empty {
        Some(true) => broker.core().manage.delete_empty_topic(&header.topic).await?,
        _whatever_it_has => broker.core().manage.delete_topic(&header.topic).await?,
    }
    homes::release_if_deleted(broker, &header.topic).await;
    Ok(ok())
}

/// DELETE_TOPIC_IN_BROKER_LIST. A missing topic counts as deleted, so the request can be repeated.
pub(crate) async fn delete_all(broker: &Broker, command: &Command) -> HandlerResult {
    for name in listed_names(command, "topicList")? {
        broker.core().manage.delete_topic(&name).await?;
    }
    Ok(ok())
}

/// Returns the names in a field of the body. There must be some, and none may be blank.
pub(super) fn listed_names(command: &Command, field: &str) -> Result<Vec<String>, BrokerError> {
    let body: Option<serde_json::Value> = serde_json::from_slice(bounded_body(command)?).ok();
    let names = body.and_then(|mut body| {
        serde_json::from_value::<Vec<String>>(body.get_mut(field)?.take()).ok()
    });
    let is_valid =
        |names: &Vec<String>| !names.is_empty() && names.iter().all(|one| !one.trim().is_empty());
    names.filter(is_valid).ok_or_else(|| {
        BrokerError::InvalidParameter(format!("expected a JSON body with names in {field}"))
    })
}

pub(crate) fn get(broker: &Broker, command: &Command) -> HandlerResult {
    let header: GetTopicConfigRequestHeader = command.header()?;
    let core = broker.core();
    let Some(topic) = core.state.catalog().topic(&header.topic) else {
        let future = match is_from_rocketmq(command) {
            true => route::client_topic(broker, &header.topic),
            // Sidecars set `lo`, and need the message type before the first send.
            false if header.lo == Some(true) => route::topic(broker, &header.topic).map(uncreated),
            false => Err(BrokerError::TopicNotFound(header.topic)),
        };
        return future.map(|config| ok_json(&config));
    };
    let mut answer = ok_json(&topic.config);
    // Waybill fields for `waybill topic describe`.
    answer.ext.set_number(DELAYED_MESSAGES, core.append.delayed(&topic));
    answer.ext.set_number("fileReservedTime", broker.effective_config().file_reserved_time);
    Ok(answer)
}

/// A transient topic needs no mark, since its name says what a sender wants.
fn uncreated(mut config: TopicConfig) -> TopicConfig {
    if !is_transient(&config.topic_name) {
        config.attributes.insert(UNCREATED.to_owned(), "true".to_owned());
    }
    config
}

pub(crate) fn all(broker: &Broker, command: &Command) -> HandlerResult {
    let mut topics = broker.core().state.catalog().topics();
    let is_visible = visibility(broker, command, Operation::SeeTopic);
    topics.retain(|topic| is_visible(&topic.config.topic_name));
    let page = topics[paging::range(command, "topicSeq", "maxTopicNum", topics.len())?].iter();
    let mut answer = ok_json(&TopicConfigTable {
        topic_config_table: page
            .map(|topic| (topic.config.topic_name.clone(), topic.config.clone()))
            .collect(),
        data_version: paging::version(topics.iter().map(|topic| topic.id)),
    });
    answer.ext.set_number("totalTopicNum", topics.len());
    Ok(answer)
}

pub(crate) fn names(broker: &Broker, command: &Command) -> Command {
    let core = broker.core();
    let mut topic_list: Vec<_> =
        core.state.catalog().topics().iter().map(|topic| topic.config.topic_name.clone()).collect();
    if is_from_rocketmq(command) {
        // Tools find groups by their retry topics, which gRPC consumers never create.
        let retries =
            core.inspect.topics_by_group(None).into_keys().map(|one| retry_topic_of_group(&one));
        topic_list
            .extend(retries.filter(|one| route::uncreated_topic(broker, command, one).is_some()));
    }
    ok_json(&TopicList { topic_list, ..TopicList::default() })
}

/// GET_TOPICS_BY_CLUSTER.
pub(crate) fn of_cluster(broker: &Broker, command: &Command) -> HandlerResult {
    let is_own = required_field(command, "cluster")? == broker.config().broker_cluster_name;
    Ok(if is_own { names(broker, command) } else { ok_json(&TopicList::default()) })
}

/// Lists the topics that tools hide from users.
pub(crate) fn system(broker: &Broker) -> Command {
    let (config, topics) = (broker.config(), broker.core().state.catalog().topics());
    let stored = topics.iter().map(|topic| &topic.config.topic_name);
    let names = stored.filter(|name| is_system_topic(name));
    let topic_list =
        names.chain([&config.broker_cluster_name, &config.broker_name]).cloned().collect();
    ok_json(&TopicList { topic_list, ..TopicList::default() })
}

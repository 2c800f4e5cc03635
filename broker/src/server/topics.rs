//! Topics: create, change, delete, look up.

use waybill_protocol::names::is_system_topic;
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, DELAYED_MESSAGES, DeleteTopicRequestHeader,
    GetTopicConfigRequestHeader, TopicConfig, TopicConfigTable, TopicList,
};

use super::{HandlerResult, ok, ok_json, required_field, route};
use crate::Broker;
use crate::core::topics::catalog::apply_attributes;
use crate::error::BrokerError;

pub(super) async fn create(broker: &Broker, command: &Command) -> HandlerResult {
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
    broker.core().put_topic(&name, make).await?;
    Ok(ok())
}

pub(super) async fn delete(broker: &Broker, command: &Command) -> HandlerResult {
    let header: DeleteTopicRequestHeader = command.header()?;
    match header.only_if_empty {
        Some(true) => broker.core().delete_empty_topic(&header.topic).await?,
        _whatever_it_has => broker.core().delete_topic(&header.topic).await?,
    }
    Ok(ok())
}

pub(super) fn get(broker: &Broker, command: &Command) -> HandlerResult {
    let header: GetTopicConfigRequestHeader = command.header()?;
    let core = broker.core();
    let Some(topic) = core.catalog().topic(&header.topic) else {
        // Sidecars and Apache's proxy set `lo`, and need the message type before the first send.
        return match header.lo {
            Some(true) => route::topic(broker, &header.topic).map(|config| ok_json(&config)),
            _other => Err(BrokerError::TopicNotFound(header.topic)),
        };
    };
    let mut answer = ok_json(&topic.config);
    // Waybill fields for `waybill topic describe`.
    answer.ext.set_number(DELAYED_MESSAGES, core.delayed(&topic));
    answer.ext.set_number("fileReservedTime", broker.effective_config().file_reserved_time);
    Ok(answer)
}

pub(super) fn all(broker: &Broker) -> Command {
    let topics = broker.core().catalog().topics();
    let total = topics.len();
    let topic_config_table = topics
        .iter()
        .map(|topic| (topic.config.topic_name.clone(), topic.config.clone()))
        .collect();
    let mut answer =
        ok_json(&TopicConfigTable { topic_config_table, ..TopicConfigTable::default() });
    answer.ext.set("totalTopicNum", total.to_string());
    answer
}

pub(super) fn names(broker: &Broker) -> Command {
    let topic_list = broker
        .core()
        .catalog()
        .topics()
        .iter()
        .map(|topic| topic.config.topic_name.clone())
        .collect();
    ok_json(&TopicList { topic_list, ..TopicList::default() })
}

/// GET_TOPICS_BY_CLUSTER.
pub(super) fn of_cluster(broker: &Broker, command: &Command) -> HandlerResult {
    let is_own = required_field(command, "cluster")? == broker.config().broker_cluster_name;
    Ok(if is_own { names(broker) } else { ok_json(&TopicList::default()) })
}

/// Lists the topics that tools hide from users.
pub(super) fn system(broker: &Broker) -> Command {
    let (config, topics) = (broker.config(), broker.core().catalog().topics());
    let stored = topics.iter().map(|topic| &topic.config.topic_name);
    let names = stored.filter(|name| is_system_topic(name));
    let topic_list =
        names.chain([&config.broker_cluster_name, &config.broker_name]).cloned().collect();
    ok_json(&TopicList { topic_list, ..TopicList::default() })
}

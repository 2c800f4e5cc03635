//! LITE_SUBSCRIPTION_CTL, and the requests of mqadmin's six commands for lite topics.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use waybill_protocol::remoting::codes::{canonical, request};
use waybill_protocol::remoting::{Command, JsonBody, LiteLag, LiteSubscriptions};

use super::pop::number;
use super::{HandlerResult, Peer, ok, required_field};
use crate::core::inspect::lite::{LiteGroupView, ParentView};
use crate::error::BrokerError;
use crate::{Broker, limits};

/// The defaults for the names that getLiteClientInfo and getLiteGroupInfo list.
const CLIENT_NAMES: usize = 1_000;
const TOP_NAMES: usize = 20;

pub(super) async fn subscribe(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let (bytes, max) = (command.body.len(), limits::BATCH_BODY_BYTES_MAX);
    if bytes > max {
        let reason = format!("the body has {bytes} bytes, the limit is {max}");
        return Err(BrokerError::InvalidParameter(reason));
    }
    let changes = LiteSubscriptions::from_json(&command.body)?.subscription_set;
    if changes.is_empty() {
        return Err(BrokerError::IllegalOperation("subscriptionSet is empty".into()));
    }
    for change in &changes {
        broker.core().receive.change_lite_subscription(change, &peer.channel).await?;
    }
    Ok(ok())
}

/// Handles a request from mqadmin.
pub(super) fn describe(broker: &Broker, command: &Command) -> HandlerResult {
    let body = match canonical(command.code) {
        request::GET_BROKER_LITE_INFO => of_broker(broker)?,
        request::GET_PARENT_TOPIC_INFO => of_parent(broker, required_field(command, "topic")?)?,
        request::GET_LITE_TOPIC_INFO => of_lite_topic(broker, command)?,
        request::GET_LITE_CLIENT_INFO => of_client(broker, command)?,
        _ => of_group(broker, command)?,
    };
    Ok(ok().with_body(body.to_string()))
}

pub(super) fn dispatch_again(broker: &Broker, command: &Command) -> HandlerResult {
    broker.core().inspect.offer_lite_topics(required_field(command, "group")?)?;
    Ok(ok())
}

fn group_names(parent: &ParentView) -> Vec<&str> {
    parent.groups.iter().map(|group| group.group.as_str()).collect()
}

fn of_broker(broker: &Broker) -> Result<Value, BrokerError> {
    let (parents, config) = (broker.core().inspect.lite_parents()?, broker.effective_config());
    let sum = |count: fn(&LiteGroupView) -> usize| -> usize {
        parents.iter().flat_map(|parent| &parent.groups).map(count).sum()
    };
    let lite_topics: u64 = parents.iter().map(|parent| parent.lite_topics).sum();
    let minutes = parents.iter().map(|it| (&it.topic, it.expiration_minutes.unwrap_or(-1)));
    let groups = parents.iter().map(|it| (&it.topic, group_names(it)));
    let (minutes, groups) = (BTreeMap::from_iter(minutes), BTreeMap::from_iter(groups));
    let max =
        if config.enable_lmq_quota { config.max_lmq_consume_queue_num } else { i32::MAX as u64 };
    Ok(json!({
        "storeType": "waybill",
        "maxLmqNum": max,
        "currentLmqNum": lite_topics,
        "liteSubscriptionCount": sum(|group| group.subscriptions),
        "orderInfoCount": sum(|group| group.open_messages),
        // Lite topics and positions are on disk, and in no table.
        "cqTableSize": 0,
        "offsetTableSize": 0,
        "eventMapSize": sum(|group| group.members),
        "topicMeta": minutes,
        "groupMeta": groups,
    }))
}

fn of_parent(broker: &Broker, topic: &str) -> Result<Value, BrokerError> {
    let parent = broker.core().inspect.lite_parent(topic)?;
    let all: u64 =
        broker.core().inspect.lite_parents()?.iter().map(|parent| parent.lite_topics).sum();
    Ok(json!({
        "topic": topic,
        "ttl": parent.expiration_minutes.unwrap_or(-1),
        "groups": group_names(&parent),
        "lmqNum": all,
        "liteTopicCount": parent.lite_topics,
    }))
}

fn of_lite_topic(broker: &Broker, command: &Command) -> Result<Value, BrokerError> {
    let topic = required_field(command, "parentTopic")?;
    let name = required_field(command, "liteTopic")?;
    let view = broker.core().inspect.lite_topic(topic, name)?;
    let subscribers = view.subscribers.iter();
    let subscribers: Vec<_> =
        subscribers.map(|(client, group)| json!({"clientId": client, "group": group})).collect();
    Ok(json!({
        "parentTopic": topic,
        "liteTopic": name,
        "subscriber": subscribers,
        "topicOffset": {
            "minOffset": view.min_offset,
            "maxOffset": view.max_offset,
            "lastUpdateTimestamp": view.last_ms,
        },
        "shardingToBroker": view.max_offset > 0,
    }))
}

fn of_client(broker: &Broker, command: &Command) -> Result<Value, BrokerError> {
    let (topic, group) =
        (required_field(command, "parentTopic")?, required_field(command, "group")?);
    let client = required_field(command, "clientId")?;
    let max = number(command.ext.get("maxCount")).unwrap_or(CLIENT_NAMES);
    let member = broker.core().inspect.lite_member((group, topic), client, max)?;
    let member = member.as_ref();
    Ok(json!({
        "parentTopic": topic,
        "group": group,
        "clientId": client,
        "lastAccessTime": member.map_or(-1, |member| member.seen_ms),
        "lastConsumeTime": member.and_then(|member| member.received_ms).unwrap_or(-1),
        "liteTopicCount": member.map_or(0, |member| member.count),
        "liteTopicSet": member.map(|member| member.names.clone()).unwrap_or_default(),
    }))
}

fn of_group(broker: &Broker, command: &Command) -> Result<Value, BrokerError> {
    let (core, group) = (broker.core(), required_field(command, "group")?);
    let only = command.ext.get("liteTopic").filter(|name| !name.is_empty());
    let top = number(command.ext.get("topK")).filter(|top| *top > 0).unwrap_or(TOP_NAMES);
    let detail = core.inspect.lite_group(group, only)?;
    let mut oldest: Vec<&LiteLag> = detail.lags.iter().filter(|lag| lag.lag_count > 0).collect();
    oldest.sort_by_key(|lag| lag.earliest_unconsumed_timestamp);
    let mut body = json!({
        "group": group,
        "parentTopic": detail.parent_topic,
        "liteTopic": only,
        "totalLagCount": detail.lags.iter().map(|lag| lag.lag_count).sum::<u64>(),
        "earliestUnconsumedTimestamp": oldest.first().map_or(-1, |it| it.earliest_unconsumed_timestamp),
    });
    if let Some(name) = only {
        let view = core.inspect.lite_topic(&detail.parent_topic, name)?;
        let finished = detail.lags.first().map_or(0, |lag| lag.consumer_offset);
        body["liteTopicOffsetWrapper"] = json!({
            "brokerOffset": view.max_offset,
            "consumerOffset": finished,
            "lastTimestamp": view.last_ms,
        });
    } else {
        body["lagCountTopK"] = json!(detail.lags.iter().take(top).collect::<Vec<_>>());
        body["lagTimestampTopK"] = json!(oldest.iter().take(top).collect::<Vec<_>>());
    }
    Ok(body)
}

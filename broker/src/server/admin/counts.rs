//! Requests for consumer progress and message counts.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::json;
use waybill_protocol::blocked::ONLY_UNFINISHED;
use waybill_protocol::remoting::admin::{CountAnswer, GroupCounts};
use waybill_protocol::remoting::{
    Command, FOR_SCALER, GetConsumeStatsRequestHeader, MessageQueue, TopicRequestHeader,
    queue_table,
};

use crate::Broker;
use crate::core::QueueStats;
use crate::error::BrokerError;
use crate::limits;
use crate::rates::{MINUTE_MS, Subject};
use crate::server::{
    HandlerResult, check_response_size, is_from_rocketmq, ok, ok_json, required_field, route,
    selector_field,
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TopicOffset {
    max_offset: u64,
    min_offset: u64,
    last_update_timestamp: i64,
}

/// COUNT_MESSAGES, a Waybill request used by `waybill group describe` and the operator.
pub(crate) fn messages(broker: &Broker, command: &Command) -> HandlerResult {
    if command.ext.get(ONLY_UNFINISHED) == Some("true") {
        return Ok(unfinished_groups(broker));
    }
    let only = selector_field(command, "consumerGroup")?;
    if let (Some(group), Some("true")) = (only, command.ext.get(FOR_SCALER)) {
        broker.core().receive.note_scaler(group);
    }
    let mut groups = broker.core().inspect.counts(only, selector_field(command, "topic")?)?;
    let (mut rows, all) = (0, groups.len());
    groups.retain(|group| {
        rows += 1 + group.topics.len();
        rows <= limits::COUNTS_MAX
    });
    let truncated = groups.len() < all;
    let groups = groups.into_iter().map(|counts| {
        let members = broker.core().inspect.count_members(&counts.group, broker);
        GroupCounts { members, ..counts }
    });
    let answer = CountAnswer { groups: groups.collect(), truncated };
    Ok(super::explain::counts(broker, command, only, answer))
}

fn unfinished_groups(broker: &Broker) -> Command {
    let names = broker.core().inspect.unfinished_groups();
    let truncated = names.len() > limits::COUNTS_MAX;
    let named = |group| GroupCounts { group, ..GroupCounts::default() };
    let groups = names.into_iter().take(limits::COUNTS_MAX).map(named).collect();
    ok_json(&CountAnswer { groups, truncated })
}

/// COUNT_LEFT, a Waybill request that the operator sends before it removes a broker.
pub(crate) fn drain_report(broker: &Broker, command: &Command) -> HandlerResult {
    let inspect = &broker.core().inspect;
    let mut left = inspect.drain_report();
    broker.core().schedules.add_to(&mut left);
    crate::server::homes::add_to(broker, &mut left);
    if command.ext.get("transfers") == Some("true") {
        inspect.add_read_results(&mut left);
        broker.core().manage.add_unsent_ids(&mut left)?;
    }
    Ok(ok_json(&left))
}

/// GET_CONSUME_STATS.
pub(crate) async fn consume_stats(broker: &Broker, command: &Command) -> HandlerResult {
    let GetConsumeStatsRequestHeader { consumer_group: group, topic, .. } = command.header()?;
    let core = broker.core();
    // Tools send this to all brokers, including those without the group or the topic.
    let may_be_absent = is_from_rocketmq(command);
    if !may_be_absent && core.state.catalog().group(&group).is_none() {
        return Err(BrokerError::GroupNotFound(group));
    }
    let named = command.ext.get("topicList").filter(|list| !list.is_empty()).or(topic.as_deref());
    let topics: BTreeSet<String> = match named.filter(|names| !names.is_empty()) {
        Some(names) if names.split(';').nth(limits::COUNTS_MAX).is_some() => {
            let reason = format!("topicList has more than {} topics", limits::COUNTS_MAX);
            return Err(BrokerError::InvalidParameter(reason));
        }
        Some(names) => names.split_terminator(';').map(str::to_owned).collect(),
        None => core.inspect.topics_by_group(Some(&group)).into_values().flatten().collect(),
    };
    let mut progress = ConsumeTotals::for_caller(command);
    for topic in &topics {
        match progress.add(broker, &group, topic).await {
            Err(BrokerError::TopicNotFound(_) | BrokerError::GroupNotFound(_)) if may_be_absent => {
            }
            result => result?,
        }
    }
    Ok(ok().with_body(progress.encode()?))
}

/// GET_BROKER_CONSUME_STATS.
pub(crate) async fn all_consume_stats(broker: &Broker, command: &Command) -> HandlerResult {
    let (core, only_ordered) = (broker.core(), command.ext.get("isOrder") == Some("true"));
    let (mut groups, mut bytes, mut lag, mut in_flight) = (Vec::new(), 0, 0, 0);
    for (group, topics) in core.inspect.topics_by_group(None) {
        let mut tables = Vec::new();
        for topic in &topics {
            if only_ordered
                && !core.state.catalog().topic(topic).is_some_and(|one| one.config.order)
            {
                continue;
            }
            let mut progress = ConsumeTotals::for_caller(command);
            match progress.add(broker, &group, topic).await {
                // It was deleted while this request ran.
                Err(BrokerError::TopicNotFound(_) | BrokerError::GroupNotFound(_)) => continue,
                result => result?,
            }
            for (_, queue) in &progress.queues {
                lag += queue.broker_offset.saturating_sub(queue.consumer_offset);
                in_flight += queue.pull_offset.saturating_sub(queue.consumer_offset);
            }
            let table = progress.encode()?;
            bytes += table.len();
            check_response_size(bytes)?;
            tables.push(table);
        }
        groups.push(format!("{{{}:[{}]}}", json!(group), tables.join(",")));
    }
    // The tables are not standard JSON, so serde cannot nest them.
    let (address, groups) = (json!(broker.announced_address()), groups.join(","));
    let totals = format!(r#""totalDiff":{lag},"totalInflightDiff":{in_flight}"#);
    Ok(ok()
        .with_body(format!(r#"{{"brokerAddr":{address},"consumeStatsList":[{groups}],{totals}}}"#)))
}

/// A group's position and rate of deliveries in some topics.
struct ConsumeTotals {
    /// Whether the caller takes differences of offsets for counts, as RocketMQ's tools do.
    subtracts: bool,
    queues: Vec<(MessageQueue, QueueStats)>,
    per_second: f64,
}

impl ConsumeTotals {
    fn for_caller(command: &Command) -> Self {
        Self { subtracts: is_from_rocketmq(command), queues: Vec::new(), per_second: 0.0 }
    }

    async fn add(&mut self, broker: &Broker, group: &str, topic: &str) -> Result<(), BrokerError> {
        /// The least size of an encoded queue.
        const QUEUE_BYTES: usize = 100;
        let queues = broker.core().inspect.consume_stats(group, Some(topic))?;
        for (_, queue, stats) in queues {
            let stats = if self.subtracts { stats.without_finished() } else { stats };
            self.queues.push((queue_of(broker, topic, queue), stats));
            tokio::task::coop::consume_budget().await;
        }
        let subject = Subject::Delivered(topic.to_owned(), group.to_owned());
        self.per_second += broker.rates.lock().per_second(&subject, MINUTE_MS);
        check_response_size(self.queues.len() * QUEUE_BYTES)
    }

    fn encode(&self) -> Result<String, BrokerError> {
        let rate = json!(self.per_second).to_string();
        Ok(queue_table::write("offsetTable", &self.queues, &[("consumeTps", &rate)])?)
    }
}

/// GET_TOPIC_STATS_INFO.
pub(crate) async fn topic_stats(broker: &Broker, command: &Command) -> HandlerResult {
    // Set by `waybill import`. Other callers get an answer even if the disk hangs.
    if command.ext.get("waitForWrites").is_some() {
        let commit = broker.core().state.store().barrier();
        commit.await?;
    }
    let header: TopicRequestHeader = command.header()?;
    let queues = match route::uncreated_topic(broker, command, &header.topic) {
        Some(topic) => (0..topic.read_queue_nums.cast_unsigned()).map(|id| (id, 0, 0, 0)).collect(),
        None => broker.core().inspect.topic_stats(&header.topic)?,
    };
    let rows: Vec<_> = queues
        .into_iter()
        .map(|(queue, min_offset, max_offset, last_update_timestamp)| {
            let offset = TopicOffset { max_offset, min_offset, last_update_timestamp };
            (queue_of(broker, &header.topic, queue), offset)
        })
        .collect();
    let rate = broker.rates.lock().per_second(&Subject::Sent(header.topic), MINUTE_MS);
    let rate = json!(rate).to_string();
    Ok(ok().with_body(queue_table::write("offsetTable", &rows, &[("topicPutTps", &rate)])?))
}

/// QUERY_TOPIC_CONSUME_BY_WHO: the groups that have read the topic or subscribe to it.
pub(crate) fn groups_of(broker: &Broker, command: &Command) -> HandlerResult {
    let header: TopicRequestHeader = command.header()?;
    let groups = match route::uncreated_topic(broker, command, &header.topic) {
        Some(_) => Vec::new(),
        None => broker.core().inspect.groups_of(&header.topic)?,
    };
    let mut names: BTreeSet<_> = groups.iter().map(|one| one.config.group_name.clone()).collect();
    for (group, topic) in broker.clients().subscribed_topics() {
        if topic == header.topic && broker.core().state.catalog().group(group).is_some() {
            names.insert(group.to_owned());
        }
    }
    json_body(&json!({ "groupList": names }))
}

/// QUERY_CONSUME_TIME_SPAN. As in Apache, the time of a missing message is -1.
pub(crate) fn time_spans(broker: &Broker, command: &Command) -> HandlerResult {
    let (topic, group) = (required_field(command, "topic")?, required_field(command, "group")?);
    let (core, mut spans) = (broker.core(), Vec::new());
    for (queue, min, end, _) in core.inspect.topic_stats(topic)? {
        let done = match core.receive.consumer_offset(group, topic, queue) {
            Err(BrokerError::GroupNotFound(_)) => None,
            done => done?,
        };
        let next = done.unwrap_or(min).max(min);
        let time = |offset: u64| core.inspect.store_time(topic, queue, offset.max(min));
        spans.push(json!({
            "messageQueue": queue_of(broker, topic, queue),
            "minTimeStamp": time(min)?.unwrap_or(-1),
            "maxTimeStamp": time(end.saturating_sub(1))?.unwrap_or(-1),
            "consumeTimeStamp": time(next.saturating_sub(1))?.unwrap_or(-1),
            "delayTime": time(next)?.map_or(0, |stored| core.state.date().saturating_sub(stored)),
        }));
    }
    json_body(&json!({ "consumeTimeSpanSet": spans }))
}

/// QUERY_TOPICS_BY_CONSUMER.
pub(crate) fn topics_of(broker: &Broker, command: &Command) -> HandlerResult {
    let counts = broker.core().inspect.counts(Some(required_field(command, "group")?), None)?;
    let topics = counts.iter().flat_map(|group| &group.topics);
    json_body(&json!({ "topicList": topics.map(|one| &one.topic).collect::<Vec<_>>() }))
}

fn queue_of(broker: &Broker, topic: &str, queue: u32) -> MessageQueue {
    MessageQueue {
        broker_name: broker.name().to_owned(),
        queue_id: queue.cast_signed(),
        topic: topic.to_owned(),
    }
}

pub(crate) fn json_body(value: &impl Serialize) -> HandlerResult {
    let body =
        serde_json::to_vec(value).map_err(|error| BrokerError::Internal(error.to_string()))?;
    Ok(ok().with_body(body))
}

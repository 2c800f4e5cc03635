//! Adapts the sends and reads of remoting clients to what they expect from Apache's broker.

use bytes::Bytes;
use waybill_protocol::message::{properties, sys_flag};
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::{Command, SendMessageResponseHeader};

use super::is_from_rocketmq;
use crate::config::BrokerConfig;
use crate::core::Send;
use crate::error::BrokerError;
use crate::{Broker, limits};

/// Adds Apache's properties, creates an implicit topic, and routes retries sent as messages.
///
/// `retries` is the client's own limit, if it has one.
pub(super) async fn adapt(
    broker: &Broker,
    send: &mut Send,
    is_batch: bool,
    retries: Option<i32>,
) -> Result<(), BrokerError> {
    send.messages.iter().try_for_each(|message| check_supported(&message.properties))?;
    let (core, config) = (broker.core(), broker.effective_config());
    core.append.check_priority(send)?;
    // A substring search is faster than parsing.
    if send.messages.iter().any(|message| message.properties.contains(properties::LITE_TOPIC)) {
        core.append.check_lite_send(send)?;
    }
    if config.route_uncreated_topics {
        // The client chose its queue from a route with the broker's default number of queues.
        send.default_queues = 0;
    }
    let is_retry = send.topic.starts_with(RETRY_PREFIX);
    if is_retry {
        // Clients before 4.6.1 send a failed message back with the flag of its past transaction.
        send.sys_flag &= !sys_flag::TRANSACTION_PREPARED;
    }
    // Apache stores the items of a batch as they are. A retry names its retry topic as its real
    // one even if it becomes a dead letter below, so that a redrive looks at RETRY_TOPIC.
    if !is_batch {
        add_properties(send, &config);
    }
    match is_retry {
        true => route_retry(broker, send, retries).await,
        false => core.state.create_system_topic(&send.topic).await,
    }
}

/// Returns the response to a successful send.
pub(super) fn sent(broker: &Broker, header: &SendMessageResponseHeader) -> Command {
    let mut answer = super::ok_with(header);
    for (name, value) in trace_settings(&broker.effective_config()) {
        answer.ext.set(name, value);
    }
    answer
}

/// Returns the properties from which clients learn whether to trace, and which region to name.
pub(super) fn trace_settings(config: &BrokerConfig) -> [(&'static str, &str); 2] {
    let is_on = if config.trace_on { "true" } else { "false" };
    [(properties::MSG_REGION, config.region_id.as_str()), (properties::TRACE_ON, is_on)]
}

/// Returns encoded messages of a topic in the form that the sender of `request` expects.
pub(super) fn shown(broker: &Broker, request: &Command, topic: &str, body: Bytes) -> Bytes {
    match is_from_rocketmq(request) {
        true => broker.core().inspect.as_at_apache(topic, None, body),
        false => body,
    }
}

pub(super) fn is_half(send: &Send) -> bool {
    send.sys_flag & sys_flag::TRANSACTION == sys_flag::TRANSACTION_PREPARED
}

/// Returns the name of the property that requests a delay, if any.
pub(super) fn delayed_by(raw: &str) -> Option<&'static str> {
    if !raw.contains("DEL") {
        return None;
    }
    let timed =
        [properties::TIMER_DELIVER_MS, properties::TIMER_DELAY_MS, properties::TIMER_DELAY_SEC];
    let level = properties::get(raw, properties::DELAY);
    if level.is_some_and(|level| level != "0" && !level.starts_with('-')) {
        Some(properties::DELAY)
    } else {
        timed.into_iter().find(|name| properties::get(raw, name).is_some())
    }
}

fn check_supported(raw: &str) -> Result<(), BrokerError> {
    let name = properties::INNER_MULTI_DISPATCH;
    // A substring search is faster than parsing.
    if raw.contains(name) && properties::get(raw, name).is_some() {
        return Err(BrokerError::Illegal(format!(
            "Waybill has no light message queues; send the message without the property {name}"
        )));
    }
    Ok(())
}

/// Redirects a retry to the dead-letter topic once its attempts are used up.
async fn route_retry(
    broker: &Broker,
    send: &mut Send,
    retries: Option<i32>,
) -> Result<(), BrokerError> {
    let core = broker.core();
    let group =
        send.topic.strip_prefix(RETRY_PREFIX).and_then(|name| core.state.catalog().group(name));
    let Some(group) = group else { return Ok(()) };
    // Orderly consumers retry locally, and some do not count the last attempt.
    let unreported = i32::from(broker.clients().locks.has_any(group.id));
    let own = group.own_settings(send.messages.first().map_or("", |first| &first.properties));
    let retries = group.retries_for(retries.filter(|max| *max >= 0), &own);
    if send.reconsume_times.saturating_add(unreported) <= retries {
        return core.state.create_future_topic(&send.topic).await;
    }
    let name = &group.config.group_name;
    (send.topic, send.queue_id) = (core.state.create_dead_letter_topic(name).await?, 0);
    for message in &mut send.messages {
        properties::set(&mut message.properties, properties::DELAY, "-1");
    }
    broker.metrics.dead_letters(name, send.messages.len() as u64);
    Ok(())
}

/// Adds the properties that Apache's broker stores with a message, unless they do not fit.
fn add_properties(send: &mut Send, config: &BrokerConfig) {
    let (is_half, cluster) = (is_half(send), config.broker_cluster_name.as_str());
    let [message] = send.messages.as_mut_slice() else { return };
    let mut raw = String::with_capacity(message.properties.len() + 64 + cluster.len());
    raw.push_str(&message.properties);
    let mut set = |name: &str, value: &str| match message.properties.contains(name) {
        true => properties::set(&mut raw, name, value),
        false => properties::add(&mut raw, name, value),
    };
    for (name, value) in trace_settings(config) {
        set(name, value);
    }
    set(properties::CLUSTER, cluster);
    if is_half || delayed_by(&message.properties).is_some() {
        set(properties::REAL_TOPIC, &send.topic);
        if send.queue_id >= 0 {
            set(properties::REAL_QID, &send.queue_id.to_string());
        }
    }
    if is_half && let Some(id) = properties::get(&message.properties, properties::UNIQ_KEY) {
        set(properties::TRANSACTION_ID, id);
    }
    if raw.len() <= limits::PROPERTIES_BYTES_MAX {
        message.properties = raw;
    }
}

//! Requests of tools about connected clients, and requests that are relayed to them.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use waybill_net::remoting::TransportError;
use waybill_protocol::message::offset_of_msg_id;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::{Command, ConsumerData, SubscriptionData, VERSION};

use super::admin::counts::json_body;
use super::{HandlerResult, required_field};
use crate::Broker;
use crate::clients::registry::Client;
use crate::error::BrokerError;
use crate::limits;

fn connection(client: &Client) -> Value {
    json!({
        "clientId": client.id,
        "clientAddr": client.address,
        "language": client.language.name(),
        "version": client.version,
    })
}

fn grpc_subscriptions(broker: &Broker, group: &str) -> Vec<SubscriptionData> {
    let subscription = |(topic, filter): (String, String)| {
        let (kind, text) =
            filter.strip_prefix("SQL92: ").map_or(("TAG", &*filter), |sql| ("SQL92", sql));
        let tags = text.split("||").filter(|tag| kind == "TAG" && *tag != "*");
        SubscriptionData {
            topic,
            expression_type: kind.to_owned(),
            sub_string: text.to_owned(),
            tags_set: tags.map(str::to_owned).collect(),
            ..SubscriptionData::default()
        }
    };
    broker.core().inspect.pop_filters(group).into_iter().map(subscription).collect()
}

/// GET_CONSUMER_RUNNING_INFO. Of a gRPC consumer, the broker knows only the subscriptions.
pub(super) async fn running_info(broker: &Broker, command: &Command) -> HandlerResult {
    let group = required_field(command, "consumerGroup")?;
    if !broker
        .core()
        .inspect
        .grpc_members(group, broker)
        .contains(required_field(command, "clientId")?)
    {
        return relay(broker, command.clone()).await;
    }
    // mqadmin fails without these two properties.
    let properties =
        json!({"PROP_CONSUME_TYPE": "CONSUME_ACTIVELY", "PROP_CONSUMER_START_TIMESTAMP": "0"});
    let subscriptions = grpc_subscriptions(broker, group);
    json_body(&json!({"properties": properties, "subscriptionSet": subscriptions}))
}

/// GET_CONSUMER_CONNECTION_LIST.
pub(super) fn consumers(broker: &Broker, command: &Command) -> HandlerResult {
    let group = required_field(command, "consumerGroup")?;
    let describe = |id: String| {
        json!({
            "clientId": id, "clientAddr": "sidecar", "language": "OTHER", "version": VERSION,
        })
    };
    let through_sidecars =
        broker.core().inspect.grpc_members(group, broker).into_iter().map(describe);
    let subscription_data_set = grpc_subscriptions(broker, group);
    let grpc = ConsumerData { subscription_data_set, ..ConsumerData::default() };
    let clients = broker.clients();
    let direct = clients.members(group).map(|(one, _)| connection(one));
    let connections: Vec<_> = direct.chain(through_sidecars).collect();
    if connections.is_empty() {
        let remark = format!("the consumer group[{group}] not online");
        return Ok(Command::response(response::CONSUMER_NOT_ONLINE, remark));
    }
    let settings = clients.members(group).last().map_or(&grpc, |(_, settings)| settings);
    let subscriptions = clients.members(group).flat_map(|(_, one)| &one.subscription_data_set);
    let subscriptions = grpc.subscription_data_set.iter().chain(subscriptions);
    let subscriptions: BTreeMap<_, _> = subscriptions.map(|one| (&one.topic, one)).collect();
    json_body(&json!({
        "connectionSet": connections,
        "consumeFromWhere": settings.consume_from_where,
        "consumeType": settings.consume_type,
        "messageModel": settings.message_model,
        "subscriptionTable": subscriptions,
    }))
}

/// GET_PRODUCER_CONNECTION_LIST.
pub(super) fn producers(broker: &Broker, command: &Command) -> HandlerResult {
    let group = required_field(command, "producerGroup")?;
    let connections: Vec<_> = broker.clients().producer_clients(group).map(connection).collect();
    if connections.is_empty() {
        let remark = format!("no producer of group {group} is online");
        return Ok(Command::response(response::SYSTEM_ERROR, remark));
    }
    json_body(&json!({ "connectionSet": connections }))
}

/// GET_ALL_PRODUCER_INFO.
pub(super) fn all_producers(broker: &Broker) -> HandlerResult {
    let to_date = broker.core().state.date() - broker.now();
    let clients = broker.clients();
    let all = clients
        .producer_groups()
        .flat_map(|group| clients.producer_clients(group).map(move |client| (group, client)));
    let mut groups: BTreeMap<&String, Vec<Value>> = BTreeMap::new();
    for (listed, (group, client)) in all.enumerate() {
        if listed >= limits::COUNTS_MAX {
            return Err(BrokerError::Busy(format!(
                "more than {listed} producers are online; list them by group"
            )));
        }
        groups.entry(group).or_default().push(json!({
            "clientId": client.id,
            "remoteIP": format!("/{}", client.address),
            "language": client.language.name(),
            "version": client.version,
            "lastUpdateTimestamp": client.last_heartbeat_ms + to_date,
        }));
    }
    json_body(&json!({ "data": groups }))
}

/// QUERY_SUBSCRIPTION_BY_CONSUMER.
pub(super) fn subscription(broker: &Broker, command: &Command) -> HandlerResult {
    let (group, topic) = (required_field(command, "group")?, required_field(command, "topic")?);
    let clients = broker.clients();
    let subscription = clients.subscription(group, topic);
    json_body(&json!({ "group": group, "topic": topic, "subscriptionData": subscription }))
}

/// CONSUME_MESSAGE_DIRECTLY: hands a stored message to one consumer, outside its group's position.
pub(super) async fn consume_directly(broker: &Broker, command: &Command) -> HandlerResult {
    let id = required_field(command, "msgId")?;
    let missing = || BrokerError::NotFound("msgId is not the offset id of a stored message".into());
    let position =
        offset_of_msg_id(id).and_then(|at| u64::try_from(at).ok()).ok_or_else(missing)?;
    let (topic, found) = broker.core().state.at_position(position).await?.ok_or_else(missing)?;
    let message =
        broker.core().inspect.as_at_apache(&topic.config.topic_name, None, found.delivered()?);
    let mut request = command.clone().with_body(message);
    request.ext.set("brokerName", broker.name());
    relay(broker, request).await
}

/// Passes a request to the consumer that it names, and returns the consumer's response.
async fn relay(broker: &Broker, request: Command) -> HandlerResult {
    let group = required_field(&request, "consumerGroup")?;
    let id = required_field(&request, "clientId")?.to_owned();
    let channel = {
        let clients = broker.clients();
        let member = clients.members(group).filter(|(client, _)| client.id == id).last();
        member.map(|(client, _)| client.channel.clone())
    };
    let Some(channel) = channel else {
        let remark = format!("consumer {id} of group {group} is not online, or uses gRPC");
        return Ok(Command::response(response::SYSTEM_ERROR, remark));
    };
    Ok(channel.call(request, limits::CLIENT_CALL_TIMEOUT).await.unwrap_or_else(|error| {
        let code = match error {
            TransportError::Timeout => response::CONSUME_MSG_TIMEOUT,
            _ => response::SYSTEM_ERROR,
        };
        Command::response(code, format!("consumer {id}: {error}"))
    }))
}

//! Lite topics, through the requests of sidecars and of mqadmin.

mod admission;
mod delivery;
pub(crate) mod life;
mod subscriptions;

use serde_json::Value;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, LiteAction, LiteStart, LiteSubscription, LiteSubscriptions,
    PopMessageRequestHeader, SendMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::support::{Got, POLL_MS, Rig};

const LEASE_MS: i64 = 10_000;

/// Creates the parent "p" and the lite group "g".
async fn rig(group: &[(&str, &str)]) -> Rig {
    prepared(Rig::new(), "", group).await
}

pub(crate) async fn prepared(rig: Rig, topic: &str, group: &[(&str, &str)]) -> Rig {
    let header = CreateTopicRequestHeader {
        attributes: Some(format!("+message.type=LITE,{topic}")),
        ..CreateTopicRequestHeader::new("p", 4)
    };
    rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
    rig.group_with(lite_group("g", group)).await;
    rig
}

fn lite_group(name: &str, more: &[(&str, &str)]) -> SubscriptionGroupConfig {
    let attributes = [("lite.bind.topic", "p")].into_iter().chain(more.iter().copied());
    SubscriptionGroupConfig {
        group_name: name.into(),
        attributes: attributes.map(|(key, value)| (key.into(), value.into())).collect(),
        ..Default::default()
    }
}

fn send_command(name: &str, id: &str) -> Command {
    let command = Rig::send_command("p", id, None, id);
    let mut header = SendMessageRequestHeader::decode_v2(&command.ext).unwrap();
    properties::set(header.properties.as_mut().unwrap(), properties::LITE_TOPIC, name);
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(command.body)
}

/// Sends messages with these ids, each to the lite topic named by its first letter.
pub(crate) async fn send(rig: &Rig, ids: &str) {
    for id in ids.split(' ') {
        rig.ok(send_command(&id[..1], id)).await;
    }
}

fn change(client: &str, action: LiteAction, names: &[&str], start: Option<LiteStart>) -> Command {
    let change = LiteSubscription {
        action,
        client_id: client.into(),
        group: "g".into(),
        topic: "p".into(),
        lite_topic_set: names.iter().map(|name| (*name).to_owned()).collect(),
        offset_option: start,
    };
    let body = LiteSubscriptions { subscription_set: vec![change] };
    Command::request(request::LITE_SUBSCRIPTION_CTL).with_json(&body)
}

pub(crate) async fn subscribe(rig: &Rig, client: &str, names: &[&str]) {
    rig.ok(change(client, LiteAction::PartialAdd, names, None)).await;
}

fn pop_header(rig: &Rig, client: &str, max: i32) -> PopMessageRequestHeader {
    PopMessageRequestHeader {
        client_id: Some(client.into()),
        ..rig.pop_command("g", "p", max, LEASE_MS)
    }
}

async fn pop_with(rig: &Rig, header: PopMessageRequestHeader) -> Vec<Got> {
    let answer = rig.woken(Command::request(own::POP_LITE_TOPICS).with_header(&header)).await;
    if answer.code == response::POLLING_TIMEOUT { Vec::new() } else { rig.got(&answer) }
}

pub(crate) async fn pop(rig: &Rig, client: &str, max: i32) -> Vec<Got> {
    pop_with(rig, pop_header(rig, client, max)).await
}

/// Sends a long poll that must be woken.
async fn poll(rig: &Rig, client: &str) -> Vec<Got> {
    pop_with(rig, PopMessageRequestHeader { poll_time: POLL_MS, ..pop_header(rig, client, 32) })
        .await
}

pub(crate) async fn ack(rig: &Rig, messages: &[Got]) {
    for got in messages {
        assert_eq!(rig.ack("g", "p", &got.handle).await, response::SUCCESS);
    }
}

/// Receives and acknowledges all that the client can get.
pub(crate) async fn drain(rig: &Rig, client: &str) -> String {
    let mut all = Vec::new();
    loop {
        let got = pop(rig, client, 32).await;
        if got.is_empty() {
            return ids(&all);
        }
        ack(rig, &got).await;
        all.extend(got);
    }
}

fn ids(messages: &[Got]) -> String {
    messages.iter().map(Got::id).collect::<Vec<_>>().join(" ")
}

fn lite_offset(got: &Got) -> &str {
    properties::get(&got.message.properties, properties::INNER_MULTI_QUEUE_OFFSET).unwrap()
}

fn lag(rig: &Rig) -> u64 {
    rig.broker.core().inspect.counts(Some("g"), Some("p")).unwrap()[0].topics[0].lag
}

/// Sends a request of mqadmin about group "g" and parent "p".
async fn tool(rig: &Rig, code: i32, fields: &[(&str, &str)]) -> Value {
    let mut command = Command::request(code);
    for (name, value) in [("topic", "p"), ("parentTopic", "p"), ("group", "g")].iter().chain(fields)
    {
        command.ext.set(name, *value);
    }
    serde_json::from_slice(&rig.ok(command).await.body).unwrap_or_default()
}

async fn count(rig: &Rig) -> u64 {
    tool(rig, request::GET_PARENT_TOPIC_INFO, &[]).await["liteTopicCount"].as_u64().unwrap()
}

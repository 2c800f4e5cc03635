//! Transactions, tested with a manual clock through the requests of clients and sidecars.

mod checks;
mod crash;
mod decisions;

use crate::support::{Rig, START_MS};
use waybill_protocol::message::{offset_of_msg_id, properties, sys_flag};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, EndTransactionRequestHeader, SendMessageRequestHeader, SendMessageResponseHeader,
};

pub(crate) const COMMIT: i32 = sys_flag::TRANSACTION_COMMIT;
const ROLLBACK: i32 = sys_flag::TRANSACTION_ROLLBACK;
/// The producer group of all half messages.
const GROUP: &str = "p";

/// Builds a half message for topic "t" with one extra property.
fn half_with(id: &str, name: &str, value: &str) -> Command {
    let plain = Rig::send_command("t", id, Some("tag"), id);
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    let raw = header.properties.as_mut().unwrap();
    properties::set(raw, properties::TRAN_MSG, "true");
    properties::set(raw, properties::PGROUP, GROUP);
    properties::set(raw, name, value);
    header.sys_flag = sys_flag::TRANSACTION_PREPARED;
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body)
}

pub(crate) fn half(id: &str) -> Command {
    half_with(id, "colour", "blue")
}

fn position(sent: &SendMessageResponseHeader) -> i64 {
    offset_of_msg_id(&sent.msg_id).expect("an id with a log position")
}

pub(crate) fn end(sent: &SendMessageResponseHeader, decision: i32) -> Command {
    let id = sent.transaction_id.clone().expect("a transaction id");
    Command::request(request::END_TRANSACTION).with_header(&EndTransactionRequestHeader {
        topic: Some("t".into()),
        producer_group: GROUP.into(),
        tran_state_table_offset: sent.queue_offset,
        commit_log_offset: position(sent),
        commit_or_rollback: decision,
        from_transaction_check: Some(false),
        msg_id: id.clone(),
        transaction_id: Some(id),
        broker_name: None,
    })
}

/// Topic "t" with two queues, and group "g".
async fn rig() -> Rig {
    rig_with(|_| {}).await
}

async fn rig_with(change: impl Fn(&mut waybill_broker::BrokerConfig)) -> Rig {
    let rig = Rig::with(change);
    rig.topic("t", 2).await;
    rig.group("g").await;
    rig
}

async fn send(rig: &Rig, half: Command) -> SendMessageResponseHeader {
    rig.ok(half).await.header().unwrap()
}

async fn decide(rig: &Rig, sent: &SendMessageResponseHeader, decision: i32) -> i32 {
    rig.call(end(sent, decision)).await.code
}

/// Receives all messages still available to group "g".
async fn delivered(rig: &Rig) -> Vec<String> {
    rig.drain_ids("g", "t").await
}

fn metric(rig: &Rig, name: &str) -> Option<String> {
    let mut text = String::new();
    let registry = rig.broker.metrics().registry();
    prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
    text.lines().find_map(|line| {
        line.strip_prefix(name)?.rsplit_once(' ').map(|(_, value)| value.to_owned())
    })
}

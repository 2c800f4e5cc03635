//! A producer and consumers, which retry at whichever broker claims to have the log.

use std::sync::Arc;

use futures::future::join_all;
use tokio::task::JoinSet;
use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, Command, DeleteTopicRequestHeader,
    NAMED_BY_CLIENT, PopMessageRequestHeader, PopMessageResponseHeader, SendMessageRequestHeader,
};

use super::{Cluster, LOG, SCRAP_TOPIC};
use crate::broker::Endpoint;
use crate::plan::{GROUPS, TOPIC};

/// The longest extension. The auditor would take a longer one for a sidecar's renewal.
const EXTENSION_MS: i64 = 5_900;

pub(super) fn send(topic: &str, name: &str, padding: usize, message_group: Option<i64>) -> Command {
    let mut raw = String::new();
    properties::set(&mut raw, properties::UNIQ_KEY, name);
    if let Some(group) = message_group {
        properties::set(&mut raw, properties::SHARDING_KEY, &format!("g{group}"));
    }
    let header = SendMessageRequestHeader {
        producer_group: "producer".into(),
        topic: topic.into(),
        queue_id: -1,
        properties: Some(raw),
        ..Default::default()
    };
    let body = name.to_owned() + &" ".repeat(padding);
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(body)
}

/// Sends each message once, in bursts so that puts overlap. Returns the confirmed ones.
pub(super) async fn produce(cluster: &Arc<Cluster>) -> Vec<String> {
    let (sim, plan) = (&cluster.sim, &cluster.sim.plan);
    let bursts: Vec<_> =
        (0..plan.messages / 3).map(|_| sim.rng().within(0..=plan.chaos_ms)).collect();
    let sends = (0..plan.messages).zip(bursts.into_iter().cycle()).map(|(number, at)| async move {
        sim.sleep_within(at..=at + 200).await;
        let name = format!("m{number}");
        let group = (plan.message_groups > 0).then(|| sim.rng().within(1..=plan.message_groups));
        let answer = cluster.request(send(TOPIC, &name, plan.padding, group)).await?;
        (answer.code == response::SUCCESS).then_some(name).inspect(|name| sim.audit().sent(name))
    });
    join_all(sends).await.into_iter().flatten().collect()
}

pub(super) async fn delete_scrap(cluster: &Arc<Cluster>) {
    cluster.sim.sleep_within(0..=cluster.sim.plan.chaos_ms).await;
    let header = DeleteTopicRequestHeader { topic: SCRAP_TOPIC.into(), only_if_empty: None };
    cluster.insist(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header)).await;
}

pub(super) async fn consume(cluster: Arc<Cluster>, group: &'static str, client: String) {
    let (sim, mut working) = (&cluster.sim, JoinSet::new());
    loop {
        sim.sleep_within(if sim.is_healed() { 50..=200 } else { 50..=2_500 }).await;
        let invisible_time = sim.rng().within(sim.plan.invisible_ms.clone());
        let header = PopMessageRequestHeader {
            consumer_group: group.into(),
            topic: TOPIC.into(),
            queue_id: -1,
            max_msg_nums: 4,
            invisible_time,
            poll_time: 3_000,
            client_id: Some(client.clone()),
            ..Default::default()
        };
        let until = sim.now() + invisible_time;
        let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
        // A takeover treats the leases of the two kinds of consumer differently.
        pop.ext.set(NAMED_BY_CLIENT, (group == GROUPS[1]).to_string());
        let answer = cluster.request(pop);
        let Some(answer) = answer.await.filter(|answer| answer.code == response::SUCCESS) else {
            continue;
        };
        let header: PopMessageResponseHeader = answer.header().expect("the header of a pop");
        for message in StoredMessage::decode_all(answer.body).expect("messages") {
            let handle = ReceiptHandle {
                broker_name: LOG.into(),
                topic_type: TopicType::Normal,
                queue_id: message.queue_id,
                start_offset: message.queue_offset,
                offset: message.queue_offset,
                commit_log_offset: None,
                pop_time: header.pop_time,
                invisible_time: header.invisible_time,
                revive_queue_id: header.revive_qid,
            };
            working.spawn(work(cluster.clone(), group, handle, until));
        }
    }
}

/// Works on a message whose lease lasts at least until the true time `until`.
async fn work(cluster: Arc<Cluster>, group: &str, handle: ReceiptHandle, mut until: i64) {
    let sim = &cluster.sim;
    let epoch = || cluster.hosts.iter().filter_map(|host| host.epoch()).max();
    let delivered_in = epoch();
    let ack = AckMessageRequestHeader {
        consumer_group: group.into(),
        topic: TOPIC.into(),
        queue_id: handle.queue_id,
        extra_info: handle.to_string(),
        offset: handle.offset,
    };
    while !sim.is_healed() {
        sim.sleep_within(0..=sim.plan.work_ms).await;
        let choice = sim.rng().within(0..=9);
        let invisible_time = match choice {
            0 => return,
            1 => 0,
            2..=4 => EXTENSION_MS,
            _ => break,
        };
        let AckMessageRequestHeader { consumer_group, topic, queue_id, extra_info, offset } =
            ack.clone();
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group,
            topic,
            queue_id,
            extra_info,
            offset,
            invisible_time,
            ..Default::default()
        };
        until = until.min(sim.now() + invisible_time);
        let change = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
        cluster.request(change).await;
    }
    let code = cluster.insist(Command::request(request::ACK_MESSAGE).with_header(&ack)).await;
    if code == response::SUCCESS && epoch() > delivered_in {
        sim.audit().note("acks_after_takeover");
    }
    // With different clocks, a takeover moves deadlines.
    if code != response::SUCCESS && cluster.skew_ms == 0 && sim.now() + 100 < until {
        sim.audit().violation(format!("the live handle {handle} of {group} is answered {code}"));
    }
}

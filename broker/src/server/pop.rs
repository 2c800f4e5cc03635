//! POP_MESSAGE, NOTIFICATION and POLLING_INFO.

use std::collections::BTreeMap;

use waybill_ops::access::remoting::READER;
use waybill_protocol::handle::TopicType;
use waybill_protocol::internal::POP_BATCH_SIZE;
use waybill_protocol::internal::job_queue::PLACEMENT_VERSION;
use waybill_protocol::internal::loopback::ON_LOOPBACK;
use waybill_protocol::internal::next_jobs::{SENT_AT, UNCONFIRMED};
use waybill_protocol::internal::pools::FILLS_BUSY_WORKERS;
use waybill_protocol::internal::watchers::{WATCHER, WatcherRequest};
use waybill_protocol::lite::IS_LITE_CONSUMER;
use waybill_protocol::remoting::codes::{canonical, own, response};
use waybill_protocol::remoting::pop_info::{
    MsgOffsets, StartOffset, encode_msg_offsets, encode_start_offsets,
};
use waybill_protocol::remoting::{
    CLIENT_LEASES, CLIENT_SLOTS, Command, HELD_MAX, JsonBody, NAMED_BY_CLIENT,
    NotificationRequestHeader, NotificationResponseHeader, PopMessageRequestHeader,
    PopMessageResponseHeader, QueueRequestHeader, SLOT_EPOCH, SLOT_OPENING, SUBSCRIBED_TOPICS,
    UNRENEWED, USAGE_AFTER_POP,
};

use super::group_limits::cluster_view;
use super::{HandlerResult, Peer, is_from_rocketmq, ok_with};
use crate::Broker;
use crate::core::workers::WorkerKind;
use crate::core::{DeliveryRef, Notice, Pop, PopAnswer};
use crate::error::BrokerError;
use crate::limits;

/// The `initMode` of a consumer whose `consumeFromWhere` is not the first offset.
const FROM_NEWEST: i32 = 1;
/// Half of the least time for which a sidecar awaits a pop with reports.
const LATE_MS: u64 = 500;

pub(super) async fn pop(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: PopMessageRequestHeader = command.header()?;
    let follows_reports = canonical(command.code) == own::REPORT_AND_POP;
    let is_late = follows_reports && is_late(broker, command);
    let pop = Pop {
        group: header.consumer_group,
        topic: header.topic,
        queue_id: header.queue_id,
        is_lite: canonical(command.code) == own::POP_LITE_TOPICS,
        max: usize::try_from(header.max_msg_nums).unwrap_or(0),
        batch_size: number(command.ext.get(POP_BATCH_SIZE)).filter(|_| command.is_from_waybill()),
        invisible_ms: header.invisible_time,
        poll_ms: if follows_reports { 0 } else { header.poll_time.min(limits::POLL_MS_MAX) },
        born_ms: born(broker, header.born_time),
        expression_type: header.exp_type,
        expression: header.exp,
        reader: command.ext.get(READER).map(str::to_owned),
        client_id: header.client_id,
        confirms: follows_reports && header.attempt_id.is_some() && !is_late,
        attempt_id: header.attempt_id,
        subscribed_topics: command.ext.get(SUBSCRIBED_TOPICS).map(str::to_owned),
        named: command.ext.get(NAMED_BY_CLIENT) == Some("true"),
        is_unrenewed: command.ext.get(UNRENEWED) == Some("true"),
        client_leases: number(command.ext.get(CLIENT_LEASES)),
        client_slots: number(command.ext.get(CLIENT_SLOTS)),
        slot_epoch: number(command.ext.get(SLOT_EPOCH)),
        watcher: number(command.ext.get(WATCHER)),
        home_version: number(command.ext.get(PLACEMENT_VERSION)),
        cluster: cluster_view(command),
    };
    let kind = pop.client_id.as_ref().and_then(|client| {
        broker.record_contact(command, &[client]);
        broker.core().settle.record_receive(client)
    });
    let answer = if is_from_rocketmq(command) && !pop.is_lite {
        Box::pin(pop_for_rocketmq(broker, peer, &pop, header.init_mode)).await?
    } else {
        broker.core().receive.pop(&pop, &peer.closed).await?
    };
    if kind == Some(WorkerKind::Session)
        && let Some(client) = &pop.client_id
    {
        let PopAnswer { pop_time_ms, leases_max, ref messages, .. } = answer;
        let deliveries = messages.iter().map(|it| DeliveryRef {
            queue: it.queue,
            offset: it.offset,
            pop_time_ms,
        });
        broker.core().settle.add_session_jobs(
            client,
            (&pop.group, &pop.topic),
            deliveries,
            leases_max,
        );
    }
    if let (Some(client), Some(_)) = (&pop.client_id, command.ext.get(ON_LOOPBACK)) {
        broker.core().state.record_loopback(client);
    }
    let mut response = found(&answer);
    if is_late {
        response.ext.set(UNCONFIRMED, "true");
    }
    if pop.confirms && !answer.messages.is_empty() {
        broker.metrics.carried_request(own::CONFIRM_DELIVERIES);
    }
    if pop.client_leases.is_some() && pop.slot_epoch.is_none() {
        let registered = broker.clients().members(&pop.group).take(2).count();
        response.ext.set(SLOT_OPENING, broker.core().receive.opening(&pop, registered).word());
    }
    if pop.cluster.as_ref().is_some_and(|cluster| cluster.counted_ms.is_some())
        && let Some((usage, ended)) =
            broker.core().receive.usage_after_pop(&pop.group, pop.client_id.as_deref())
    {
        response.ext.set(USAGE_AFTER_POP, String::from_utf8_lossy(&usage.to_json()));
        ended.add_to(&mut response, "");
    }
    Ok(response)
}

/// Returns whether the sidecar may have given up on a pop with reports, as after a freeze here.
///
/// Its worker may have moved on, and a confirmed lease would be renewed although nobody runs the
/// job. Clocks that differ make a pop look late too, which only costs a confirmation.
fn is_late(broker: &Broker, command: &Command) -> bool {
    let sent_ms = number::<i64>(command.ext.get(SENT_AT));
    sent_ms.is_some_and(|sent_ms| broker.core().state.date().abs_diff(sent_ms) > LATE_MS)
}

/// Pops for a remoting client, which chooses where its group starts and sees Apache's properties.
async fn pop_for_rocketmq(
    broker: &Broker,
    peer: &Peer,
    pop: &Pop,
    init_mode: i32,
) -> Result<PopAnswer, BrokerError> {
    let core = broker.core();
    if init_mode == FROM_NEWEST && !broker.effective_config().new_groups_start_at_zero {
        core.receive.start_at_end(&pop.group, &pop.topic).await?;
    }
    let answer = core.receive.pop(pop, &peer.closed).await?;
    Ok(PopAnswer {
        body: core.inspect.as_at_apache(&pop.topic, Some(&pop.group), answer.body),
        ..answer
    })
}

pub(super) async fn notification(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: NotificationRequestHeader = command.header()?;
    let is_lite = command.ext.get(IS_LITE_CONSUMER) == Some("true");
    let pop = Pop {
        group: header.consumer_group,
        topic: header.topic,
        queue_id: header.queue_id,
        is_lite,
        max: 1,
        batch_size: None,
        invisible_ms: 1,
        poll_ms: header.poll_time.min(limits::POLL_MS_MAX),
        born_ms: born(broker, header.born_time),
        expression_type: None,
        expression: None,
        reader: None,
        client_id: command.ext.get("clientId").filter(|_| is_lite).map(str::to_owned),
        confirms: false,
        attempt_id: None,
        subscribed_topics: None,
        named: false,
        is_unrenewed: false,
        client_leases: None,
        client_slots: None,
        slot_epoch: None,
        watcher: None,
        home_version: number(command.ext.get(PLACEMENT_VERSION)),
        cluster: None,
    };
    // The sidecars in one line must all wait for the same jobs.
    let in_line = if is_lite || pop.queue_id >= 0 { None } else { WatcherRequest::of(command) };
    let receive = &broker.core().receive;
    let notice = match in_line {
        Some(request) => receive.notice_in_line(&pop, request, &peer.closed).await?,
        None => receive.notice(&pop, &peer.closed).await?,
    };
    let mut answer = ok_with(&NotificationResponseHeader {
        has_msg: notice == Notice::Messages,
        polling_full: Some(notice == Notice::Full),
    });
    if let Some(request) = in_line {
        answer.ext.set_number(WATCHER, request.watcher);
    }
    if !is_lite && broker.core().state.fills_busy_workers(&pop.group) {
        answer.ext.set(FILLS_BUSY_WORKERS, "true");
    }
    Ok(answer)
}

pub(super) fn polling_info(broker: &Broker, command: &Command) -> HandlerResult {
    let header: QueueRequestHeader = command.header()?;
    let group = command.ext.get("consumerGroup").unwrap_or_default();
    let waiting = broker.core().receive.polling(group, &header.topic)?;
    let mut answer = super::ok();
    answer.ext.set("pollingNum", waiting.to_string());
    Ok(answer)
}

/// Converts a request's creation time to lease time, no later than its arrival.
fn born(broker: &Broker, born_ms: i64) -> i64 {
    let age_ms =
        if born_ms <= 0 { 0 } else { broker.core().state.date().saturating_sub(born_ms).max(0) };
    broker.now().saturating_sub(age_ms)
}

fn found(answer: &PopAnswer) -> Command {
    let mut by_queue: BTreeMap<u32, Vec<i64>> = BTreeMap::new();
    for message in &answer.messages {
        by_queue.entry(message.queue).or_default().push(message.offset.cast_signed());
    }
    let mut starts = Vec::with_capacity(by_queue.len());
    let mut offsets = Vec::with_capacity(by_queue.len());
    for (queue, mut delivered) in by_queue {
        delivered.sort_unstable();
        let queue_id = queue.cast_signed();
        starts.push(StartOffset {
            kind: TopicType::Normal,
            queue_id,
            offset: delivered.first().copied().unwrap_or(0),
        });
        offsets.push(MsgOffsets { kind: TopicType::Normal, queue_id, offsets: delivered });
    }
    let header = PopMessageResponseHeader {
        pop_time: answer.pop_time_ms,
        invisible_time: answer.invisible_ms,
        revive_qid: 0,
        rest_num: i64::try_from(answer.rest).unwrap_or(i64::MAX),
        start_offset_info: Some(encode_start_offsets(&starts)),
        msg_offset_info: Some(encode_msg_offsets(&offsets)),
        order_count_info: None,
    };
    let mut found = Command::response(response::SUCCESS, "FOUND")
        .with_header(&header)
        .with_body(answer.body.clone());
    if let Some(max) = answer.leases_max {
        found.ext.set(HELD_MAX, max.to_string());
    }
    found
}

/// Parses a numeric Waybill field, treating an invalid value as absent.
pub(super) fn number<T: std::str::FromStr>(text: Option<&str>) -> Option<T> {
    text?.parse().ok()
}

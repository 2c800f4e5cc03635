//! SendMessage: stores messages of one topic, with one result per message in request order.

use std::net::IpAddr;

use waybill_protocol::topic::MessageType as TopicType;
use waybill_protocol::{
    deduplication::REPEAT_STATUS,
    grpc::v2::{
        Code, Message, SendMessageRequest, SendMessageResponse, SendResultEntry, Status,
        SystemProperties,
    },
    message::{offset_of_msg_id, sys_flag},
    transaction::TransactionId,
};

use crate::backend::{SendRequest, SendResult, SendStatus};
use crate::grpc::{convert, errors, lite, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};

/// Retry and dead-letter topics accept every message type.
const UNTYPED_PREFIXES: [&str; 2] = ["%RETRY%", "%DLQ%"];

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: SendMessageRequest,
) -> Result<SendMessageResponse, Problem> {
    let config = context.config.get();
    let now_ms = context.clock.now_ms();
    let messages = request.messages;
    let topic = validate::messages(&messages, &config, now_ms)?.to_owned();
    let sizes: Vec<usize> = messages.iter().map(|message| message.body.len()).collect();
    let _bytes_permit = context.call_limits.send_bytes(sizes.iter().sum())?;

    check_types(
        context,
        &topic,
        messages.iter().map(|message| validate::actual_type(system(message))),
    )
    .await?;
    if messages.iter().any(|message| !system(message).lite_topic().is_empty()) {
        Box::pin(lite::check_send(context, &topic, &messages)).await?;
    }

    let ids = messages.iter().map(|message| system(message).message_id.clone()).collect::<Vec<_>>();
    let mut ids = ids.into_iter();
    let mut entries = Vec::with_capacity(sizes.len());
    let mut failure = None;
    let one_by_one = messages.iter().any(|message| goes_alone(system(message)));
    let peer = caller.link.peer.map(|address| address.ip());
    for mut request in requests(context, messages, one_by_one, &topic, now_ms, peer)? {
        if let Some(user) = caller.identity.access_key() {
            request.sender = Some(user.to_owned());
        }
        let count = request.messages.len();
        let half = request.sys_flag & sys_flag::TRANSACTION == sys_flag::TRANSACTION_PREPARED;
        let half_of = half.then_some(topic.as_str());
        let ids = ids.by_ref().take(count);
        let result = match one_by_one {
            true => context.messages.send(request).await,
            false => context.messages.send_plain(request).await,
        };
        match result {
            Ok(result) => {
                entries.extend(ids.enumerate().map(|(at, id)| stored(&result, at, id, half_of)))
            }
            Err(error) => {
                let problem = Problem::from(error);
                entries.extend(ids.map(|_| SendResultEntry {
                    status: Some(problem.status()),
                    ..Default::default()
                }));
                failure = Some(problem);
            }
        }
    }
    let status = errors::overall(
        entries.iter().filter_map(|entry| entry.status.as_ref()),
        &Problem::NoMessage,
    );
    match failure {
        // No message was stored, so per-message results would add nothing.
        Some(problem) if status.code != i32::from(Code::MultipleResults) => Err(problem),
        _ => {
            let ok = i32::from(Code::Ok);
            let stored = entries
                .iter()
                .zip(&sizes)
                .filter(|(entry, _)| entry.status.as_ref().is_some_and(|s| s.code == ok));
            let (count, bytes) =
                stored.fold((0, 0), |(count, bytes), (_, size)| (count + 1, bytes + size));
            context.metrics.stored(count, bytes);
            Ok(SendMessageResponse { status: Some(status), entries })
        }
    }
}

/// Returns the message group or the lite topic, either of which keeps messages in one queue.
fn order_key(system: &SystemProperties) -> Option<&str> {
    [system.message_group(), system.lite_topic()].into_iter().find(|key| !key.is_empty())
}

/// Returns whether a message selects its queue, or needs its own recall handle or transaction id.
fn goes_alone(system: &SystemProperties) -> bool {
    validate::actual_type(system) != TopicType::Normal
}

/// Builds the broker requests, normally a single batch.
fn requests(
    context: &Messaging,
    messages: Vec<Message>,
    one_by_one: bool,
    topic: &str,
    now_ms: i64,
    peer: Option<IpAddr>,
) -> Result<Vec<SendRequest>, Problem> {
    let mut requests: Vec<SendRequest> = Vec::new();
    for message in messages {
        let (sys_flag, born_timestamp) =
            (convert::sys_flag_of(system(&message)), convert::born_ms(system(&message), now_ms));
        let message_group = order_key(system(&message)).map(str::to_owned);
        let outgoing = convert::outgoing(message, peer)?;
        match requests.last_mut() {
            // All messages of a batch share its flags.
            Some(batch) if !one_by_one && batch.sys_flag == sys_flag => {
                batch.messages.push(outgoing)
            }
            _ => requests.push(SendRequest {
                topic: topic.to_owned(),
                messages: vec![outgoing],
                sys_flag,
                born_timestamp,
                message_group,
                sender: None,
                timeout: context.broker_timeout(),
            }),
        }
    }
    Ok(requests)
}

/// Checks that each message type matches the topic's, if type checking is enabled.
pub(in crate::grpc) async fn check_types(
    context: &Messaging,
    topic: &str,
    types: impl IntoIterator<Item = TopicType>,
) -> Result<(), Problem> {
    let enabled = context.config.get().enable_topic_message_type_check;
    if !enabled || UNTYPED_PREFIXES.iter().any(|prefix| topic.starts_with(prefix)) {
        return Ok(());
    }
    // A missing topic is reported as such. Apache reports a type conflict instead.
    let config = context.messages.topic_config(topic).await?;
    check_types_against(TopicType::of(&config.attributes), types)
}

/// Checks that a topic of the `expected` type takes messages of these types.
pub(in crate::grpc) fn check_types_against(
    expected: TopicType,
    types: impl IntoIterator<Item = TopicType>,
) -> Result<(), Problem> {
    // The queues of a mixed topic are not levels, and it is no parent of lite topics.
    let is_mixable = |actual| !matches!(actual, TopicType::Priority | TopicType::Lite);
    let fits = |actual| actual == expected || (expected == TopicType::Mixed && is_mixable(actual));
    match types.into_iter().find(|actual| !fits(*actual)) {
        Some(actual) => {
            Err(Problem::TypeConflict { expected: expected.as_str(), actual: actual.as_str() })
        }
        None => Ok(()),
    }
}

/// Builds a stored message's result. `half_of` is the topic if it is a half message.
fn stored(
    result: &SendResult,
    at: usize,
    mut message_id: String,
    half_of: Option<&str>,
) -> SendResultEntry {
    let problem = match result.status {
        SendStatus::Ok => None,
        SendStatus::FlushDiskTimeout => Some(Problem::FlushDiskTimeout),
        SendStatus::FlushSlaveTimeout => Some(Problem::FlushSlaveTimeout),
        SendStatus::SlaveNotAvailable => Some(Problem::SlaveNotAvailable),
    };
    if let Some(problem) = problem {
        return SendResultEntry { status: Some(problem.status()), ..SendResultEntry::default() };
    }
    let mut is_repeat = false;
    let mut offset = result.queue_offset.saturating_add(i64::try_from(at).unwrap_or(i64::MAX));
    if let Some(receipt) = result.receipts.get(at) {
        let first = &receipt.first;
        (is_repeat, offset) = (receipt.is_repeat, first.queue_offset);
        if !first.message_id.is_empty() && first.message_id != message_id {
            is_repeat = true;
            message_id.clone_from(&first.message_id);
        }
    }
    let status = if is_repeat {
        Status { code: Code::Ok.into(), message: REPEAT_STATUS.to_owned() }
    } else {
        errors::ok()
    };
    SendResultEntry {
        status: Some(status),
        transaction_id: half_of
            .and_then(|topic| transaction_id(result, topic))
            .unwrap_or_else(|| message_id.clone()),
        message_id,
        offset,
        recall_handle: result.recall_handle.clone().unwrap_or_default(),
    }
}

/// Builds a transaction id that any sidecar can resolve.
///
/// Returns `None` if the broker did not report the position; a transaction check then follows.
fn transaction_id(result: &SendResult, topic: &str) -> Option<String> {
    let id = TransactionId {
        commit_log_offset: offset_of_msg_id(result.offset_msg_ids.first()?)?,
        tran_state_table_offset: result.queue_offset,
        broker_name: result.broker_name.clone(),
        topic: topic.to_owned(),
    };
    Some(id.to_string())
}

/// Returns the system properties of a validated message.
fn system(message: &Message) -> &SystemProperties {
    static NONE: std::sync::LazyLock<SystemProperties> =
        std::sync::LazyLock::new(SystemProperties::default);
    message.system_properties.as_ref().unwrap_or(&NONE)
}

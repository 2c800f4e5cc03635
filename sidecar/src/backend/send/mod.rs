//! Sends messages to brokers.

pub(crate) mod batches;
mod deduplication;
pub(crate) mod recall;
pub(crate) mod transactions;

use std::collections::HashSet;

use bytes::Bytes;
use waybill_ops::budget::SMALL_BYTES;
use waybill_protocol::deduplication::UNCHECKED;
use waybill_protocol::internal::consistent_hash::bucket_of;
use waybill_protocol::internal::job_queue::{HAS_OTHER_BROKERS, is_queue_topic};
use waybill_protocol::internal::logs::NOT_SERVING;
use waybill_protocol::internal::repeats::{MAY_BE_ABANDONED, NEEDS_CHECK};
use waybill_protocol::{
    deduplication::SENDER,
    message::{BatchItem, encode_batch, java_hash},
    remoting::{
        Command, SendMessageRequestHeader, SendMessageResponseHeader,
        codes::{own, request, response},
    },
};

use super::error::{BackendError, Subject, from_response, unreadable};
use super::service::{MessageService, NoResponse};
use super::types::{OutgoingMessage, SendRequest, SendResult, SendStatus};
use crate::backend::routes::{TopicRoute, WriteQueue};
use crate::limits;

/// The template and requested queue count for topics created by a send.
///
/// Brokers cap the count at their `defaultTopicQueueNums`. Requesting more than that gives a topic
/// the same queues whether a send or a route query creates it. Apache's proxy requests 4.
const TEMPLATE: (&str, i32) = ("TBW102", 1_024);

/// What the brokers must find out before they store a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepeatCheck {
    /// Whether one that responds has its key, if the topic has such a rule.
    Usual,
    /// Whether any has its key.
    Key,
    /// Whether any has its id or key.
    Id,
    /// Like `Usual`, at a broker that has just answered a probe.
    ///
    /// A library repeats a send with `once`, which needs the very broker that may have stored it.
    /// Only a send that a frozen broker has never got can go to another without running twice.
    AfterProbe,
}

impl MessageService {
    /// Stores messages in their message group's queue, or else in the next queue in round-robin
    /// order.
    ///
    /// Round robin skips unreachable and read-only brokers, and those at which the topic is full. A
    /// rejection that suggests an outdated route is retried once if the route has changed.
    ///
    /// # Errors
    /// `TopicNotFound`, `NoPermission` (no writable queue), `Illegal` (content rejected) or a
    /// retryable error. After `Timeout` or `Unavailable` the messages may have been stored.
    pub async fn send(&self, request: SendRequest) -> Result<SendResult, BackendError> {
        // Boxed, because the futures of all callers would otherwise be copied at this size.
        Box::pin(self.store(&request, RepeatCheck::Usual)).await
    }

    /// Returns whether any broker would do for a send. A log in an object store is soon back.
    pub(crate) fn can_change_broker(&self, request: &SendRequest) -> bool {
        let routes = &self.inner.routes;
        let topic = &request.topic;
        request.message_group.is_none()
            && !routes.logs_can_move()
            && routes.is_spread(topic)
            && self.inner.topics.peek(topic).is_some_and(|known| is_queue_topic(&known.attributes))
    }

    /// Like [`Self::send`], with a choice of what counts as a repeat.
    pub(crate) async fn store(
        &self,
        request: &SendRequest,
        check: RepeatCheck,
    ) -> Result<SendResult, BackendError> {
        let mut command = command(request)?;
        let mut route = self.route(&request.topic).await?;
        if check == RepeatCheck::Key {
            command.ext.set(NEEDS_CHECK, "true");
        }
        if check == RepeatCheck::Id {
            // An older broker would ignore a field, but rejects a code.
            command.code = own::SEND_ONCE;
            if route.brokers.len() > 1 || route.is_partial {
                command.ext.set(HAS_OTHER_BROKERS, "true");
            }
        }
        if request.message_group.is_some() && route.group_queues().is_none() {
            route = Box::pin(self.inner.routes.refreshed_topic(&request.topic)).await?;
        }
        let refusal = match self.send_along(&route, request, &command, check).await {
            Err(refusal) => refusal,
            sent => return sent,
        };
        match self.newer_route(&request.topic, &route, &refusal).await? {
            Some(newer) => self.send_along(&newer, request, &command, check).await,
            None => Err(refusal),
        }
    }

    async fn send_along(
        &self,
        route: &TopicRoute,
        request: &SendRequest,
        command: &Command,
        check: RepeatCheck,
    ) -> Result<SendResult, BackendError> {
        let group = request.message_group.as_deref();
        let queues =
            if group.is_some() { route.group_queues() } else { Some(route.write_queues()) };
        let Some(queues) = queues else {
            return Err(BackendError::Unavailable(format!(
                "a broker in namesrvAddr does not respond, so the queue of a message group in \
                 topic {} is unknown; retry",
                request.topic
            )));
        };
        if queues.is_empty() {
            return Err(route.missing_queue_error(&request.topic, "writable"));
        }
        let home = if group.is_none() { self.home_queues(route, request) } else { None };
        let first = match (group, &home) {
            (Some(group), _) => bucket_of(java_hash(group), queues.len()),
            (None, Some(home)) => home.start + route.next_send() % home.len(),
            (None, None) => route.next_send(),
        };
        let mut passed_over: HashSet<&str> = HashSet::new();
        let mut failure = BackendError::Unavailable("no broker".to_owned());
        let mut full = None;
        // Another broker is quicker than waiting for the next owner of a log, or for a slow disk.
        // But it may not recognise a repeat, so a message stays with a home that still answers.
        let is_held_up = |queue: &WriteQueue| {
            let broker = &queue.broker_name;
            let can_change = home.is_none() && route.brokers.len() > 1;
            self.inner.routes.is_vacant(broker)
                || (home.is_none() && self.is_struggling(broker))
                || (can_change && self.is_silent(broker))
        };
        // Those brokers get their turn in a second round.
        for step in 0..2 * queues.len() {
            let Some(queue) = queues.get(first.wrapping_add(step) % queues.len()) else { break };
            // A sender is told at once that the topic is full, and not after a broker's outage.
            if step >= queues.len() && full.is_some() {
                break;
            }
            if passed_over.contains(queue.broker_name.as_str()) {
                continue;
            }
            if group.is_none() && step < queues.len() && is_held_up(queue) {
                continue;
            }
            if check == RepeatCheck::AfterProbe
                && step < queues.len()
                && !Box::pin(self.responds(&queue.broker_name)).await
            {
                continue;
            }
            let mut first_try = command.clone();
            if route.brokers.len() > 1 {
                first_try.ext.set(MAY_BE_ABANDONED, "true");
            }
            let mut answer = self.send_to(queue, request, first_try).await;
            if answer.as_ref().is_ok_and(|answer| answer.ext.get(MAY_BE_ABANDONED).is_some()) {
                answer = Box::pin(self.send_to(queue, request, command.clone())).await;
            }
            match answer.and_then(|answer| outcome(&answer, queue, request)) {
                // A message group cannot fail over: another queue would break its order.
                Err(no_response) if no_response.not_sent && group.is_none() => {
                    passed_over.insert(&queue.broker_name);
                    failure = no_response.error;
                }
                // The broker has just become read-only, and the route does not show it yet.
                Ok(Err(refusal @ BackendError::NoPermission(_))) if group.is_none() => {
                    passed_over.insert(&queue.broker_name);
                    failure = refusal;
                }
                // Each broker bounds its own part of the topic, and this one has stored nothing.
                // Elsewhere, a message with a home might be missed by its repeat.
                Ok(Err(refusal @ BackendError::TopicFull(_)))
                    if group.is_none() && home.is_none() =>
                {
                    passed_over.insert(&queue.broker_name);
                    full = Some(refusal);
                }
                Err(no_response) => {
                    // Any other send may have waited for the broker's question to a silent one.
                    if route.brokers.len() > 1 && home.is_none() && command.code != own::SEND_ONCE {
                        self.note_silence(&queue.broker_name);
                    }
                    return Err(no_response.error);
                }
                Ok(answer) => return answer,
            }
        }
        Err(full.unwrap_or(failure))
    }

    async fn send_to(
        &self,
        queue: &WriteQueue,
        request: &SendRequest,
        mut command: Command,
    ) -> Result<Command, NoResponse> {
        command.ext.set_number(QUEUE_ID, queue.queue_id);
        let (broker, topic, timeout) = (&*queue.broker_name, &*request.topic, request.timeout);
        if command.body.len() > SMALL_BYTES {
            Box::pin(self.call_with_large_body((broker, topic), command, timeout, timeout)).await
        } else {
            self.call(broker, topic, command, timeout).await
        }
    }
}

/// SEND_MESSAGE_V2's name for the queue.
const QUEUE_ID: &str = "e";

/// Builds the request, except for the queue id.
fn command(request: &SendRequest) -> Result<Command, BackendError> {
    let (code, properties, body) = match request.messages.as_slice() {
        [] => return Err(BackendError::Illegal("no message".to_owned())),
        [message] => (request::SEND_MESSAGE_V2, message.properties.clone(), message.body.clone()),
        messages => (request::SEND_BATCH_MESSAGE, String::new(), batch_body(messages)?),
    };
    let header = SendMessageRequestHeader {
        // gRPC producers have no group, so the topic stands in for it, as in Apache's proxy.
        producer_group: request.topic.clone(),
        topic: request.topic.clone(),
        default_topic: TEMPLATE.0.to_owned(),
        default_topic_queue_nums: TEMPLATE.1,
        queue_id: 0,
        sys_flag: request.sys_flag,
        born_timestamp: request.born_timestamp,
        flag: 0,
        properties: Some(properties),
        reconsume_times: Some(0),
        unit_mode: Some(false),
        max_reconsume_times: None,
        batch: Some(code == request::SEND_BATCH_MESSAGE),
        broker_name: None,
    };
    let mut command = Command::request(code).with_header(&header).with_body(body);
    if let Some(sender) = &request.sender {
        command.ext.set(SENDER, sender);
    }
    Ok(command)
}

fn batch_body(messages: &[OutgoingMessage]) -> Result<Bytes, BackendError> {
    let items: Vec<BatchItem> = messages
        .iter()
        .map(|message| BatchItem {
            flag: 0,
            body: message.body.clone(),
            properties: message.properties.clone(),
        })
        .collect();
    let body = encode_batch(&items).map_err(|error| BackendError::Illegal(error.to_string()))?;
    // The broker would close the connection, which all clients share.
    if body.len() > limits::SEND_BATCH_BYTES {
        return Err(BackendError::Illegal(format!(
            "the messages have {} bytes with their properties, max is {}; send fewer in one call",
            body.len(),
            limits::SEND_BATCH_BYTES
        )));
    }
    Ok(body)
}

fn outcome(
    answer: &Command,
    queue: &WriteQueue,
    request: &SendRequest,
) -> Result<Result<SendResult, BackendError>, NoResponse> {
    match read_answer(answer, queue, request) {
        // A broker that has lost its log is passed over like one that is down.
        Err(error) if answer.ext.get(NOT_SERVING).is_some() => {
            Err(NoResponse { error, not_sent: true })
        }
        result => Ok(result),
    }
}

fn read_answer(
    answer: &Command,
    queue: &WriteQueue,
    request: &SendRequest,
) -> Result<SendResult, BackendError> {
    let status = match answer.code {
        response::SUCCESS => SendStatus::Ok,
        response::FLUSH_DISK_TIMEOUT => SendStatus::FlushDiskTimeout,
        response::FLUSH_SLAVE_TIMEOUT => SendStatus::FlushSlaveTimeout,
        response::SLAVE_NOT_AVAILABLE => SendStatus::SlaveNotAvailable,
        _ => {
            return Err(from_response(
                answer,
                Subject { topic: &request.topic, group: "", by_handle: false },
            ));
        }
    };
    let header: SendMessageResponseHeader = answer.header().map_err(unreadable)?;
    let receipts =
        if answer.body.is_empty() { Vec::new() } else { deduplication::receipts(answer) };
    Ok(SendResult {
        status,
        broker_name: receipts
            .first()
            .map_or(&queue.broker_name, |it| &it.first.receipt.broker_name)
            .clone(),
        receipts,
        is_unchecked: answer.ext.get(UNCHECKED).is_some(),
        queue_id: header.queue_id,
        queue_offset: header.queue_offset,
        offset_msg_ids: header.msg_id.split(',').map(str::to_owned).collect(),
        transaction_id: header.transaction_id,
        recall_handle: header.recall_handle,
    })
}

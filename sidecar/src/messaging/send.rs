//! Stores messages of one topic.

use waybill_ops::budget::Charge;
use waybill_protocol::job;
use waybill_protocol::message::offset_of_msg_id;
use waybill_protocol::topic::MessageType as TopicType;
use waybill_protocol::transaction::TransactionId;

use super::new_message::{NewMessage, check_types_against, validate};
use super::{Caller, Messaging, Problem, lite, permissions};
use crate::backend::{RepeatCheck, SendRequest, SendResult, SendStatus};

/// Retry and dead-letter topics accept every message type.
const UNTYPED_PREFIXES: [&str; 2] = ["%RETRY%", "%DLQ%"];

/// A message that a broker has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentMessage {
    /// Its id; for a repeat, that of the first send.
    pub message_id: String,
    /// Its offset in its queue.
    pub offset: i64,
    /// It repeats an earlier message, and was not stored again.
    pub is_repeat: bool,
    /// For a repeat, the tag of the first message.
    pub first_tag: Option<String>,
    /// It was stored although a broker that may have its key could not be asked.
    pub is_unchecked: bool,
    /// The id that ends the transaction of a half message.
    pub transaction_id: Option<String>,
    /// The handle that recalls a delayed message.
    pub recall_handle: Option<String>,
}

impl Messaging {
    /// Stores messages of one topic, and returns one result for each, in order.
    ///
    /// # Errors
    /// The call is not admitted, or a message breaks a rule. Nothing is stored then.
    pub fn send(
        &self,
        caller: &Caller,
        messages: Vec<NewMessage>,
    ) -> impl Future<Output = Result<Vec<Result<SentMessage, Problem>>, Problem>> {
        self.send_batch(caller, messages, false)
    }

    /// Messages that `are_alike` in order key and priority, and are not delayed, share a request.
    pub(super) async fn send_batch(
        &self,
        caller: &Caller,
        mut messages: Vec<NewMessage>,
        are_alike: bool,
    ) -> Result<Vec<Result<SentMessage, Problem>>, Problem> {
        let _permit = self
            .admit_send(caller, &messages)
            .map_err(|problem| self.refuse(&messages, problem))?;
        // A worker may send its job on with all properties, and these two belong to its delivery.
        for message in messages.iter_mut().filter(|it| !it.user_properties.is_empty()) {
            message
                .user_properties
                .retain(|name, _| name != job::CHECKPOINT && name != job::DELIVERY);
        }
        if messages.iter().any(|message| message.due_ms.is_some()) {
            let allowed =
                Box::pin(self.allow_long_delays(&mut messages, self.clock.now_ms())).await;
            allowed.map_err(|problem| self.refuse(&messages, problem))?;
        }
        let check = match messages.first() {
            Some(first) if first.is_once => RepeatCheck::Id,
            Some(first) if first.needs_key_check => RepeatCheck::Key,
            _ => RepeatCheck::Usual,
        };
        let is_repeatable =
            check == RepeatCheck::Usual && messages.iter().all(|message| message.is_repeatable);
        let now_ms = self.clock.now_ms();
        let refuse = |problem| self.refuse(&messages, problem);
        let topic = validate(&messages, &self.config.get(), now_ms).map_err(refuse)?;
        let sizes: Vec<usize> = messages.iter().map(|message| message.body.len()).collect();
        self.check_types(topic, messages.iter().map(NewMessage::actual_type))
            .await
            .map_err(refuse)?;
        if messages.iter().any(|message| !message.lite_topic.is_empty()) {
            Box::pin(self.check_lite_send(topic, &messages)).await.map_err(refuse)?;
        }

        // Such a message selects its queue, or needs its own recall handle or transaction id.
        let one_by_one = messages.iter().any(|message| message.actual_type() != TopicType::Normal);
        if one_by_one
            && messages.iter().any(|it| it.due_ms.is_some() && !it.message_group.is_empty())
        {
            Box::pin(self.check_delayed_order(topic)).await.map_err(refuse)?;
        }
        if one_by_one && messages.iter().any(NewMessage::has_delay_and_priority) {
            let fitted = Box::pin(self.fit_priorities(&mut messages)).await;
            fitted.map_err(|problem| self.refuse(&messages, problem))?;
        }
        let requests = self.send_requests(caller, &mut messages, one_by_one && !are_alike, now_ms);
        let requests = requests.map_err(|problem| self.refuse(&messages, problem))?;
        let mut results = Vec::with_capacity(messages.len());
        for request in requests {
            let batch = messages.iter_mut().skip(results.len()).take(request.messages.len());
            let needs_probe = is_repeatable && self.messages.can_change_broker(&request);
            let answer = if check != RepeatCheck::Usual || one_by_one {
                let check = if needs_probe { RepeatCheck::AfterProbe } else { check };
                let store = async move { self.messages.store(&request, check).await };
                caller.in_time(Box::pin(store)).await
            } else {
                caller.in_time(self.messages.send_combined(request, needs_probe)).await
            };
            results.extend(batch.enumerate().map(|(at, message)| match &answer {
                Ok(result) => sent_message(result, at, message),
                Err(error) => Err(error.clone().into()),
            }));
            if let Err(error) = &answer {
                self.refuse(&messages, error.clone().into());
            }
        }
        let stored = results.iter().zip(&sizes).filter(|(result, _)| result.is_ok());
        self.metrics.stored(stored.clone().count(), stored.map(|(_, size)| size).sum());
        Ok(results)
    }

    fn admit_send(&self, caller: &Caller, messages: &[NewMessage]) -> Result<Charge, Problem> {
        let permit = caller.admit_bodies(messages.iter().map(|it| it.body.len()).sum())?;
        self.record_activity(caller)?;
        // Valid calls have a single topic, so skipping consecutive duplicates is enough.
        let runs = messages.chunk_by(|a, b| a.topic == b.topic);
        let topics = runs.filter_map(|run| Some(run.first()?.topic.as_str()));
        // Validation rejects a blank name.
        let needs = topics.filter(|topic| !topic.trim().is_empty()).map(permissions::sending);
        self.access.authorize(&caller.identity, needs)?;
        Ok(permit)
    }

    /// Builds the broker requests, normally a single batch.
    fn send_requests(
        &self,
        caller: &Caller,
        messages: &mut [NewMessage],
        one_by_one: bool,
        now_ms: i64,
    ) -> Result<Vec<SendRequest>, Problem> {
        let lacks_host = messages.iter().any(|message| message.born_host.is_empty());
        let peer = caller.link.peer.filter(|_| lacks_host).map(|address| address.ip().to_string());
        let mut requests: Vec<SendRequest> = Vec::with_capacity(1);
        for message in messages {
            let sys_flag = message.sys_flag();
            let outgoing = message.take_outgoing(peer.as_deref())?;
            match requests.last_mut() {
                // All messages of a batch share its flags.
                Some(batch) if !one_by_one && batch.sys_flag == sys_flag => {
                    batch.messages.push(outgoing)
                }
                _ => requests.push(SendRequest {
                    topic: message.topic.clone(),
                    messages: vec![outgoing],
                    sys_flag,
                    born_timestamp: message.born_ms_or(now_ms),
                    message_group: message.order_key().cloned(),
                    sender: caller.identity.access_key().map(str::to_owned),
                    timeout: self.broker_timeout(),
                }),
            }
        }
        Ok(requests)
    }

    /// Checks that each message type matches the topic's, if type checking is enabled.
    pub(crate) async fn check_types(
        &self,
        topic: &str,
        types: impl IntoIterator<Item = TopicType>,
    ) -> Result<(), Problem> {
        let enabled = self.config.get().enable_topic_message_type_check;
        if !enabled || UNTYPED_PREFIXES.iter().any(|prefix| topic.starts_with(prefix)) {
            return Ok(());
        }
        // A missing topic is reported as such. Apache reports a type conflict instead.
        let config = self.messages.topic_config(topic).await?;
        check_types_against(&config.attributes, types)
    }

    async fn fit_priorities(&self, messages: &mut [NewMessage]) -> Result<(), Problem> {
        let Some(first) = messages.first() else { return Ok(()) };
        let expected = TopicType::of(&self.messages.topic_config(&first.topic).await?.attributes);
        messages.iter_mut().try_for_each(|message| message.fit_priority(expected))
    }

    /// Checks the messages of a send of which at least one names a lite topic.
    async fn check_lite_send(&self, topic: &str, messages: &[NewMessage]) -> Result<(), Problem> {
        // Even a MIXED topic, or a sidecar that checks no types, would lose these for readers.
        let expected = TopicType::of(&self.messages.topic_config(topic).await?.attributes);
        let conflict = |actual: TopicType| Problem::TypeConflict {
            expected: expected.as_str(),
            actual: actual.as_str(),
        };
        if expected != TopicType::Lite {
            return Err(conflict(TopicType::Lite));
        }
        for message in messages {
            match message.actual_type() {
                TopicType::Lite if message.priority.is_none() => {
                    lite::check_name(&message.lite_topic)?
                }
                TopicType::Lite => return Err(conflict(TopicType::Priority)),
                actual => return Err(conflict(actual)),
            }
        }
        Ok(())
    }
}

/// Builds the result of the message at index `at` of a request, and moves its id there.
fn sent_message(
    result: &SendResult,
    at: usize,
    message: &mut NewMessage,
) -> Result<SentMessage, Problem> {
    match result.status {
        SendStatus::Ok => {}
        SendStatus::FlushDiskTimeout => return Err(Problem::FlushDiskTimeout),
        SendStatus::FlushSlaveTimeout => return Err(Problem::FlushSlaveTimeout),
        SendStatus::SlaveNotAvailable => return Err(Problem::SlaveNotAvailable),
    }
    let mut message_id = std::mem::take(&mut message.message_id);
    let mut is_repeat = false;
    let mut first_tag = None;
    let mut offset = result.queue_offset.saturating_add(i64::try_from(at).unwrap_or(i64::MAX));
    if let Some(receipt) = result.receipts.get(at) {
        let first = &receipt.first.receipt;
        (is_repeat, offset) = (receipt.is_repeat, first.queue_offset);
        if !first.message_id.is_empty() && first.message_id != message_id {
            is_repeat = true;
            message_id.clone_from(&first.message_id);
        }
        if is_repeat {
            first_tag.clone_from(&receipt.first.tag);
        }
    }
    Ok(SentMessage {
        message_id,
        offset,
        is_repeat,
        first_tag,
        is_unchecked: result.is_unchecked && !is_repeat,
        transaction_id: if message.is_half { transaction_id(result, &message.topic) } else { None },
        recall_handle: result.recall_handle.clone(),
    })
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

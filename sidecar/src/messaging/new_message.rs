//! A message to be sent: its rules and its stored form. Pure.

use std::collections::HashMap;

use bytes::Bytes;
use waybill_protocol::expiry::{DEADLINE, parse_deadline};
use waybill_protocol::group_settings::Attributes;
use waybill_protocol::internal::job_queue::{DELAY_MAX_MS, is_queue_topic};
use waybill_protocol::job::TRACESTATE;
use waybill_protocol::message::{properties, properties::PropertyError, sys_flag};
use waybill_protocol::topic::MessageType as TopicType;
use waybill_protocol::topic::default_priority;

use super::problem::Problem;
use super::rules::topic;
use crate::backend::OutgoingMessage;
use crate::config::Config;
use crate::limits;

/// The length of a `tracestate` that W3C asks every service to pass on.
pub(crate) const TRACESTATE_BYTES_MAX: usize = 512;

/// A message as a producer describes it. Empty text means "not set".
#[derive(Clone, Debug, Default)]
pub struct NewMessage {
    /// The topic.
    pub topic: String,
    /// The id that the producer has chosen; required.
    pub message_id: String,
    /// The body, which is stored as it is.
    pub body: Bytes,
    /// The producer has compressed the body with gzip.
    pub is_compressed: bool,
    /// The application's own properties.
    pub user_properties: HashMap<String, String>,
    /// The tag for filters.
    pub tag: String,
    /// The keys for searches.
    pub keys: Vec<String>,
    /// The group of messages that are delivered in order.
    pub message_group: String,
    /// The lite topic within `topic`.
    pub lite_topic: String,
    /// The priority, 0 or more.
    pub priority: Option<i32>,
    /// Beside a delay, a topic without priorities ignores the priority, as Apache does.
    pub may_ignore_priority: bool,
    /// The due time in milliseconds since the epoch.
    pub due_ms: Option<i64>,
    /// The topic was found to be a job queue, which takes a longer delay.
    pub may_wait_long: bool,
    /// It is a repeat if any broker knows its id. The messages of one send agree in this.
    pub is_once: bool,
    /// It is stored only if every broker has denied its key. The messages of one send agree in this.
    pub needs_key_check: bool,
    /// Its sender would repeat it with `once` after a failure, and so wait for the same broker.
    pub is_repeatable: bool,
    /// This is a half message, which a transaction commits later.
    pub is_half: bool,
    /// The time before the first transaction check.
    pub recovery_ms: Option<i64>,
    /// The deliveries that the message has had elsewhere.
    pub delivery_attempt: i32,
    /// The creation time in milliseconds since the epoch; 0 stands for now.
    pub born_ms: i64,
    /// The producer's host; by default its address.
    pub born_host: String,
    /// The W3C trace context.
    pub trace_context: String,
    /// The reason why the adapter could not read all of it, to be reported after permissions.
    pub malformed: Option<Box<Problem>>,
}

impl NewMessage {
    /// Derives the type from the fields.
    pub(crate) fn actual_type(&self) -> TopicType {
        if self.is_half {
            TopicType::Transaction
        } else if self.due_ms.is_some() {
            TopicType::Delay
        } else if !self.message_group.is_empty() {
            TopicType::Fifo
        } else if !self.lite_topic.is_empty() {
            TopicType::Lite
        } else if self.priority.is_some() {
            TopicType::Priority
        } else {
            TopicType::Normal
        }
    }

    /// Returns whether the delay exceeds `max_ms`, unless that is 0 or less.
    pub(super) fn is_due_after(&self, now_ms: i64, max_ms: i64) -> bool {
        self.due_ms.is_some_and(|at| exceeds(at.saturating_sub(now_ms), max_ms))
    }

    pub(super) fn has_delay_and_priority(&self) -> bool {
        self.due_ms.is_some() && self.priority.is_some()
    }

    /// Drops or rejects the priority of a delayed message, unless its topic has priorities.
    pub(super) fn fit_priority(&mut self, expected: TopicType) -> Result<(), Problem> {
        if !self.has_delay_and_priority() || expected == TopicType::Priority {
            return Ok(());
        }
        if !self.may_ignore_priority {
            let actual = TopicType::Priority.as_str();
            return Err(Problem::TypeConflict { expected: expected.as_str(), actual });
        }
        self.priority = None;
        Ok(())
    }

    /// Returns the message group or the lite topic, either of which keeps messages in one queue.
    pub(super) fn order_key(&self) -> Option<&String> {
        [&self.message_group, &self.lite_topic].into_iter().find(|key| !key.is_empty())
    }

    /// Returns the system flags to store with the message.
    pub(crate) fn sys_flag(&self) -> i32 {
        let compressed = if self.is_compressed { sys_flag::COMPRESSED } else { 0 };
        let half = if self.is_half { sys_flag::TRANSACTION_PREPARED } else { 0 };
        compressed | half
    }

    /// Returns the creation time, defaulting to `now_ms`.
    pub(crate) fn born_ms_or(&self, now_ms: i64) -> i64 {
        if self.born_ms > 0 { self.born_ms } else { now_ms }
    }

    /// Returns the stored form, into which the body moves. `peer` is the default born host.
    pub(crate) fn take_outgoing(&mut self, peer: Option<&str>) -> Result<OutgoingMessage, Problem> {
        let born_host = peer.filter(|_| self.born_host.is_empty()).unwrap_or(&self.born_host);
        self.keys.retain(|key| !key.is_empty());
        let keys = self.keys.join(" ");
        let delivery_ms = text(self.due_ms);
        let attempt = text(Some(self.delivery_attempt).filter(|attempt| *attempt > 0));
        // Beside another type, a priority has no effect, as in Apache.
        let counts = |_: &i32| matches!(self.actual_type(), TopicType::Priority | TopicType::Delay);
        let priority = text(self.priority.filter(counts));
        // These producers have no group, so the topic stands in for it, as in Apache's proxy.
        let group = if self.is_half { self.topic.as_str() } else { "" };
        let recovery_ms = self.recovery_ms.filter(|_| self.is_half);
        let recovery = text(recovery_ms.map(|ms| ms / 1_000 + i64::from(ms % 1_000 > 0)));

        let own = [
            (properties::TRAN_MSG, if self.is_half { "true" } else { "" }),
            (properties::PGROUP, group),
            (properties::CHECK_IMMUNITY_TIME_IN_SECONDS, &recovery),
            (properties::TAGS, &self.tag),
            (properties::KEYS, &keys),
            (properties::UNIQ_KEY, &self.message_id),
            (properties::TIMER_DELIVER_MS, &delivery_ms),
            (properties::RECONSUME_TIME, &attempt),
            (properties::SHARDING_KEY, &self.message_group),
            (properties::PRIORITY, &priority),
            (properties::LITE_TOPIC, &self.lite_topic),
            (properties::TRACE_CONTEXT, &self.trace_context),
            (properties::BORN_HOST, born_host),
        ];
        let user = self.user_properties.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        // An empty system property means "not set".
        let all = user.chain(own.into_iter().filter(|(_, value)| !value.is_empty()));
        let properties = properties::encode(all).map_err(|error| match error {
            PropertyError::TooLong(_) => Problem::PropertiesTooLarge,
            PropertyError::EmptyName | PropertyError::Separator(_) => {
                Problem::TextControl("a property")
            }
        })?;
        Ok(OutgoingMessage { body: std::mem::take(&mut self.body), properties })
    }
}

fn text(number: Option<impl ToString>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// Checks that a topic with these attributes takes messages of these types.
pub(super) fn check_types_against(
    attributes: &Attributes,
    types: impl IntoIterator<Item = TopicType>,
) -> Result<(), Problem> {
    let expected = TopicType::of(attributes);
    // The queues of a mixed topic are not levels, and it is no parent of lite topics.
    let is_mixable = |actual| !matches!(actual, TopicType::Priority | TopicType::Lite);
    let fits = |actual| actual == expected || (expected == TopicType::Mixed && is_mixable(actual));
    let has_level = |actual| {
        matches!(actual, TopicType::Normal | TopicType::Delay | TopicType::Transaction)
            && default_priority(attributes).is_some()
    };
    match types.into_iter().find(|actual| !fits(*actual) && !has_level(*actual)) {
        Some(TopicType::Fifo) if is_queue_topic(attributes) => Err(Problem::QueueUnordered),
        Some(TopicType::Priority) if is_queue_topic(attributes) => Err(Problem::QueueOrdered),
        Some(actual) => {
            Err(Problem::TypeConflict { expected: expected.as_str(), actual: actual.as_str() })
        }
        None => Ok(()),
    }
}

/// Validates the messages of one send and returns their topic.
pub(crate) fn validate<'a>(
    messages: &'a [NewMessage],
    config: &Config,
    now_ms: i64,
) -> Result<&'a str, Problem> {
    let Some(first) = messages.first() else { return Err(Problem::NoMessage) };
    if messages.len() > limits::SEND_MESSAGES {
        return Err(Problem::TooManyMessages);
    }
    let name = topic(&first.topic)?;
    for message in messages {
        if message.topic != first.topic && topic(&message.topic)? != name {
            return Err(Problem::TopicsDiffer);
        }
        one_message(message, config, now_ms)?;
    }
    let bytes: usize = messages.iter().map(|message| message.body.len()).sum();
    if messages.len() > 1 && exceeds(bytes, config.max_message_size) {
        return Err(Problem::MessagesTooLarge(config.max_message_size));
    }
    Ok(name)
}

fn one_message(message: &NewMessage, config: &Config, now_ms: i64) -> Result<(), Problem> {
    if message.body.is_empty() && config.enable_message_body_empty_check {
        return Err(Problem::BodyEmpty);
    }
    if exceeds(message.body.len(), config.max_message_size) {
        return Err(Problem::BodyTooLarge(config.max_message_size));
    }
    if let Some(problem) = &message.malformed {
        return Err(Problem::clone(problem));
    }
    message_properties(message, config)?;
    if message.message_id.trim().is_empty() {
        return Err(Problem::MessageIdBlank);
    }
    if has_control(&message.message_id) {
        return Err(Problem::MessageIdControl);
    }
    message_group(&message.message_group, config)?;
    if let Some(priority) = message.priority.filter(|priority| *priority < 0) {
        return Err(Problem::PriorityNegative(priority));
    }
    for (name, text) in
        [("born host", message.born_host.as_str()), ("trace context", &message.trace_context)]
    {
        if has_control(text) {
            return Err(Problem::TextControl(name));
        }
    }
    if message.is_due_after(now_ms, config.max_delay_time_ms) {
        let own_ms = if message.may_wait_long { DELAY_MAX_MS } else { 0 };
        let max_ms = config.max_delay_time_ms.max(own_ms);
        if message.is_due_after(now_ms, max_ms) {
            return Err(Problem::DeliveryTooFar(max_ms));
        }
    }
    if message.is_half && message.due_ms.is_some() {
        return Err(Problem::TransactionDelayed);
    }
    if message
        .recovery_ms
        .is_some_and(|ms| exceeds(ms / 1_000, config.max_transaction_recovery_seconds))
    {
        return Err(Problem::RecoveryTooLong(config.max_transaction_recovery_seconds));
    }
    Ok(())
}

fn message_properties(message: &NewMessage, config: &Config) -> Result<(), Problem> {
    let user = &message.user_properties;
    // Tracing adds this property without the sender's doing, so it counts towards neither limit.
    let has_trace_state = !message.trace_context.is_empty()
        && user.get(TRACESTATE).is_some_and(|state| state.len() <= TRACESTATE_BYTES_MAX);
    if exceeds(user.len() - usize::from(has_trace_state), config.user_property_max_num) {
        return Err(Problem::TooManyProperties(config.user_property_max_num));
    }
    let mut bytes = 0;
    for (key, value) in user {
        if key.is_empty() {
            return Err(Problem::PropertyNameless);
        }
        if is_reserved(key) {
            return Err(Problem::PropertyReserved(key.clone()));
        }
        if has_control(key) {
            return Err(Problem::PropertyKeyControl);
        }
        if has_control(value) {
            return Err(Problem::PropertyValueControl);
        }
        if key == DEADLINE && parse_deadline(value).is_none() {
            // Producers could send any value before the property had a meaning.
            static WARNING: std::sync::Once = std::sync::Once::new();
            WARNING.call_once(|| {
                tracing::warn!("ignoring each {DEADLINE} that is not in milliseconds since 1970")
            });
        }
        if !(has_trace_state && key == TRACESTATE) {
            bytes += key.len() + value.len();
        }
    }
    let tag = &message.tag;
    if is_blank(tag) {
        return Err(Problem::TagBlank);
    }
    if tag.contains('|') {
        return Err(Problem::TagPipe);
    }
    if has_control(tag) {
        return Err(Problem::TagControl);
    }
    bytes += tag.len();
    for key in &message.keys {
        if is_blank(key) {
            return Err(Problem::KeyBlank);
        }
        if has_control(key) {
            return Err(Problem::KeyControl);
        }
        bytes += key.len();
    }
    if exceeds(bytes, config.max_user_property_size) {
        return Err(Problem::UserPropertiesTooLarge(config.max_user_property_size));
    }
    Ok(())
}

/// Returns whether a property is reserved by the broker or has its own field.
#[must_use]
pub(crate) fn is_reserved(key: &str) -> bool {
    properties::is_reserved(key)
        || key == properties::SHARDING_KEY
        || key == properties::TRACE_CONTEXT
}

fn message_group(group: &str, config: &Config) -> Result<(), Problem> {
    if is_blank(group) {
        return Err(Problem::MessageGroupBlank);
    }
    if config.max_message_group_size > 0 && !fits_below(group.len(), config.max_message_group_size)
    {
        return Err(Problem::MessageGroupTooLong(config.max_message_group_size));
    }
    if has_control(group) {
        return Err(Problem::MessageGroupControl);
    }
    Ok(())
}

/// Returns whether `value` exceeds `limit`. A limit of zero or less means unlimited.
fn exceeds(value: impl TryInto<i64>, limit: i64) -> bool {
    limit > 0 && value.try_into().unwrap_or(i64::MAX) > limit
}

fn fits_below(value: usize, end: i64) -> bool {
    i64::try_from(value).unwrap_or(i64::MAX) < end
}

/// Returns whether `text` is non-empty whitespace. Empty text means "not set".
fn is_blank(text: &str) -> bool {
    !text.is_empty() && text.trim().is_empty()
}

/// Detects control characters, which the stored form reserves as property separators.
fn has_control(text: &str) -> bool {
    // Nearly every text is printable ASCII, which needs no decoding.
    !text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && text.chars().any(char::is_control)
}

//! A sidecar's rules for a message, for programs that send it straight to a broker.

use waybill_protocol::group_settings::Attributes;
use waybill_protocol::internal::consistent_hash::bucket_of;
use waybill_protocol::message::java_hash;
use waybill_protocol::topic::MessageType;

use super::new_message::{NewMessage, check_types_against, validate};
use super::problem::Problem;
use crate::backend::OutgoingMessage;
use crate::config::Config;

/// Validates a message as a sidecar with the default configuration does, and converts it.
///
/// The longest delay is left to the broker. Without the topic's `attributes`, any type passes.
///
/// # Errors
/// The reason that a sidecar would give for rejecting the message.
pub fn outgoing(
    mut message: NewMessage,
    attributes: Option<&Attributes>,
) -> Result<OutgoingMessage, String> {
    let text = |problem: Problem| problem.to_string();
    let config = Config { max_delay_time_ms: 0, ..Config::default() };
    validate(std::slice::from_ref(&message), &config, 0).map_err(text)?;
    if let Some(attributes) = attributes {
        check_types_against(attributes, [message.actual_type()]).map_err(text)?;
        message.fit_priority(MessageType::of(attributes)).map_err(text)?;
    }
    message.take_outgoing(None).map_err(text)
}

/// Returns the index of a message group's queue among a topic's write queues, which are sorted by
/// broker name and queue id.
#[must_use]
pub fn queue_index(message_group: &str, queues: usize) -> usize {
    bucket_of(java_hash(message_group), queues.max(1))
}

//! Priorities: on a topic of that type, each queue is a level, and the highest is the most urgent.

use waybill_protocol::message::properties;
use waybill_protocol::topic::default_priority;

use super::Appender;
use super::request::Send;
use crate::core::state::queues::has_levels;
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;

/// Returns the queue of a send to a topic with `levels`: its priority, the topic's default, or 0.
pub(in crate::core) fn level(send: &Send, topic: &TopicInfo, levels: u32) -> u32 {
    let priority =
        send.messages.first().and_then(|message| text(&message.properties)?.parse().ok());
    let priority = priority.or_else(|| default_priority(&topic.config.attributes));
    priority.unwrap_or(0).min(levels.saturating_sub(1))
}

fn text(raw: &str) -> Option<&str> {
    // A substring search is faster than parsing.
    raw.contains(properties::PRIORITY).then(|| properties::get(raw, properties::PRIORITY))?
}

impl Appender {
    /// Checks that the priority of a client's send can take effect.
    pub(crate) fn check_priority(&self, send: &Send) -> Result<(), BrokerError> {
        let mut priorities = send.messages.iter().map(|message| text(&message.properties));
        let first = priorities.next().flatten();
        let problem = match first {
            _ if priorities.any(|other| other != first) => {
                "the messages of a batch have different priorities; send them one by one".to_owned()
            }
            // Retries and dead letters keep the properties of their message.
            None => return Ok(()),
            Some(_) if send.topic.starts_with('%') => return Ok(()),
            Some(text) if text.parse::<u32>().is_err() => {
                format!("{} is {text:.32?}, expected a number from 0", properties::PRIORITY)
            }
            Some(_) if self.state.topic(&send.topic).is_ok_and(|topic| has_levels(&topic)) => {
                return Ok(());
            }
            Some(_) => format!(
                "topic {} has no priorities; give it the message type PRIORITY, or send the \
                 message without the property {}",
                send.topic,
                properties::PRIORITY
            ),
        };
        Err(BrokerError::Illegal(problem))
    }
}

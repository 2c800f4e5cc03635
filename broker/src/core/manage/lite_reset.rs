//! Moves a group in one lite topic, which RocketMQ's tools address as a topic with one queue.

use tracing::info;
use waybill_protocol::remoting::LiteStart;

use super::Manager;
use super::reset::{Reset, ResetTo};
use crate::core::state::lite::readers::Name;
use crate::core::state::lite::{check_bound, check_parent};
use crate::error::BrokerError;
use waybill_store::Admit;

/// Returns the parent and the lite topic of a name of the form `%LMQ%$parent$name`.
pub(crate) fn split_queue_name(topic: &str) -> Option<(&str, &str)> {
    topic.strip_prefix("%LMQ%$")?.split_once('$')
}

/// When the waiting polls get the messages of a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakePolls {
    /// At once.
    Now,
    /// At their next look. Tools reset in two steps, which would deliver the messages twice.
    Later,
}

impl Manager {
    /// Returns the offset of a lite topic's first message that was stored at or after a time.
    pub(crate) async fn search_lite_offset(
        &self,
        (parent, name): (&str, &str),
        time_ms: i64,
    ) -> Result<u64, BrokerError> {
        let topic = self.state.topic(parent)?;
        check_parent(&topic)?;
        let Some(head) = self.state.head(topic.id, name)? else { return Ok(0) };
        Ok(self.receive.search_start(topic.id, name, &head, (0, time_ms)).await?.offset)
    }

    /// Durably moves a group in the lite topic `name`, and discards its open batch.
    ///
    /// Returns the new offset, or `None` if this broker has no such lite topic.
    pub(crate) async fn reset_lite(
        &self,
        reset: &Reset,
        (parent, name): (&str, &str),
        wake: WakePolls,
    ) -> Result<Option<u64>, BrokerError> {
        let (group, topic) = (self.state.group(&reset.group)?, self.state.topic(parent)?);
        check_bound(&group, &topic)?;
        if let Some(queue) = reset.queue.filter(|queue| *queue != 0) {
            let reason = format!("a lite topic has no queue {queue}; use queue 0");
            return Err(BrokerError::InvalidParameter(reason));
        }
        let start = match reset.to {
            ResetTo::Latest => LiteStart::Offset(i64::MAX),
            ResetTo::Time(time_ms) => LiteStart::Timestamp(time_ms),
            ResetTo::Offset(offset) | ResetTo::Commit(offset) => {
                LiteStart::Offset(offset.try_into().unwrap_or(i64::MAX))
            }
        };
        self.state.store.admit(Admit::State)?;
        let at = self.state.open_group_topic(&group, &topic)?;
        let Some(position) = self.receive.find_start(&at, name, start).await? else {
            return Ok(None);
        };
        let offset = position.next.offset;
        let writes = {
            let deleted = || BrokerError::TopicNotFound(parent.to_owned());
            let mut ledger = at.open_ledger().ok_or_else(deleted)?;
            let mut state = self.state.open_lite(&group, &at);
            self.receive.move_to(&at, &mut ledger, &mut state, &Name::from(name), position)?;
            if wake == WakePolls::Now {
                state.wake(&at);
            }
            state.writes()
        };
        self.state.store.barrier().await?;
        at.lite_state().settle(writes);
        info!(group = reset.group, topic = reset.topic, offset, "offsets were reset");
        Ok(Some(offset))
    }
}

//! CONSUMER_SEND_MSG_BACK: a consumer asks for a later redelivery.
//!
//! If the request has a receipt handle (a Waybill extension), the lease's deadline moves to the
//! requested time. Pull consumers of 4.x have no handle and name a log position that their group
//! has passed. They get a copy in the group's retry topic, which carries the attempt count.

use waybill_protocol::message::{StoredMessage, offset_msg_id, properties};
use waybill_protocol::names::retry_topic_of_group;
use waybill_protocol::remoting::{RetrySchedule, SubscriptionGroupConfig};

use super::Settler;
use super::dead_letters::record_origin;
use super::forward::Forward;
use super::outcome::Effect;
use super::retry_delays::chance;
use crate::core::append::deduplication::copies::leave_window;
use crate::core::append::delay::{level_ms, leveled, note_timer};
use crate::core::append::request::{OutgoingMessage, Send};
use crate::core::ledger::{DeliveryRef, LeaseChange, LeaseEvent};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

/// A consumer's request for a later redelivery.
#[derive(Debug, Clone)]
pub struct SendBack {
    /// The message and the group.
    pub forward: Forward,
    /// The delay level. 0 uses the group's retry policy, and a negative level dead-letters.
    pub delay_level: i32,
    /// Maximum number of redeliveries; `None` uses the group's setting.
    pub retries: Option<i32>,
}

impl Settler {
    /// Durably schedules a redelivery, or dead-letters on request or after the last attempt.
    ///
    /// # Errors
    /// The group does not exist; see also [`Settler::forward_to_dead_letters`]
    /// and `Appender::send`.
    pub async fn send_back(&self, back: &SendBack) -> Result<(), BrokerError> {
        let group = self.state.group(&back.forward.group)?;
        let Some(level) = u32::try_from(back.delay_level).ok() else {
            return self.forward_to_dead_letters(&back.forward).await;
        };
        let Some(handle) = back.forward.handle else {
            return self.retry_copy(back, &group, level).await;
        };
        let group_topic =
            self.state.group_topic_by_name(&back.forward.group, &back.forward.topic)?;
        let job = (handle.queue, handle.offset);
        let own = group_topic.as_ref().map(|of| of.notes.get(&self.state.store, job).own);
        let retries = group.retries_for(back.retries, &own.unwrap_or_default());
        let lease = group_topic.and_then(|group_topic| {
            group_topic.open_ledger()?.get(handle.queue, handle.offset).copied()
        });
        let attempts = lease.map_or(1, |lease| lease.delivered_attempt());
        if attempts > u32::try_from(retries).unwrap_or(0) {
            return self.forward_to_dead_letters(&back.forward).await;
        }
        let invisible_ms = match level {
            0 => RetrySchedule::of(&group.config).delay_ms(attempts),
            level => level_ms(&self.state.config.load().message_delay_level, level).1,
        };
        let entry = LeaseChange::new(handle, invisible_ms, LeaseEvent::Nack);
        let effects = self.change(&back.forward.group, &back.forward.topic, &[entry]).await?;
        match effects.first() {
            Some(Effect::Changed { .. } | Effect::AlreadyDone) => Ok(()),
            _ => Err(BrokerError::StaleHandle("the handle names no live delivery".into())),
        }
    }

    /// Sends a delayed copy to the group's retry topic.
    async fn retry_copy(
        &self,
        back: &SendBack,
        group: &GroupInfo,
        level: u32,
    ) -> Result<(), BrokerError> {
        let position = back.forward.position;
        let message = StoredMessage::decode(&mut self.read_received(group, position).await?);
        let message = message.map_err(|error| BrokerError::Internal(error.to_string()))?;
        let earlier = u32::try_from(message.reconsume_times).unwrap_or(0);
        let own = group.own_settings(&message.properties);
        if earlier >= u32::try_from(group.retries_for(back.retries, &own)).unwrap_or(0) {
            return self.forward_to_dead_letters(&back.forward).await;
        }
        // As in Apache RocketMQ, zero retry queues disable retries.
        if group.config.retry_queue_nums == 0 {
            return Ok(());
        }
        let name = retry_topic_of_group(&group.config.group_name);
        self.state.create_future_topic(&name).await?;
        let topic = self.state.topic(&name)?;
        let queues = topic.config.write_queue_nums.cast_unsigned();
        let queue = self.state.topic_queues(topic.id).next_round_robin(queues);
        let mut raw = message.properties.clone();
        leave_window(&mut raw);
        // The retry's own delay replaces the evidence of an earlier one.
        note_timer(&mut raw, message.born_timestamp, None);
        let id = offset_msg_id(self.state.store_host(), position.cast_signed());
        record_origin(&mut raw, &message.topic, &id);
        properties::set(&mut raw, properties::REAL_TOPIC, &name);
        properties::set(&mut raw, properties::REAL_QID, &queue.to_string());
        let chance = chance(DeliveryRef { queue, offset: position, pop_time_ms: 0 });
        let failures = earlier.saturating_add(1);
        let backoff_ms = own.delay_ms(&group.config, failures, chance);
        let (level, delay_ms) = self.retry_delay(group, level, failures, backoff_ms);
        let delay = leveled(&raw, level, self.state.date().saturating_add(delay_ms));
        let copy = OutgoingMessage {
            flag: message.flag,
            body: message.body,
            properties: delay.properties,
        };
        let send = Send {
            topic: name,
            queue_id: queue.cast_signed(),
            default_queues: 0,
            sys_flag: message.sys_flag,
            born_timestamp: message.born_timestamp,
            born_host: message.born_host,
            reconsume_times: message.reconsume_times.saturating_add(1),
            messages: vec![copy],
        };
        self.append.send_at(send, (delay_ms > 0).then_some(delay.due_ms)).await.map(drop)
    }

    /// Returns the level that a retry copy shows after `failures` deliveries, and its delay in
    /// milliseconds. `asked` is the consumer's level, or 0.
    fn retry_delay(
        &self,
        group: &GroupInfo,
        asked: u32,
        failures: u32,
        backoff_ms: i64,
    ) -> (u32, i64) {
        // Apache's retries begin at level 3, which is also the default policy.
        let level = if asked > 0 { asked } else { failures.saturating_add(2) };
        let (level, level_ms) = level_ms(&self.state.config.load().message_delay_level, level);
        let schedule = RetrySchedule::of(&group.config);
        if asked > 0 || schedule == RetrySchedule::of(&SubscriptionGroupConfig::default()) {
            return (level, level_ms);
        }
        (level, backoff_ms.min(self.append.delay_max_ms()))
    }
}

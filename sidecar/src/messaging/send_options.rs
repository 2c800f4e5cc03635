//! The options of a send whose effect depends on its topic.

use waybill_protocol::deduplication::{DedupBy, Deduplication, is_unique};
use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::group_settings::{Attributes, RENEW_MAX_TIME};
use waybill_protocol::internal::UNCREATED;
use waybill_protocol::internal::job_queue::{UNIQUE_KEY, is_queue_topic};
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::topic::MessageType;

use super::{Caller, Messaging, NewMessage, Problem, permissions, rules};

/// The warning about a deadline, which over gRPC is the message of the status `OK`.
pub const IGNORED_DEADLINE: &str = "the job's expiry has no effect so far: no group that reads \
    this topic has expiry on; run waybill group update GROUP --on-expiry dead-letter";

impl NewMessage {
    pub(crate) fn has_deadline(&self) -> bool {
        !self.user_properties.is_empty() && self.user_properties.contains_key(DEADLINE)
    }
}

impl Messaging {
    /// Returns whether no reader of a topic has expiry on, and false if that is unknown.
    pub(crate) async fn ignores_deadlines(&self, topic: &str) -> bool {
        self.messages.has_expiring_reader(topic).await == Some(false)
    }

    /// Returns whether a topic is known not to keep the unique keys of jobs.
    pub(crate) async fn ignores_unique_keys(&self, caller: &Caller, topic: &str) -> bool {
        self.stored_topic_is(caller, topic, |attributes| {
            let by = Deduplication::of(attributes).map(|rule| rule.by);
            !is_unique(attributes) || by != Some(DedupBy::Property(UNIQUE_KEY))
        })
        .await
    }

    /// Returns whether a topic is known not to be a job queue.
    pub(crate) async fn ignores_own_settings(&self, caller: &Caller, topic: &str) -> bool {
        self.stored_topic_is(caller, topic, |attributes| !is_queue_topic(attributes)).await
    }

    /// Returns false for a topic that is missing or forbidden, which the send itself deals with.
    async fn stored_topic_is(
        &self,
        caller: &Caller,
        topic: &str,
        holds: impl FnOnce(&Attributes) -> bool,
    ) -> bool {
        self.access.allows(&caller.identity, permissions::sending(topic))
            && self.messages.topic_config(topic).await.is_ok_and(|topic| {
                !topic.attributes.contains_key(UNCREATED) && holds(&topic.attributes)
            })
    }

    /// Returns a job queue's timeout if it is known to be below a job's own.
    pub(crate) async fn shorter_job_timeout_ms(
        &self,
        caller: &Caller,
        topic: &str,
        own_ms: i64,
    ) -> Option<i64> {
        // The send itself reports every other problem.
        if !self.access.allows(&caller.identity, permissions::sending(topic))
            || !is_queue_topic(&self.messages.topic_config(topic).await.ok()?.attributes)
        {
            return None;
        }
        let usual_ms = self.config.get().renew_max_time_ms;
        let limit_ms = |group: &SubscriptionGroupConfig| {
            RENEW_MAX_TIME.number(&group.attributes).unwrap_or(usual_ms)
        };
        // The limit may have been raised through another sidecar just now.
        self.messages.forget_group_unless(topic, |group| limit_ms(group) >= own_ms);
        let group = self.messages.group_config(topic, Some(topic)).await.ok()?;
        Some(limit_ms(&group)).filter(|ms| *ms < own_ms)
    }

    /// Lifts the limit on the delays of messages that go to a job queue.
    ///
    /// `now_ms` must be no later than the time with which the messages are validated.
    pub(super) async fn allow_long_delays(
        &self,
        messages: &mut [NewMessage],
        now_ms: i64,
    ) -> Result<(), Problem> {
        let max_ms = self.config.get().max_delay_time_ms;
        let first = messages.iter().find(|it| it.is_due_after(now_ms, max_ms));
        let Some(topic) = first.and_then(|it| rules::topic(&it.topic).ok()) else { return Ok(()) };
        let is_queue = match self.messages.topic_config(topic).await {
            Err(error) if error.is_retryable() => return Err(error.into()),
            found => found.is_ok_and(|topic| is_queue_topic(&topic.attributes)),
        };
        messages.iter_mut().for_each(|message| message.may_wait_long = is_queue);
        Ok(())
    }

    /// Rejects a message group in an unordered job queue, which the type of a delayed job hides.
    pub(super) async fn check_delayed_order(&self, topic: &str) -> Result<(), Problem> {
        // The type of these messages is no conflict in a plain topic.
        match self.check_types(topic, [MessageType::Fifo]).await {
            Err(Problem::QueueUnordered) => Err(Problem::QueueUnordered),
            _ => Ok(()),
        }
    }

    /// Removes due times that have come, if the messages' topic would reject them as delays.
    pub(crate) async fn drop_needless_delays(&self, caller: &Caller, messages: &mut [NewMessage]) {
        let now_ms = self.clock.now_ms();
        let first = messages.iter().find(|it| it.due_ms.is_some_and(|ms| ms <= now_ms));
        let Some(NewMessage { topic, .. }) = first else { return };
        // The send itself reports every other problem.
        if !self.access.allows(&caller.identity, permissions::sending(topic)) {
            return;
        }
        let checked = self.check_types(topic, [MessageType::Delay]).await;
        if matches!(checked, Err(Problem::TypeConflict { .. })) {
            for message in messages {
                message.due_ms.take_if(|ms| *ms <= now_ms);
            }
        }
    }
}

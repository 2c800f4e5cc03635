//! The options of a send that have no effect on its topic.

use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::topic::MessageType;

use super::{Caller, Messaging, NewMessage, Problem, permissions};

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

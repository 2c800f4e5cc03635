//! The steps of a join, and the snooze of a job that waits for its children.
//!
//! The parent's broker has the record, so any sidecar can take the next step.

use std::collections::BTreeMap;
use std::slice;

use serde::Deserialize;
use waybill_protocol::internal::job_queue::DELAY_MAX_MS;
use waybill_protocol::internal::joins::{
    CheckpointJoin, Condition, JoinAction, JoinStep, JoinView, Reading, split_child_id,
};
use waybill_protocol::job::{
    DeliveryToken, ERROR_BYTES_MAX, JobName, JobRecord, Report, shorten_error,
};
use waybill_protocol::message::StoredMessage;
use waybill_protocol::topic::MessageType;

use super::new_message::validate;
use super::{Caller, Messaging, NewMessage, Problem, Reported, Subscription, permissions};
use crate::backend::{BackendError, JobQuery, RejectedReport};
use crate::receipts::Holder;

/// The body of a job in which a library of 0.4.0 keeps the ends of children, by their ids.
#[derive(Deserialize)]
struct SavedEnds {
    ends: BTreeMap<String, Option<JobRecord>>,
}

impl Messaging {
    /// Applies a step to the join of a delivery, and returns what the join needs next.
    ///
    /// It takes the permissions to consume the parent, and to see the queue of the children.
    pub(crate) async fn step_join(
        &self,
        caller: &Caller,
        token: &DeliveryToken,
        name: &str,
        step: JoinStep,
        reading: Reading,
    ) -> Result<JoinView, Problem> {
        let _permit = caller.admit_lease_call()?;
        self.record_activity(caller)?;
        self.admit_reports(caller, Subscription { group: &token.group, topic: &token.topic })?;
        let action = JoinAction::Step(name.to_owned(), step);
        let view: JoinView = match self.messages.join(token, action, reading).await {
            Ok(view) => view,
            Err(RejectedReport { error, stop: Some(reason) }) => {
                return Err(Problem::Stopped(error, reason));
            }
            Err(RejectedReport { error, stop: None }) => return Err(error.into()),
        };
        if !view.queue.is_empty() {
            self.access.authorize(&caller.identity, [permissions::seeing(&view.queue)])?;
        }
        Ok(view)
    }

    /// Snoozes a job until a condition holds, or at most for the delay of `report`.
    pub(crate) async fn snooze_until(
        &self,
        caller: &Caller,
        token: DeliveryToken,
        until: Condition,
        mut report: Report,
    ) -> Result<Reported, Problem> {
        let _permit = caller.admit_lease_call()?;
        self.record_activity(caller)?;
        let group = token.group.clone();
        let topic = token.topic.clone();
        self.admit_reports(caller, Subscription { group: &group, topic: &topic })?;
        report.check()?;
        let outcome = report.outcome;
        if outcome.duration_ms() > Some(DELAY_MAX_MS) {
            return Err(Problem::InvisibleTooLong(DELAY_MAX_MS));
        }
        report.error = report.error.map(|error| shorten_error(&error, ERROR_BYTES_MAX));
        let action = JoinAction::Wait(until, Box::new(report));
        let answer = self.messages.join(&token, action, Reading::default()).await;
        let holder = Holder { client: &caller.client_id, group: &group, topic: &topic };
        self.follow_report(holder, token, outcome, answer, &mut Vec::new()).await
    }

    /// Checks that the caller may send children to a job queue. Returns whether it has priorities.
    pub(crate) async fn admit_children(
        &self,
        caller: &Caller,
        queue: &str,
    ) -> Result<bool, Problem> {
        self.access.authorize(&caller.identity, [permissions::sending(queue)])?;
        self.messages.require_queue(queue).await?;
        let topic = self.messages.topic_config(queue).await?;
        Ok(MessageType::of(&topic.attributes) == MessageType::Priority)
    }

    /// Applies the rules of a send, because a join cannot drop a child once it has begun.
    pub(crate) async fn check_child(&self, mut child: NewMessage) -> Result<(), Problem> {
        child.may_wait_long = true;
        validate(slice::from_ref(&child), &self.config.get(), self.clock.now_ms())?;
        // A delay hides the type that these options need.
        child.due_ms = None;
        self.check_types(&child.topic, [child.actual_type()]).await?;
        child.take_outgoing(None).map(drop)
    }

    /// Reads one of the jobs in which a library of 0.4.0 has saved the ends of a join's children.
    pub(crate) async fn saved_ends(
        &self,
        queue: &str,
        (prefix, join): (&str, &CheckpointJoin),
        part: u32,
    ) -> Result<Option<Vec<(u32, JobRecord)>>, Problem> {
        let id = format!("{prefix}/ends/{}/{part}", join.since.round());
        let name = JobName::Id(&id);
        let query = JobQuery {
            group: queue,
            topic: queue,
            name,
            with_message: true,
            with_tenant: false,
            is_wait: false,
            seen: None,
        };
        let job = match self.find_job(query).await {
            Err(BackendError::MessageNotFound(_)) => return Ok(None),
            job => job?,
        };
        let message =
            job.stored_message.and_then(|mut bytes| StoredMessage::decode(&mut bytes).ok());
        let saved =
            message.and_then(|message| serde_json::from_slice::<SavedEnds>(&message.body).ok());
        let indexed = |(id, end): (String, Option<JobRecord>)| {
            Some((split_child_id(&id)?.1, end.filter(|end| end.status.ended_at.is_some())?))
        };
        Ok(saved.map(|saved| saved.ends.into_iter().filter_map(indexed).collect()))
    }
}

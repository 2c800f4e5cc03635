//! Jobs that wait for their children: JOIN_CHILDREN from sidecars, and SHARE_JOINS between brokers.
//!
//! - `claim`: asks all brokers whether the ids for new children are free
//! - `survey`: reads the states of children at all brokers
//! - `watch`: the tasks that send hints, read children, wake parents and pass cancels on

mod claim;
mod survey;
mod watch;

use std::time::Duration;

use tokio::time::timeout;
use waybill_protocol::internal::job_queue::DELAY_MAX_MS;
use waybill_protocol::internal::jobs::HandleAnswer;
use waybill_protocol::internal::joins::{Condition, JoinAction, JoinRequest, JoinStep, Reading};
use waybill_protocol::job::{JobOutcome, Progress, Report};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::jobs::names;
use super::{HandlerResult, job_life, ok, ok_json};
use crate::Broker;
use crate::core::manage::joins::PeerMessage;
use crate::core::workers::SignOfWork;
use crate::core::{DeliveryRef, WorkerReport};
use crate::error::BrokerError;

/// The longest that a request waits for work that goes on without it. Sidecars wait for longer.
const PATIENCE: Duration = Duration::from_secs(1);
/// The field of a response to hints that says that the broker may still lack earlier ends.
const IN_DOUBT: &str = "inDoubt";

pub(super) async fn join(broker: &Broker, command: &Command) -> HandlerResult {
    let JoinRequest { queue_id, offset, pop_time, action, reading } = command.json()?;
    let delivery = DeliveryRef { queue: queue_id, offset, pop_time_ms: pop_time };
    broker.record_work(command, std::iter::once((delivery, SignOfWork::Report)));
    match action {
        JoinAction::Wait(until, report) => wait(broker, command, delivery, until, *report).await,
        JoinAction::Step(name, step) => {
            let answer = take_step(broker, command, delivery, &name, (step, reading)).await;
            if let Err(BrokerError::StaleHandle(_)) = answer {
                // The verdict on an empty report says why the delivery has ended.
                let report = WorkerReport::new(delivery, Report::default());
                let verdict = job_life::report_one(broker, command, report).await;
                if verdict.report.code != response::SUCCESS {
                    return Ok(respond(&verdict));
                }
            }
            answer
        }
    }
}

async fn take_step(
    broker: &Broker,
    command: &Command,
    delivery: DeliveryRef,
    name: &str,
    (step, reading): (JoinStep, Reading),
) -> HandlerResult {
    let core = broker.core();
    let parent = core.manage.parent_delivery(names(command)?, delivery).await?;
    let from = if let JoinStep::Read { from } = step { Some(from) } else { None };
    let topic = core.manage.join_topic().await?;
    let (key, replacement) = core.manage.step_join(&parent, (topic, name), step)?;
    if let Some(commit) = replacement {
        commit.await?;
    }
    if let Some(key) = &key {
        claim::advance(broker, &core, key).await?;
    }
    let is_first_batch = reading.given.as_ref().is_none_or(|given| given.first == 0);
    // A failed child may have been redriven, which sends no hint.
    if let (Some(key), Some(0)) = (key, from)
        && is_first_batch
    {
        let keys = [key];
        let survey = survey::read_joins(broker, &core, &keys, survey::Absence::IsLoss);
        if timeout(PATIENCE, survey).await.is_err() {
            keys.iter().for_each(|key| core.manage.doubt_join(key));
        }
    }
    Ok(ok_json(&core.manage.read_join(&parent, name, from.unwrap_or(0), reading).await?))
}

async fn wait(
    broker: &Broker,
    command: &Command,
    delivery: DeliveryRef,
    until: Condition,
    mut report: Report,
) -> HandlerResult {
    let JobOutcome::Snooze { delay_ms } = report.outcome else {
        return Err(BrokerError::InvalidParameter("only a snooze has a condition".into()));
    };
    report.outcome = JobOutcome::Snooze { delay_ms: delay_ms.or(Some(DELAY_MAX_MS)) };
    // With a progress, the job counts as begun, and so does not expire.
    report.progress = Some(Progress::default());
    let manage = &broker.core().manage;
    let parent = manage.parent_delivery(names(command)?, delivery).await.and_then(|parent| {
        manage.set_condition(&parent, Some(until), delay_ms.is_some())?;
        Ok(parent)
    });
    let parent = match parent {
        Ok(parent) => Some(parent),
        // The report is a repeat or too late, and its verdict says which.
        Err(BrokerError::StaleHandle(_)) => None,
        Err(error) => return Err(error),
    };
    let answer = job_life::report_one(broker, command, WorkerReport::new(delivery, report)).await;
    match (&parent, answer.report.code) {
        (Some(parent), response::SUCCESS) => manage.check_condition(parent),
        // This fails if the delivery has ended, and then no other snooze can get the condition.
        (Some(parent), _) => drop(manage.set_condition(parent, None, false)),
        (None, _) => {}
    }
    Ok(respond(&answer))
}

/// A rejection has the answer as its body too, for the reason of the stop.
fn respond(answer: &HandleAnswer) -> Command {
    let body = serde_json::to_vec(answer).unwrap_or_default();
    Command::response(answer.report.code, answer.report.remark.clone()).with_body(body)
}

pub(super) async fn share(broker: &Broker, command: &Command) -> HandlerResult {
    let core = broker.core();
    let mut answer = ok();
    match command.json()? {
        PeerMessage::Hints(from, hints) => {
            let joins = core.state.joins();
            joins.hear(from, &hints);
            if joins.is_in_doubt() {
                answer.ext.set(IN_DOUBT, "true");
            }
        }
        PeerMessage::Cancel(children) => core.manage.cancel_children(&children).await?,
        PeerMessage::Claim(from, ids) => {
            // A broker may have reached itself under another address.
            if from != broker.name() && core.manage.has_rival_join(&ids, None) {
                answer.ext.set(claim::TAKEN, "true");
            }
        }
        PeerMessage::Transfer(shipment) => core.manage.store_join(*shipment).await?,
    }
    Ok(answer)
}

/// Runs a cancel. If that hits a parent, it returns once the children have been cancelled too.
pub(super) async fn with_children<T>(broker: &Broker, cancel: impl Future<Output = T>) -> T {
    let core = broker.core();
    let joins = core.state.joins();
    let before = joins.cancelled();
    let answer = cancel.await;
    let passed = async {
        while joins.cancelled() != before {
            let next = joins.signals.cancel_passed.notified();
            if !joins.has_new_cancels() {
                break;
            }
            next.await;
        }
    };
    let _goes_on = timeout(PATIENCE, passed).await;
    answer
}

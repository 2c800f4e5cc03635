//! A join: stores the calls of a job's children with that job, sends them, and reads their ends.
//!
//! Children are sent from the record and never from the request. So a later run of the parent
//! finishes what the first has begun. It gets the ends only if it makes the same calls, which the
//! broker checks, or if it asks for the stored calls with them.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;
use waybill_protocol::internal::joins::{
    CheckpointJoin, GivenCalls, JoinPart, JoinStage, JoinStep, JoinView, Reading, SendObstacle,
    check_name, child_id, split_namespace,
};
use waybill_protocol::job::{DeliveryToken, TRACEPARENT};
use waybill_protocol::names::in_namespace;

use super::body::parse_leniently;
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::inheritance::{Parent, join_failure};
use super::jobs::to_wire;
use super::leases::read_handle;
use super::new_job::NewJob;
use super::routes::decode;
use super::send::check_timeout;
use super::wire::{Job, JobMessage, Join, JoinAnswer, JoinState, Message};
use crate::backend::BackendError;
use crate::limits;
use crate::messaging::{Caller, NewMessage, Problem};

/// The children that are stored and sent together, and their size.
const PART_CHILDREN: usize = 256;
const PART_BYTES: usize = 256 * 1024;
/// A call begins no further sends after this time, so that it ends before its caller gives up.
const SENDING_TIME: Duration = Duration::from_secs(3);
/// The most characters of an obstacle, which becomes part of the parent's progress.
const OBSTACLE_CHARS: usize = 200;

/// One join of one delivery.
struct JoinCall<'a> {
    call: &'a Call<'a>,
    caller: Caller,
    token: DeliveryToken,
    name: String,
}

pub(super) async fn answer(call: &Call<'_>) -> Reply {
    let request: Join = parse_leniently(&call.body)?;
    let handle = decode(call.target.handle.unwrap_or_default())?;
    let (token, worker) = read_handle(&handle)?;
    let name = decode(call.target.id)?.into_owned();
    check_name(&name).map_err(Failure::invalid)?;
    let join = JoinCall { call, caller: call.holder(worker)?, token, name };
    let takes_order = request.calls.is_some();
    let mut reading = join.reading(&request)?;
    let mut view = join.read(request.from.unwrap_or(0), reading.clone()).await?;
    let was_over = matches!(view.stage, JoinStage::Over { .. });
    if matches!(view.stage, JoinStage::Calls { .. }) && request.children.is_some() {
        reading.given = None;
        view = join.store(view, request).await?;
    }
    let until = Instant::now() + SENDING_TIME;
    let mut obstacle = None;
    let mut has_repeats = false;
    while obstacle.is_none()
        && Instant::now() < until
        && let JoinStage::Sends { calls, end, once } = &mut view.stage
    {
        let sent = join.send(&view.queue, &view.prefix, std::mem::take(calls), *once).await;
        has_repeats |= sent.has_repeats;
        let (next, problem) = sent.failure.unzip();
        obstacle = problem.as_ref().and_then(obstacle_of);
        let step = JoinStep::Sent { sent: next.unwrap_or(*end), obstacle: obstacle.clone() };
        view = join.step(step).await?;
        if let Some(problem) = problem
            && obstacle.is_none()
        {
            return Err(problem.into());
        }
    }
    // Only a read looks at the calls, and one of the other steps may have found the join ended.
    let is_unread = !was_over && view.count > 0 && matches!(view.stage, JoinStage::Over { .. });
    // An earlier run or an older library has sent the repeats, and they may have ended unheard.
    if has_repeats || is_unread {
        view = join.read(0, reading).await?;
    }
    let answer = join.describe(view, obstacle)?;
    Ok(json(&if takes_order { answer } else { in_callers_order(answer, &join.name)? }))
}

/// Adapts the answer for a caller that gives `children` in every run, and reads them by position.
fn in_callers_order(mut answer: JoinAnswer, name: &str) -> Result<JoinAnswer, Failure> {
    if answer.state == JoinState::Matching {
        answer.state = JoinState::New;
    }
    let Some(order) = answer.order.take() else { return Ok(answer) };
    // Each page in another order would have to read most of the join.
    if answer.next.is_some() {
        return Err(join_failure(format!(
            "the children of join {name} are in another order than in an earlier run, and take \
             several pages; give them as calls and follow the answer's order, then redrive the job"
        )));
    }
    answer.children = answer.children.map(|children| JoinAnswer::arrange(children, &order));
    Ok(answer)
}

/// Returns a stored call as the `message` of its child.
fn message_of(call: Value) -> Option<JobMessage> {
    let Message { body, body_base64, tag, properties, message_group, priority, .. } =
        serde_json::from_value(call).ok()?;
    let properties = properties.unwrap_or_default().into_iter().collect();
    let rest = JobMessage::default();
    Some(JobMessage { body, body_base64, tag, properties, message_group, priority, ..rest })
}

/// Checks one batch of children or calls. Returns the index of its first, and the number of all.
fn place_of(request: &Join, batch: &[Message]) -> Result<(u32, u32), Failure> {
    if batch.len() > limits::ACK_ENTRIES {
        return Err(Problem::TooManyEntries.into());
    }
    let first = request.first.unwrap_or(0);
    let end = first.saturating_add(batch.len() as u32);
    let count = request.count.unwrap_or(end);
    if end > count || (batch.is_empty() && count > 0) {
        return Err(Failure::invalid("children must have 1 to count - first entries"));
    }
    Ok((first, count))
}

/// The result of sending some children.
#[derive(Default)]
struct SentChildren {
    /// The index of the first that was not stored, and the reason.
    failure: Option<(u32, Problem)>,
    has_repeats: bool,
}

/// Returns `None` for a problem that does not pass.
fn obstacle_of(problem: &Problem) -> Option<SendObstacle> {
    let detail = Failure::from(problem.clone()).into_detail();
    if !detail.retryable {
        return None;
    }
    Some(SendObstacle {
        text: detail.message.replace(char::is_control, " ").chars().take(OBSTACLE_CHARS).collect(),
        is_full: matches!(problem, Problem::Backend(BackendError::TopicFull(_))),
    })
}

impl JoinCall<'_> {
    async fn step(&self, step: JoinStep) -> Result<JoinView, Failure> {
        self.step_with(step, Reading::default()).await
    }

    async fn read(&self, from: u32, reading: Reading) -> Result<JoinView, Failure> {
        self.step_with(JoinStep::Read { from }, reading).await
    }

    async fn step_with(&self, step: JoinStep, reading: Reading) -> Result<JoinView, Failure> {
        Ok(self.call.core.step_join(&self.caller, &self.token, &self.name, step, reading).await?)
    }

    /// Returns the job queue of a request's children.
    fn queue(&self, request: &Join) -> Result<String, Failure> {
        match &request.queue {
            Some(queue) => self.call.queue(queue),
            None => Ok(self.token.topic.clone()),
        }
    }

    fn reading(&self, request: &Join) -> Result<Reading, Failure> {
        let with_calls = request.with_calls == Some(true);
        if request.calls.is_some() && (request.children.is_some() || with_calls) {
            return Err(Failure::invalid("calls go without children and withCalls"));
        }
        // The request for the first page has compared the calls.
        if with_calls || request.from.unwrap_or(0) > 0 {
            return Ok(Reading { given: None, with_calls });
        }
        let Some(batch) = request.calls.as_ref().or(request.children.as_ref()) else {
            return Ok(Reading::default());
        };
        let (first, count) = place_of(request, batch)?;
        let calls = batch.iter().map(serde_json::to_value).collect::<Result<_, _>>();
        let calls = calls.map_err(|_| Problem::Defect)?;
        let given = GivenCalls { queue: self.queue(request)?, count, first, calls };
        Ok(Reading { given: Some(given), with_calls })
    }

    /// Stores the children of a request in a join that has not begun.
    async fn store(&self, mut view: JoinView, mut request: Join) -> Result<JoinView, Failure> {
        let JoinStage::Calls { id, properties, checkpoint, .. } = std::mem::take(&mut view.stage)
        else {
            return Err(Problem::Defect.into());
        };
        let children = request.children.take().unwrap_or_default();
        let (first, count) = place_of(&request, &children)?;
        let own_queue = self.token.topic.as_str();
        let queue = self.queue(&request)?;
        let earlier =
            CheckpointJoin::all_in(checkpoint.as_deref().unwrap_or_default()).remove(&self.name);
        if let Some(earlier) = earlier.as_ref().filter(|earlier| earlier.sent > 0)
            && (earlier.count != count || earlier.queue != split_namespace(&queue).1)
        {
            return self.adopt_without_calls(&view.prefix, earlier).await;
        }
        if count == 0 && request.with_calls == Some(true) {
            // No later run may make the calls again, and perhaps find some.
            return self.step(JoinStep::Begin { queue, count, sent: 0 }).await;
        }
        if count == 0 {
            return Ok(JoinView {
                queue,
                count,
                stage: JoinStage::Over { children: Vec::new(), next: None },
                ..view
            });
        }
        let parent = Parent {
            queue: own_queue,
            id: &id,
            properties: &properties,
            prefix: &view.prefix,
            child_queue: &queue,
            has_priorities: self.call.core.admit_children(&self.caller, &queue).await?,
        };
        let parts = self.parts(&parent, first, children).await?;
        if first == 0 {
            let earlier = earlier.filter(|earlier| earlier.sent > 0).unwrap_or_default();
            self.begin(&view.prefix, queue, count, &earlier).await?;
        } else if view.queue != queue || view.count != count {
            return Err(Failure::invalid(
                "queue and count must be those of the call with first: 0",
            ));
        }
        for part in parts {
            view = self.step(JoinStep::Store(part)).await?;
        }
        Ok(view)
    }

    /// Completes and checks children, and divides them into parts.
    async fn parts(
        &self,
        parent: &Parent<'_>,
        first: u32,
        children: Vec<Message>,
    ) -> Result<Vec<JoinPart>, Failure> {
        let mut parts = Vec::new();
        let mut bytes = 0;
        for ((at, mut child), index) in children.into_iter().enumerate().zip(first..=u32::MAX) {
            let in_entry = |failure: Failure| failure.in_entry("children", at);
            parent.bequeath(index, &mut child).map_err(in_entry)?;
            let call = serde_json::to_value(&child).map_err(|_| Problem::Defect)?;
            let message = self.message(parent.child_queue, child).map_err(in_entry)?;
            Box::pin(check_timeout(self.call, &message)).await.map_err(in_entry)?;
            let texts =
                message.user_properties.iter().map(|(name, value)| name.len() + value.len());
            let size = message.body.len() + texts.sum::<usize>();
            self.call
                .core
                .check_child(message)
                .await
                .map_err(|problem| in_entry(problem.into()))?;
            bytes += size;
            match parts.last_mut() {
                Some(JoinPart::Calls { end, calls, .. })
                    if calls.len() < PART_CHILDREN && bytes <= PART_BYTES =>
                {
                    *end += 1;
                    calls.push(call);
                }
                _ => {
                    bytes = size;
                    parts.push(JoinPart::Calls {
                        first: index,
                        end: index.saturating_add(1),
                        calls: vec![call],
                    });
                }
            }
        }
        Ok(parts)
    }

    /// Begins the record, with all that a library of 0.4.0 has done for this join before.
    async fn begin(
        &self,
        prefix: &str,
        queue: String,
        count: u32,
        earlier: &CheckpointJoin,
    ) -> Result<(), Failure> {
        self.step(JoinStep::Begin { queue, count, sent: earlier.sent }).await?;
        for part in 0..earlier.saved.min(count) {
            let saved =
                self.call.core.saved_ends(&self.token.topic, (prefix, earlier), part).await?;
            if let Some(ends) = saved {
                self.step(JoinStep::Store(JoinPart::Ends(ends))).await?;
            }
        }
        Ok(())
    }

    /// Goes on with such a join although the parent now makes other calls.
    async fn adopt_without_calls(
        &self,
        prefix: &str,
        earlier: &CheckpointJoin,
    ) -> Result<JoinView, Failure> {
        if earlier.sent < earlier.count {
            return Err(join_failure(format!(
                "an older library has sent {} of the {} children of join {}, and the calls have \
                 changed since; make the same calls, and redrive the job",
                earlier.sent, earlier.count, self.name
            )));
        }
        let queue = in_namespace(split_namespace(&self.token.topic).0, &earlier.queue);
        self.call.core.admit_children(&self.caller, &queue).await?;
        self.begin(prefix, queue, earlier.count, earlier).await?;
        let calls = JoinPart::Calls { first: 0, end: earlier.count, calls: Vec::new() };
        self.step(JoinStep::Store(calls)).await
    }

    fn message(&self, queue: &str, child: Message) -> Result<NewMessage, Failure> {
        let mut message =
            NewJob::new(child, self.call.core.clock.now_ms()).map_err(Failure::invalid)?.message;
        queue.clone_into(&mut message.topic);
        message.trace_context =
            message.user_properties.get(TRACEPARENT).cloned().unwrap_or_default();
        Ok(message)
    }

    async fn send(
        &self,
        queue: &str,
        prefix: &str,
        calls: Vec<(u32, Value)>,
        once: bool,
    ) -> SentChildren {
        let indexes = Vec::from_iter(calls.iter().map(|(index, _)| *index));
        let Some(&first) = indexes.first() else { return SentChildren::default() };
        let sending = async {
            let core = self.call.core;
            let caller = self.call.caller();
            core.admit_children(&caller, queue).await?;
            let mut messages = Vec::with_capacity(calls.len());
            for (index, call) in calls {
                let child = serde_json::from_value(call).map_err(|_| Problem::Defect)?;
                let message = self.message(queue, child).map_err(|_| Problem::Defect)?;
                // A call has the plain id, which may have proved to be another job's.
                let message_id = child_id(prefix, index);
                messages.push(NewMessage { message_id, is_once: once, ..message });
            }
            core.send_each(&caller, queue, messages).await
        };
        let results = sending.await.unwrap_or_else(|problem| vec![Err(problem)]);
        let has_repeats = results.iter().flatten().any(|sent| sent.is_repeat);
        let failure = results.into_iter().enumerate().find_map(|(at, result)| {
            Some((indexes.get(at).copied().unwrap_or(first), result.err()?))
        });
        SentChildren { failure, has_repeats }
    }

    fn describe(
        &self,
        view: JoinView,
        obstacle: Option<SendObstacle>,
    ) -> Result<JoinAnswer, Failure> {
        let JoinView { queue, count, ended, stage, obstacle: at_broker, order, calls, .. } = view;
        let obstacle = obstacle.or(at_broker);
        let shown = split_namespace(&queue).1;
        let mut answer =
            JoinAnswer { queue: shown.to_owned(), count, ended, ..JoinAnswer::default() };
        answer.state = match stage {
            JoinStage::Calls { stored, .. } => {
                answer.stored = Some(stored);
                JoinState::New
            }
            JoinStage::Sends { .. } if obstacle.is_none() => JoinState::Sending,
            JoinStage::Sends { .. } | JoinStage::Ends => {
                answer.obstacle = obstacle.map(|obstacle| obstacle.text);
                JoinState::Waiting
            }
            JoinStage::Matching { matched } => {
                answer.stored = Some(matched);
                JoinState::Matching
            }
            JoinStage::Over { children, next } => {
                let is_hidden = !self.call.core.shows_details(&self.caller, &queue);
                let mut calls = calls.into_iter();
                let children = children.into_iter().map(|child| {
                    let child = if is_hidden { child.without_details() } else { child };
                    // The calls are the parent's own, so they are never hidden.
                    let message = calls.next().and_then(message_of);
                    Job { message, ..to_wire(child, shown, is_hidden) }
                });
                answer.order = Some(order).filter(|order| !order.is_empty());
                answer.children = Some(children.collect());
                answer.next = next;
                JoinState::Ended
            }
            JoinStage::Failed(reason) => return Err(join_failure(reason)),
        };
        Ok(answer)
    }
}

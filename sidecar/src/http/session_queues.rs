//! The calls of a worker with several queues. Behind them, it has a session for each queue.

use std::collections::HashSet;
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use serde_json::json;
use waybill_protocol::internal::job_queue::check_name;
use waybill_protocol::internal::sessions::QUEUE_MARK;
use waybill_protocol::message::java_hash;

use super::body::{parse, signed};
use super::call::{Call, SESSION_MARK};
use super::errors::{self, Failure, Reply};
use super::receive::{Names, START, respond};
use super::routes::decode;
use super::waits::displaceable;
use super::wire::{CloseQueues, ReceiveAnswer, ReceiveFromQueues};
use crate::limits::SESSION_QUEUES;
use crate::messaging::{
    Delivery, LeaseSource, Messaging, Problem, Profile, Receive, ResourceKind, SessionQueue,
    permissions,
};
use crate::slots::Intake;

/// With the longest name and access key, a queue's name of this length fits into a client id.
const SHOWN_BYTES_MAX: usize = 17;
pub(super) const LEASE: LeaseSource = LeaseSource::Sidecar { fallback_ms: None };

/// Returns the name of a worker's session for one queue.
pub(super) fn session_name(worker: &str, queue: &str) -> String {
    if queue.len() <= SHOWN_BYTES_MAX {
        return format!("{worker}{QUEUE_MARK}{queue}");
    }
    let hash = java_hash(queue).cast_unsigned();
    format!("{worker}{QUEUE_MARK}{queue:.8}.{hash:08x}")
}

/// Checks the names of a call, and returns the session for each queue.
pub(super) fn resolve(
    call: &Call<'_>,
    worker: &str,
    queues: &[String],
) -> Result<Vec<SessionQueue>, Failure> {
    if !(1..=SESSION_QUEUES).contains(&queues.len()) {
        return Err(Failure::invalid(format!("queues must have 1 to {SESSION_QUEUES} names")));
    }
    let mut seen = HashSet::with_capacity(queues.len());
    let mut resolved = Vec::with_capacity(queues.len());
    for queue in queues {
        let name = call.in_namespace(queue.into(), ResourceKind::Topic)?;
        check_name(&name).map_err(Failure::invalid)?;
        if !seen.insert(queue) {
            return Err(Failure::invalid(format!("queues has {queue} twice")));
        }
        resolved.push(SessionQueue { caller: call.session(&session_name(worker, queue))?, name });
    }
    Ok(resolved)
}

/// Reads a receive. Its wait needs nothing of the call, which holds a buffer of the connection.
pub(super) fn begin_receive(call: &Call<'_>) -> Result<BoxFuture<'static, Reply>, Failure> {
    let request: ReceiveFromQueues = parse(&call.body)?;
    if request.max == Some(0) {
        return Err(Failure::invalid("max must be 1 or more"));
    }
    let worker = decode(call.target.id)?.into_owned();
    let queues = resolve(call, &worker, &request.queues)?;
    let may_wait = request.wait_ms != Some(0);
    let wait = Box::pin(receive(Arc::clone(call.core), worker, queues, request));
    Ok(displaceable(call, may_wait, wait))
}

async fn receive(
    core: Arc<Messaging>,
    worker: String,
    queues: Vec<SessionQueue>,
    request: ReceiveFromQueues,
) -> Reply {
    let receive = Receive {
        max_messages: request.max.unwrap_or(1).try_into().unwrap_or(i32::MAX),
        wait_ms: signed("waitMs", request.wait_ms)?.unwrap_or(i64::MAX),
        attempt_id: request.attempt_id,
        intake: Intake::OnDemand,
        ..Receive::new(Profile::default(), LEASE)
    };
    match find_jobs(&core, &worker, &queues, &request.queues, receive).await {
        Ok((names, delivery)) => Ok(respond(&core, START.into(), names, LEASE, delivery).await),
        Err(Problem::NoNewMessage | Problem::NoMatchingMessage) => {
            Ok(errors::json(&ReceiveAnswer::default()))
        }
        Err(problem) => Err(problem.into()),
    }
}

/// Receives from any of the queues. `shown` has their names without the namespace.
pub(super) async fn find_jobs(
    core: &Arc<Messaging>,
    worker: &str,
    queues: &[SessionQueue],
    shown: &[String],
    receive: Receive,
) -> Result<(Names, Delivery), Problem> {
    for SessionQueue { caller, name } in queues {
        let needs = permissions::consuming(name, name);
        core.access.authorize(&caller.identity, needs)?;
        core.require_queue(caller, name).await?;
    }
    let (index, delivery) = core.receive_from_any(queues, receive).await?;
    let (queue, shown) = queues.get(index).zip(shown.get(index)).ok_or(Problem::Defect)?;
    let names = Names {
        group: queue.name.clone(),
        topic: queue.name.clone(),
        shown_topic: shown.clone(),
        worker: Some(format!("{SESSION_MARK}{}", session_name(worker, shown))),
    };
    Ok((names, delivery))
}

pub(super) async fn close(call: &Call<'_>) -> Reply {
    let CloseQueues { queues } = parse(&call.body)?;
    let queues = resolve(call, &decode(call.target.id)?, &queues)?;
    // The failure of one queue must not keep the jobs of the others.
    let closing = queues.iter().map(|queue| call.core.close_session(&queue.caller, &queue.name));
    join_all(closing).await.into_iter().collect::<Result<(), _>>()?;
    Ok(errors::json(&json!({})))
}

//! The JSON calls for jobs, on the port of gRPC clients.
//!
//! `routes` finds the operation, `guard` admits the caller and `body` reads the request. `send`,
//! `receive`, `leases`, `sessions` and `jobs` translate it for [`crate::messaging`].
//!
//! Only a session's stream joins the table of clients: other leases must outlast their connections.

mod audit;
mod body;
mod call;
mod errors;
mod guard;
mod inheritance;
mod job_events;
mod job_sets;
mod jobs;
mod joins;
mod leases;
mod memory;
mod message_ids;
mod new_job;
mod next_jobs;
mod openapi;
mod output;
mod output_events;
mod queue_admin;
mod queues;
mod read;
mod receive;
mod routes;
mod schedules;
mod send;
mod session_queues;
mod sessions;
mod sse;
mod waits;
pub mod wire;

use std::sync::Arc;
use std::time::Instant;

use hyper::{Request, Response, body::Incoming};
use tonic::body::Body;

use self::call::Call;
use self::errors::{Failure, Reply};
use self::message_ids::MessageIds;
pub use self::new_job::NewJob;
use self::routes::{Operation, QueueCall, ScheduleCall, Target};
pub use self::schedules::{from_message, to_message};
use self::wire::{Ack, Extend, Nack};
use crate::link::Link;
use crate::messaging::Messaging;
use crate::serve::{Handler, ResponseBody, ResponseFuture};

/// The `protocol_type` in metrics.
const PROTOCOL: &str = "http";

struct Adapter {
    core: Arc<Messaging>,
    ids: MessageIds,
}

/// Returns the handler of all HTTP calls.
#[must_use]
pub fn handler(core: Arc<Messaging>) -> Handler {
    let adapter = Arc::new(Adapter { core, ids: MessageIds::new() });
    Arc::new(move |request, link| -> ResponseFuture {
        let (adapter, link) = (Arc::clone(&adapter), Arc::clone(link));
        Box::pin(async move { Ok(adapter.respond(request, &link).await.map(ResponseBody::Plain)) })
    })
}

impl Adapter {
    async fn respond(&self, request: Request<Incoming>, link: &Arc<Link>) -> Response<Body> {
        let began = Instant::now();
        let mut name = "unknown";
        let reply = self.dispatch(request, link, &mut name).await;
        let code = reply.as_ref().map_or_else(Failure::code, |_| "OK");
        self.core.metrics.call(PROTOCOL, name, code, began.elapsed());
        reply.unwrap_or_else(Failure::into_response)
    }

    /// Sets `name` once the operation is known.
    async fn dispatch(
        &self,
        request: Request<Incoming>,
        link: &Arc<Link>,
        name: &mut &'static str,
    ) -> Reply {
        let (core, (head, body)) = (&self.core, request.into_parts());
        guard::admit(core, &head, link)?;
        let target = Target::find(&head.method, &head.uri)?;
        *name = target.route.name;
        let operation = target.route.operation;
        let identity = if operation == Operation::Document {
            Default::default()
        } else {
            guard::authenticate(core, &head.headers, link)?
        };
        let payer = memory::Payer {
            identity: &identity,
            topic: target.topic,
            link,
            version: head.version,
            operation,
        };
        let (body, _memory) = body::read(core, payer, &head.headers, body).await?;
        let owned = Call { core, link, identity, head: &head, target, body };
        let call = &owned;
        // Boxed, so that a receive does not have the size of the largest while it waits.
        match operation {
            Operation::Send => Box::pin(send::one(call, &self.ids)).await,
            Operation::SendBatch => Box::pin(send::list(call, &self.ids)).await,
            Operation::SendRaw => Box::pin(send::raw(call, &self.ids)).await,
            Operation::Receive => {
                let wait = receive::begin(call)?;
                drop(owned);
                drop(head);
                wait.await
            }
            Operation::ReceiveFromQueues => {
                let wait = session_queues::begin_receive(call)?;
                drop(owned);
                drop(head);
                wait.await
            }
            Operation::CloseQueues => Box::pin(session_queues::close(call)).await,
            Operation::Read => Box::pin(memory::read(call, || read::read(call))).await,
            Operation::Ack => Box::pin(leases::answer::<Ack>(call)).await,
            Operation::Nack => Box::pin(leases::answer::<Nack>(call)).await,
            Operation::Extend => Box::pin(leases::answer::<Extend>(call)).await,
            Operation::Join => Box::pin(memory::read(call, || joins::answer(call))).await,
            Operation::Status => Box::pin(memory::read(call, || jobs::status(call))).await,
            Operation::Statuses => Box::pin(memory::read(call, || job_sets::statuses(call))).await,
            Operation::Events => Box::pin(job_events::follow(call)).await,
            Operation::WriteOutput => Box::pin(output::write(call)).await,
            Operation::ReadOutput => Box::pin(memory::read(call, || output::read(call))).await,
            Operation::List => Box::pin(memory::read(call, || job_sets::list(call))).await,
            Operation::Counts => Box::pin(job_sets::counts(call)).await,
            Operation::Change(action) => Box::pin(job_sets::change(call, action)).await,
            Operation::Recall => Box::pin(jobs::recall(call)).await,
            Operation::Cancel => Box::pin(jobs::cancel(call)).await,
            Operation::OpenSession => Box::pin(sessions::open(call)).await,
            Operation::CloseSession => Box::pin(sessions::close(call)).await,
            Operation::OpenQueue => Box::pin(queues::open(call)).await,
            Operation::UpdateQueue => Box::pin(queues::update(call)).await,
            Operation::DescribeQueue => {
                Box::pin(memory::read(call, || queues::describe(call))).await
            }
            Operation::Queue(kind @ (QueueCall::List | QueueCall::Overview)) => {
                Box::pin(memory::read(call, || queue_admin::answer(call, kind))).await
            }
            Operation::Queue(kind) => Box::pin(queue_admin::answer(call, kind)).await,
            Operation::Schedule(kind @ (ScheduleCall::List | ScheduleCall::Get)) => {
                Box::pin(memory::read(call, || schedules::answer(call, kind, &self.ids))).await
            }
            Operation::Schedule(kind) => Box::pin(schedules::answer(call, kind, &self.ids)).await,
            Operation::Document => Ok(errors::json(&openapi::document())),
        }
    }
}

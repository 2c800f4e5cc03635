//! Reads, admits and counts each call, and dispatches it to its file in `rpc`.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use hyper::{HeaderMap, Request, Uri, body::Incoming};
use prost::Message;
use waybill_ops::budget::{Charge, MEMORY, Purpose};
use waybill_protocol::grpc::v2::{self, Code, Status};

use super::SERVICE;
use super::metadata::GrpcCaller;
use super::permissions::RequiredPermissions;
use super::resource_names::{ResourceNames, resolve};
use super::rpc::{
    ack_message, change_invisible_duration, check_lease, end_transaction, forward_to_dlq,
    heartbeat, note_error, notify_client_termination, query_assignment, query_route,
    recall_message, receive_message, release_suspect, send_message, sync_lite_subscription,
    telemetry,
};
use crate::grpc::call::{self, Reply, Requests};
use crate::grpc::{PROTOCOL, errors};
use crate::limits::{BODY_WAIT, copies_of};
use crate::link::Link;
use crate::messaging::{Caller, Messaging, Problem};
use crate::serve::ResponseFuture;

/// `apache.rocketmq.v2.MessagingService`. Cheap to clone.
#[derive(Clone)]
pub(super) struct MessagingService {
    pub(super) context: Arc<Messaging>,
}

/// A call whose headers have arrived.
struct Call {
    headers: HeaderMap,
    link: Arc<Link>,
    requests: Requests,
    is_ack: bool,
}

/// The caller, or the reason why the call is rejected.
type Authenticated = Result<GrpcCaller, Problem>;

impl MessagingService {
    /// Starts a call whose request messages have at most `max_bytes`.
    pub(super) fn respond(
        self,
        request: Request<Incoming>,
        link: &Arc<Link>,
        max_bytes: usize,
    ) -> ResponseFuture {
        let (head, body) = request.into_parts();
        let requests = match Requests::new(&head.headers, body, max_bytes) {
            Ok(requests) => requests,
            Err(status) => return call::respond(|| async { Err(status) }),
        };
        let name = method(&head.uri);
        let is_ack = name == "AckMessage";
        let call = Call { headers: head.headers, link: Arc::clone(link), requests, is_ack };
        // A generic function could not promise that the future of `$answer` is `Send`.
        macro_rules! unary {
            ($method:literal, $admit:ident, $answer:path) => {
                call::respond(|| async move {
                    let (caller, mut request, _memory) = self.read(call).await?;
                    let began = Instant::now();
                    let result = match self.enter(caller, Caller::$admit, &mut request).await {
                        Ok((caller, _permit)) => {
                            caller.in_time($answer(&self.context, &caller, request)).await
                        }
                        Err(problem) => Err(problem),
                    };
                    self.finish($method, began, result)
                })
            };
            // The core admits these calls itself, and ends them in time.
            ($method:literal, $answer:path) => {
                call::respond(|| async move {
                    let (caller, mut request, _memory) = self.read(call).await?;
                    let began = Instant::now();
                    let result = match caller {
                        Ok(ref caller) => {
                            match resolve(&mut request, &caller.namespace, &self.context).await {
                                Ok(()) => $answer(&self.context, caller, request).await,
                                Err(problem) => Err(problem),
                            }
                        }
                        Err(problem) => Err(problem),
                    };
                    self.finish($method, began, result)
                })
            };
        }
        match name {
            "SendMessage" => unary!("SendMessage", send_message::answer),
            "AckMessage" => unary!("AckMessage", ack_message::answer),
            "ReceiveMessage" => call::respond(|| self.receive(call)),
            "ChangeInvisibleDuration" => call::respond(|| self.change(call)),
            "Telemetry" => call::respond(|| async move {
                let caller = GrpcCaller::admit(&call.headers, call.link, &self.context)
                    .map_err(|problem| problem.stream_error())?;
                self.context.admit_stream(&caller).map_err(|problem| problem.stream_error())?;
                Ok(call::streaming(telemetry::answer(&self.context, caller, call.requests)))
            }),
            "QueryRoute" => unary!("QueryRoute", admit_call, query_route::answer),
            "QueryAssignment" => unary!("QueryAssignment", admit_call, query_assignment::answer),
            "Heartbeat" => unary!("Heartbeat", admit_lease_call, heartbeat::answer),
            "EndTransaction" => unary!("EndTransaction", admit_call, end_transaction::answer),
            "RecallMessage" => unary!("RecallMessage", admit_call, recall_message::answer),
            "ForwardMessageToDeadLetterQueue" => {
                unary!("ForwardMessageToDeadLetterQueue", forward_to_dlq::answer)
            }
            "NotifyClientTermination" => {
                unary!(
                    "NotifyClientTermination",
                    admit_lease_call,
                    notify_client_termination::answer
                )
            }
            "SyncLiteSubscription" => {
                unary!("SyncLiteSubscription", admit_lease_call, sync_lite_subscription::answer)
            }
            "WaybillCheckLease" => {
                unary!("WaybillCheckLease", admit_lease_call, check_lease::answer)
            }
            "WaybillNoteError" => unary!("WaybillNoteError", admit_lease_call, note_error::answer),
            "WaybillReleaseSuspect" => unary!("WaybillReleaseSuspect", release_suspect::answer),
            "PullMessage" => call::respond(|| self.unimplemented("PullMessage", call)),
            "UpdateOffset" => call::respond(|| self.unimplemented("UpdateOffset", call)),
            "GetOffset" => call::respond(|| self.unimplemented("GetOffset", call)),
            "QueryOffset" => call::respond(|| self.unimplemented("QueryOffset", call)),
            _ => call::respond(|| async {
                Err(tonic::Status::unimplemented(format!("{SERVICE} has no such method")))
            }),
        }
    }

    /// Reads the request and only then authenticates, so that a withheld one outlives no key.
    async fn read<Q: Message + Default>(
        &self,
        call: Call,
    ) -> Result<(Authenticated, Q, Option<Box<[Charge; 2]>>), tonic::Status> {
        let Call { headers, link, requests, is_ack } = call;
        let (arriving, working) = match is_ack {
            true => (Purpose::LeaseUpload, Purpose::LeasePayload),
            false => (Purpose::Upload, Purpose::Payload),
        };
        let admit = |bytes| self.charge_request(&headers, &link, arriving, bytes);
        let (request, memory) = requests.single_if(admit).await?;
        Ok(match memory {
            Ok(None) => (GrpcCaller::admit(&headers, link, &self.context), request, None),
            Ok(Some(upload)) => {
                match Box::pin(self.charge_copies(&headers, link, working, upload)).await {
                    Ok((caller, memory)) => (Ok(caller), request, Some(memory)),
                    Err(problem) => (Err(problem), request, None),
                }
            }
            Err(problem) => (Err(*problem), request, None),
        })
    }

    /// Authenticates a large request that has arrived, and waits for the memory to work on it.
    async fn charge_copies(
        &self,
        headers: &HeaderMap,
        link: Arc<Link>,
        purpose: Purpose,
        upload: Charge,
    ) -> Result<(GrpcCaller, Box<[Charge; 2]>), Problem> {
        let caller = GrpcCaller::admit(headers, link, &self.context)?;
        let account = caller.identity.access_key().unwrap_or(PROTOCOL);
        let copies =
            MEMORY.await_body(account, purpose, copies_of(upload.amount()), BODY_WAIT).await?;
        Ok((caller, Box::new([upload, copies])))
    }

    /// Charges a large request before it is read.
    async fn charge_request(
        &self,
        headers: &HeaderMap,
        link: &Arc<Link>,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Charge, Problem> {
        if let Some(charge) = MEMORY.charge_if_idle(bytes) {
            return Ok(charge);
        }
        let caller = GrpcCaller::admit(headers, Arc::clone(link), &self.context)?;
        let account = caller.identity.access_key().unwrap_or(PROTOCOL);
        Ok(link.charge_stream(account, purpose, bytes).await?)
    }

    /// Admits a call and checks its request.
    async fn enter<Q: ResourceNames + RequiredPermissions>(
        &self,
        caller: Authenticated,
        admit: fn(&Caller) -> Result<Charge, Problem>,
        request: &mut Q,
    ) -> Result<(GrpcCaller, Charge), Problem> {
        let caller = caller?;
        let permit = admit(&caller)?;
        self.context.record_activity(&caller)?;
        resolve(request, &caller.namespace, &self.context).await?;
        self.context.access.authorize(&caller.identity, request.required_permissions())?;
        Ok((caller, permit))
    }

    async fn receive(self, call: Call) -> Reply {
        let (mut caller, mut request, _memory) = self.read(call).await?;
        if let Ok(known) = &caller
            && let Err(problem) = resolve(&mut request, &known.namespace, &self.context).await
        {
            caller = Err(problem);
        }
        Ok(call::framed(receive_message::answer(&self.context, caller, request).await))
    }

    /// Dispatches ChangeInvisibleDuration, whose response always has a handle.
    async fn change(self, call: Call) -> Reply {
        let (caller, mut request, _memory) =
            self.read::<v2::ChangeInvisibleDurationRequest>(call).await?;
        let began = Instant::now();
        let change = async {
            let caller = caller?;
            resolve(&mut request, &caller.namespace, &self.context).await?;
            change_invisible_duration::answer(&self.context, &caller, &request).await
        };
        let result = AssertUnwindSafe(change).catch_unwind().await.unwrap_or(Err(Problem::Defect));
        let answer = result.unwrap_or_else(|problem| v2::ChangeInvisibleDurationResponse {
            status: Some(problem.status()),
            // Clients adopt the handle from any response, even an error, so echo theirs.
            receipt_handle: request.receipt_handle,
        });
        self.finish("ChangeInvisibleDuration", began, Ok(answer))
    }

    /// Counts a call and converts its result to a response.
    fn finish<A: StatusResponse + Message>(
        &self,
        method: &'static str,
        began: Instant,
        result: Result<A, Problem>,
    ) -> Reply {
        let answer = result.unwrap_or_else(|problem| A::refused(problem.status()));
        self.context.metrics.call(PROTOCOL, method, errors::name(answer.code()), began.elapsed());
        call::unary(&answer)
    }

    async fn unimplemented(self, method: &'static str, call: Call) -> Reply {
        call.requests.single::<()>().await?;
        self.context.metrics.call(
            PROTOCOL,
            method,
            errors::name(Code::NotImplemented.into()),
            Duration::ZERO,
        );
        Err(tonic::Status::unimplemented(format!("Method {SERVICE}/{method} is unimplemented")))
    }
}

/// Returns the method that a call names, or "" if it is not a call to this service.
fn method(uri: &Uri) -> &str {
    let path = uri.path().strip_prefix('/');
    path.and_then(|path| path.strip_prefix(SERVICE)?.strip_prefix('/')).unwrap_or_default()
}

/// A response that carries a status.
trait StatusResponse {
    /// Builds a response with only an error status.
    fn refused(status: Status) -> Self;
    /// Returns the status code.
    fn code(&self) -> i32;
}

macro_rules! answers {
    ($($name:ty),* $(,)?) => { $(
        impl StatusResponse for $name {
            fn refused(status: Status) -> Self {
                let mut answer = Self::default();
                answer.status = Some(status);
                answer
            }

            fn code(&self) -> i32 {
                self.status.as_ref().map_or(Code::Unspecified.into(), |status| status.code)
            }
        }
    )* };
}

answers!(
    v2::QueryRouteResponse,
    v2::HeartbeatResponse,
    v2::SendMessageResponse,
    v2::QueryAssignmentResponse,
    v2::AckMessageResponse,
    v2::ForwardMessageToDeadLetterQueueResponse,
    v2::EndTransactionResponse,
    v2::NotifyClientTerminationResponse,
    v2::ChangeInvisibleDurationResponse,
    v2::RecallMessageResponse,
    v2::SyncLiteSubscriptionResponse,
    waybill_protocol::grpc::CheckLeaseResponse,
);

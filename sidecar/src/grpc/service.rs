//! The tonic service: admits and counts each call and dispatches it to its file in `rpc`.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use tonic::{Request, Response, Streaming};
use waybill_protocol::grpc::v2::{self, Code, Status, messaging_service_server::MessagingService};

use super::call_limits::Family;
use super::metadata::Caller;
use super::permissions::RequiredPermissions;
use super::resource_names::ResourceNames;
use super::rpc::{
    ack_message, change_invisible_duration, end_transaction, forward_to_dlq, heartbeat,
    notify_client_termination, query_assignment, query_route, recall_message, receive_message,
    send_message, sync_lite_subscription, telemetry,
};
use super::{ServiceContext, ServiceParts, errors::Problem};
use crate::serve::ClientInfo;

/// `apache.rocketmq.v2.MessagingService`. Cheap to clone.
#[derive(Clone)]
pub struct Messaging {
    context: Arc<ServiceContext>,
}

impl Messaging {
    /// Creates the service.
    #[must_use]
    pub fn new(parts: ServiceParts) -> Self {
        Self { context: Arc::new(ServiceContext::new(parts)) }
    }

    /// Authenticates and admits a call.
    fn enter<Q>(
        &self,
        request: &Request<Q>,
        family: Family,
    ) -> Result<(Caller, super::call_limits::Permit), Problem> {
        let caller = Caller::admit(request, &self.context.access)?;
        let permit = self.context.call_limits.call(family)?;
        self.context.record_activity(&caller)?;
        Ok((caller, permit))
    }

    /// Resolves the namespaces in a request and authorizes it.
    fn check<Q: ResourceNames + RequiredPermissions>(
        &self,
        caller: &Caller,
        request: &mut Q,
    ) -> Result<(), Problem> {
        request.resolve(&caller.namespace)?;
        Ok(self.context.access.authorize(&caller.pass, request.required_permissions())?)
    }

    /// Dispatches ChangeInvisibleDuration, whose handler deals with the call limit itself.
    async fn change(
        &self,
        request: Request<v2::ChangeInvisibleDurationRequest>,
    ) -> Result<v2::ChangeInvisibleDurationResponse, Problem> {
        let caller = Caller::admit(&request, &self.context.access)?;
        let permit = self.context.call_limits.call(Family::Consumer);
        self.context.record_activity(&caller)?;
        let mut request = request.into_inner();
        self.check(&caller, &mut request)?;
        change_invisible_duration::answer(&self.context, &caller, request, permit).await
    }

    /// Counts a call and converts its result to a response.
    fn finish<A: StatusResponse>(
        &self,
        method: &'static str,
        began: Instant,
        result: Result<A, Problem>,
    ) -> Reply<A> {
        let answer = result.unwrap_or_else(|problem| A::refused(problem.status()));
        self.context.metrics.call(method, answer.code(), began.elapsed());
        Ok(Response::new(answer))
    }

    fn unimplemented<A>(&self, method: &'static str) -> Reply<A> {
        self.context.metrics.call(method, Code::NotImplemented.into(), std::time::Duration::ZERO);
        let path = format!("Method apache.rocketmq.v2.MessagingService/{method} is unimplemented");
        Err(tonic::Status::unimplemented(path))
    }
}

type Reply<A> = Result<Response<A>, tonic::Status>;

/// A response that carries a status.
trait StatusResponse {
    /// Builds a response with only an error status.
    fn refused(status: Status) -> Self;
    /// Returns the status code.
    fn code(&self) -> i32;
}

macro_rules! answers {
    ($($name:ident),* $(,)?) => { $(
        impl StatusResponse for v2::$name {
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
    QueryRouteResponse,
    HeartbeatResponse,
    SendMessageResponse,
    QueryAssignmentResponse,
    AckMessageResponse,
    ForwardMessageToDeadLetterQueueResponse,
    EndTransactionResponse,
    NotifyClientTerminationResponse,
    ChangeInvisibleDurationResponse,
    RecallMessageResponse,
    SyncLiteSubscriptionResponse,
);

/// Admits, runs and counts `$answer(context, caller, request)`.
macro_rules! unary {
    ($self:ident, $request:ident, $method:literal, $family:ident, $answer:path) => {{
        let began = Instant::now();
        let result = match $self.enter(&$request, Family::$family) {
            Ok((caller, _permit)) => {
                let mut request = $request.into_inner();
                match $self.check(&caller, &mut request) {
                    Ok(()) => $answer(&$self.context, &caller, request).await,
                    Err(problem) => Err(problem),
                }
            }
            Err(problem) => Err(problem),
        };
        $self.finish($method, began, result)
    }};
}

#[tonic::async_trait]
impl MessagingService for Messaging {
    type ReceiveMessageStream = receive_message::ReceiveStream;
    type PullMessageStream = tokio_stream::Empty<Result<v2::PullMessageResponse, tonic::Status>>;
    type TelemetryStream = telemetry::TelemetryStream;

    async fn query_route(
        &self,
        request: Request<v2::QueryRouteRequest>,
    ) -> Reply<v2::QueryRouteResponse> {
        unary!(self, request, "QueryRoute", Route, query_route::answer)
    }

    async fn heartbeat(
        &self,
        request: Request<v2::HeartbeatRequest>,
    ) -> Reply<v2::HeartbeatResponse> {
        unary!(self, request, "Heartbeat", Client, heartbeat::answer)
    }

    async fn send_message(
        &self,
        request: Request<v2::SendMessageRequest>,
    ) -> Reply<v2::SendMessageResponse> {
        let peer = request
            .extensions()
            .get::<ClientInfo>()
            .map(|info| info.peer)
            .or_else(|| request.remote_addr());
        // The address only stands in for a missing born host, and formatting it is slow.
        let mut systems = request.get_ref().messages.iter().flat_map(|it| &it.system_properties);
        let needed = systems.any(|system| system.born_host.is_empty());
        let peer = peer.filter(|_| needed).map(|it| it.ip().to_string()).unwrap_or_default();
        let answer = |context, _caller, request| send_message::answer(context, request, &peer);
        unary!(self, request, "SendMessage", Producer, answer)
    }

    async fn query_assignment(
        &self,
        request: Request<v2::QueryAssignmentRequest>,
    ) -> Reply<v2::QueryAssignmentResponse> {
        unary!(self, request, "QueryAssignment", Route, query_assignment::answer)
    }

    async fn receive_message(
        &self,
        request: Request<v2::ReceiveMessageRequest>,
    ) -> Reply<Self::ReceiveMessageStream> {
        let caller = Caller::admit(&request, &self.context.access);
        Ok(Response::new(
            receive_message::answer(&self.context, caller, request.into_inner()).await,
        ))
    }

    async fn ack_message(
        &self,
        request: Request<v2::AckMessageRequest>,
    ) -> Reply<v2::AckMessageResponse> {
        unary!(self, request, "AckMessage", Consumer, ack_message::answer)
    }

    async fn forward_message_to_dead_letter_queue(
        &self,
        request: Request<v2::ForwardMessageToDeadLetterQueueRequest>,
    ) -> Reply<v2::ForwardMessageToDeadLetterQueueResponse> {
        unary!(self, request, "ForwardMessageToDeadLetterQueue", Producer, forward_to_dlq::answer)
    }

    async fn end_transaction(
        &self,
        request: Request<v2::EndTransactionRequest>,
    ) -> Reply<v2::EndTransactionResponse> {
        unary!(self, request, "EndTransaction", Producer, end_transaction::answer)
    }

    async fn telemetry(
        &self,
        request: Request<Streaming<v2::TelemetryCommand>>,
    ) -> Reply<Self::TelemetryStream> {
        let caller = Caller::admit(&request, &self.context.access)
            .map_err(|problem| problem.stream_error())?;
        Ok(Response::new(telemetry::answer(&self.context, caller, request.into_inner())))
    }

    async fn notify_client_termination(
        &self,
        request: Request<v2::NotifyClientTerminationRequest>,
    ) -> Reply<v2::NotifyClientTerminationResponse> {
        unary!(self, request, "NotifyClientTermination", Client, notify_client_termination::answer)
    }

    async fn change_invisible_duration(
        &self,
        request: Request<v2::ChangeInvisibleDurationRequest>,
    ) -> Reply<v2::ChangeInvisibleDurationResponse> {
        let began = Instant::now();
        let handle = request.get_ref().receipt_handle.clone();
        let result = AssertUnwindSafe(self.change(request))
            .catch_unwind()
            .await
            .unwrap_or(Err(Problem::Defect));
        let answer = result.unwrap_or_else(|problem| v2::ChangeInvisibleDurationResponse {
            status: Some(problem.status()),
            // Clients adopt the handle from any response, even an error, so echo theirs.
            receipt_handle: handle,
        });
        self.finish("ChangeInvisibleDuration", began, Ok(answer))
    }

    async fn recall_message(
        &self,
        request: Request<v2::RecallMessageRequest>,
    ) -> Reply<v2::RecallMessageResponse> {
        unary!(self, request, "RecallMessage", Producer, recall_message::answer)
    }

    async fn sync_lite_subscription(
        &self,
        request: Request<v2::SyncLiteSubscriptionRequest>,
    ) -> Reply<v2::SyncLiteSubscriptionResponse> {
        unary!(
            self,
            request,
            "SyncLiteSubscription",
            Client,
            sync_lite_subscription::sync_lite_subscription
        )
    }

    async fn pull_message(
        &self,
        _: Request<v2::PullMessageRequest>,
    ) -> Reply<Self::PullMessageStream> {
        self.unimplemented("PullMessage")
    }

    async fn update_offset(
        &self,
        _: Request<v2::UpdateOffsetRequest>,
    ) -> Reply<v2::UpdateOffsetResponse> {
        self.unimplemented("UpdateOffset")
    }

    async fn get_offset(&self, _: Request<v2::GetOffsetRequest>) -> Reply<v2::GetOffsetResponse> {
        self.unimplemented("GetOffset")
    }

    async fn query_offset(
        &self,
        _: Request<v2::QueryOffsetRequest>,
    ) -> Reply<v2::QueryOffsetResponse> {
        self.unimplemented("QueryOffset")
    }
}

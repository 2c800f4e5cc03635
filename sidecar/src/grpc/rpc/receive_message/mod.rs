//! ReceiveMessage: leases messages and streams the status, the messages and the delivery time.

mod stream;

use std::sync::Arc;
use std::time::Instant;

use waybill_protocol::grpc::v2::{ClientType, ReceiveMessageRequest};

use self::stream::ReceiveStream;
use crate::grpc::convert::MessageWriter;
use crate::grpc::metadata::GrpcCaller;
use crate::grpc::session::ClientSettings;
use crate::grpc::{client_kinds, implicit_settings, namespace, settings, validate};
use crate::messaging::{LeaseSource, Messaging, Problem, Receive, ReceivePermit};

/// Returns the response stream, which starts at once on an error and otherwise after the poll.
pub(in crate::grpc) async fn answer(
    context: &Arc<Messaging>,
    caller: Result<GrpcCaller, Problem>,
    request: ReceiveMessageRequest,
) -> ReceiveStream {
    let began = Instant::now();
    let refused = |problem| ReceiveStream::refused(Arc::clone(context), began, problem);
    let caller = match caller {
        Ok(caller) => caller,
        Err(problem) => return refused(problem),
    };
    let topic = request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref());
    let topic = topic.map(namespace::shown).unwrap_or_default();
    let (permit, receive) = match read(context, &caller, request).await {
        Ok(admitted) => admitted,
        Err(problem) => return refused(problem),
    };
    let writer = MessageWriter::new(topic, caller.digest, context.body_max());
    let core = Arc::clone(context);
    let poll = async move {
        let mut delivery = core.receive(&caller.caller, permit, receive).await?;
        delivery.add_tokens();
        Ok(delivery)
    };
    ReceiveStream::polling(Arc::clone(context), began, writer, poll)
}

/// Translates the request, and the habits of the client that sends it.
async fn read(
    context: &Messaging,
    caller: &GrpcCaller,
    request: ReceiveMessageRequest,
) -> Result<(ReceivePermit, Receive), Problem> {
    let topic = request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref());
    let subscription = validate::subscription(request.group.as_ref(), topic);
    // This comes first: a client with invalid names has no settings and needs the real reason.
    let permit = context.admit_receive(caller, subscription).await;
    if caller.python && !matches!(permit, Err(Problem::Access(_))) {
        context.sessions.record_running(&caller.client_id);
    }
    let permit = permit?;
    let names = (subscription.group, subscription.topic);
    let profile = implicit_settings::profile(context, caller, names, &request).await?;
    let own = &ClientSettings::of(&profile).own;
    client_kinds::check_receiver(own)?;
    let config = context.config.get();
    let wait_ms = validate::polling_ms(
        request.long_polling_timeout.as_ref(),
        caller.deadline,
        own.request_timeout.as_ref(),
        caller.is_old(),
        &config,
    )?;
    let asked_ms = request.invisible_duration.as_ref().map(validate::duration_ms);
    let lease = if request.auto_renew {
        LeaseSource::Sidecar { fallback_ms: asked_ms }
    } else {
        LeaseSource::Client(asked_ms.unwrap_or(0))
    };
    // An invalid duration is reported before an invalid filter.
    lease.validate(&config)?;
    let filter = validate::filter(request.filter_expression.as_ref())?;
    let broker = request.message_queue.and_then(|queue| queue.broker);
    let broker = broker.map(|broker| broker.name).filter(|name| !name.trim().is_empty());
    let kind = settings::behaviour(own);
    // A push consumer polls all brokers at once. Other consumers pick one blindly.
    let anywhere = match kind {
        ClientType::PushConsumer => broker.is_none(),
        ClientType::Unspecified => broker.is_none() || !request.auto_renew,
        _ => true,
    };
    // The published client names every attempt.
    let is_published_python =
        caller.python && request.attempt_id.as_ref().is_some_and(|id| !id.is_empty());
    let receive = Receive {
        profile,
        max_messages: request.batch_size,
        allows_large_batch: false,
        wait_ms,
        lease,
        outlasts_consumer: !request.auto_renew && kind != ClientType::PushConsumer,
        filter,
        broker,
        anywhere,
        attempt_id: request.attempt_id,
        keeps_written: caller.cpp,
        discards_while_stopping: is_published_python && kind == ClientType::PushConsumer,
        runs_past_failures: caller.go && kind == ClientType::PushConsumer,
        intake: caller.intake,
        rival: None,
        reports: None,
    };
    Ok((permit, receive))
}

//! ChangeInvisibleDuration: moves a lease's deadline, either to extend it or as a push consumer's
//! nack.

use waybill_protocol::{
    grpc::v2::{ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse, ClientType},
    handle::ReceiptHandle,
};

use crate::backend::BackendError;
use crate::batching::{Cause, LeaseChange};
use crate::clients::misreads_delays;
use crate::grpc::{errors, lite, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Permit, Problem};
use crate::receipts::{ChangeOutcome, Holder};
use crate::slots::stated;

/// Handles the call. It checks `permit` itself, because a nack must stop renewal even under
/// overload.
pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: ChangeInvisibleDurationRequest,
    permit: Result<Permit, Problem>,
) -> Result<ChangeInvisibleDurationResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    let group = validate::group(request.group.as_ref())?;
    let (kind, is_misread, is_worker) = match context.sessions.profile(&caller.client_id) {
        Some(profile) => (
            Some(lite::behaviour(&profile.own)),
            misreads_delays(&profile.merged, request.suspend()),
            stated::concurrency(&profile.own).is_some(),
        ),
        None => (None, false, false),
    };
    let nack = kind.is_some_and(nacks_by_change);
    let config = context.config.get();
    let asked_ms = match nack {
        // Clamp instead of rejecting: the client follows the group's policy and would retry
        // forever.
        true => validate::nack_ms(request.invisible_duration.as_ref(), &config),
        false => validate::change_invisible_ms(request.invisible_duration.as_ref(), &config)?,
    };
    let handle = validate::handle(&request.receipt_handle)?;
    let holder = Holder { client: &caller.client_id, group, topic };
    let invisible_ms = if nack && (is_misread || (asked_ms == 0 && !request.suspend())) {
        backoff_ms(context, holder, &handle, asked_ms).await.unwrap_or(asked_ms)
    } else {
        asked_ms
    };
    // Without settings, a failed call is retried in case it is a nack. An extension gets no more
    // than it asked for.
    let may_be_nack = kind.is_none_or(nacks_by_change);
    let suspend = request.suspend();
    let cause = if !may_be_nack {
        Cause::Extension { suspend }
    } else if is_worker && suspend && asked_ms == stated::INTERRUPTED_DELAY_MS {
        Cause::Interrupted
    } else {
        Cause::Nack { suspend }
    };
    context.receipts.set_nack_cause(holder, &handle, cause);
    let _slot = nack.then(|| context.messages.slots().finishing(holder, &handle));
    let _permit = permit.inspect_err(|_| {
        if nack {
            context.receipts.nack(holder, &handle, invisible_ms);
        }
    })?;
    let ticket = match nack {
        true => context.receipts.resolve_for_nack(holder, handle, invisible_ms).await,
        false => context.receipts.resolve_for_change(holder, handle, invisible_ms).await,
    };
    let change = LeaseChange { handle: ticket.handle().clone(), invisible_ms, cause };
    let result = context
        .messages
        .change_leases(&group.into(), &topic.into(), vec![change])
        .await
        .pop()
        .unwrap_or(Err(BackendError::Timeout));
    if may_be_nack && !ticket.is_tracked() && result.as_ref().is_err_and(BackendError::is_retryable)
    {
        context.receipts.adopt_nack(holder, ticket.handle(), invisible_ms);
        context.receipts.set_nack_cause(holder, ticket.handle(), cause);
    }
    if !nack {
        context.messages.slots().extend(holder, ticket.handle(), invisible_ms);
    }
    // The client has chosen when the message becomes visible, so renewal stops.
    ticket.done(match &result {
        Ok(handle) => ChangeOutcome::Relinquished(handle.clone()),
        Err(BackendError::InvalidReceiptHandle(_)) => ChangeOutcome::Gone,
        Err(_) if may_be_nack => ChangeOutcome::NackPending,
        Err(_) => ChangeOutcome::Failed,
    });
    Ok(ChangeInvisibleDurationResponse {
        status: Some(errors::ok()),
        receipt_handle: result?.to_string(),
    })
}

/// Returns whether this kind of client uses the call to nack rather than to extend.
fn nacks_by_change(kind: ClientType) -> bool {
    kind == ClientType::PushConsumer
}

/// Returns the group's retry delay for the nack of a client that does not know it.
///
/// The attempt of an untracked lease is unknown, as after a restart. The client's own delay is then
/// the better guess, unless it is zero, which would use up all attempts at once.
async fn backoff_ms(
    context: &Messaging,
    holder: Holder<'_>,
    handle: &ReceiptHandle,
    asked_ms: i64,
) -> Option<i64> {
    let tracked = context.receipts.earlier_deliveries(holder, handle);
    let earlier = tracked.or((asked_ms == 0).then_some(0))?;
    let delay_ms = context.backoff_ms(holder, earlier).await?;
    Some(delay_ms.min(context.config.get().max_invisible_time_ms.max(0)))
}

//! ChangeInvisibleDuration: moves a lease's deadline, either to extend it or as a push consumer's
//! nack.

use waybill_protocol::grpc::v2::{
    ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse, ClientType, Code,
};

use crate::grpc::metadata::GrpcCaller;
use crate::grpc::session::ClientSettings;
use crate::grpc::settings::{behaviour, misreads_delays};
use crate::grpc::{errors, validate};
use crate::messaging::{AttemptCount, Messaging, Outcome, Problem, Profile, RetryDelay};
use crate::slots::stated;

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: &ChangeInvisibleDurationRequest,
) -> Result<ChangeInvisibleDurationResponse, Problem> {
    let subscription = validate::subscription(request.group.as_ref(), request.topic.as_ref());
    let outcome = outcome(request, context.sessions.profile(&caller.client_id));
    let mut results =
        context.settle(caller, subscription, &[&request.receipt_handle], outcome).await?;
    // Go's push consumer repeats a nack every second until it gets OK, also if the job was
    // cancelled or redelivered. Other clients stop at this refusal, and learn from it.
    let needs_ok = caller.go && matches!(outcome, Outcome::Retry { .. });
    let receipt_handle = match results.pop().ok_or(Problem::Defect)? {
        Ok(handle) => handle.to_string(),
        Err(problem) if needs_ok && problem.status().code() == Code::InvalidReceiptHandle => {
            request.receipt_handle.clone()
        }
        Err(problem) => return Err(problem),
    };
    Ok(ChangeInvisibleDurationResponse { status: Some(errors::ok()), receipt_handle })
}

/// Returns what the call means, which depends on the kind of client.
fn outcome(request: &ChangeInvisibleDurationRequest, profile: Option<Profile>) -> Outcome<'static> {
    let ms = request.invisible_duration.as_ref().map_or(0, validate::duration_ms);
    let suspend = request.suspend();
    let Some(profile) = profile else {
        return Outcome::Extend { ms, counts: !suspend, may_be_retry: true };
    };
    let settings = ClientSettings::of(&profile);
    if behaviour(&settings.own) != ClientType::PushConsumer {
        return Outcome::Extend { ms, counts: !suspend, may_be_retry: false };
    }
    let after = if misreads_delays(&settings.merged, suspend) || (ms <= 0 && !suspend) {
        RetryDelay::Group { fallback_ms: ms }
    } else {
        RetryDelay::Millis(ms)
    };
    let attempt = if !suspend {
        AttemptCount::Counted
    } else if profile.concurrency.is_some() && ms == stated::INTERRUPTED_DELAY_MS {
        AttemptCount::Interrupted
    } else {
        AttemptCount::Uncounted
    };
    Outcome::Retry { after, attempt }
}

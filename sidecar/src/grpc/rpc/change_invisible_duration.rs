//! ChangeInvisibleDuration: moves a lease's deadline, either to extend it or as a push consumer's
//! nack.

use waybill_protocol::grpc::v2::{
    ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse, ClientType,
};

use crate::grpc::session::ClientSettings;
use crate::grpc::settings::{behaviour, misreads_delays};
use crate::grpc::{errors, validate};
use crate::messaging::{AttemptCount, Caller, Messaging, Outcome, Problem, Profile, RetryDelay};
use crate::slots::stated;

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &Caller,
    request: &ChangeInvisibleDurationRequest,
) -> Result<ChangeInvisibleDurationResponse, Problem> {
    let subscription = validate::subscription(request.group.as_ref(), request.topic.as_ref());
    let outcome = outcome(request, context.sessions.profile(&caller.client_id));
    let mut results =
        context.settle(caller, subscription, &[&request.receipt_handle], outcome).await?;
    let receipt_handle = results.pop().ok_or(Problem::Defect)??.to_string();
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

//! WaybillReleaseSuspect: releases one of several jobs of which any may have crashed or blocked
//! their handler, so that the broker isolates the culprit.
//!
//! This method is Waybill's own and borrows the messages of ChangeInvisibleDuration; the duration
//! is ignored. Other servers answer UNIMPLEMENTED.

use waybill_protocol::grpc::v2::{ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse};

use crate::grpc::{errors, validate};
use crate::messaging::{AttemptCount, Caller, Messaging, Outcome, Problem, RetryDelay};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &Caller,
    request: ChangeInvisibleDurationRequest,
) -> Result<ChangeInvisibleDurationResponse, Problem> {
    let subscription = validate::subscription(request.group.as_ref(), request.topic.as_ref());
    let outcome = Outcome::Retry { after: RetryDelay::Millis(0), attempt: AttemptCount::Crashed };
    let mut results =
        context.settle(caller, subscription, &[&request.receipt_handle], outcome).await?;
    let receipt_handle = results.pop().ok_or(Problem::Defect)??.to_string();
    Ok(ChangeInvisibleDurationResponse { status: Some(errors::ok()), receipt_handle })
}

//! WaybillCheckLease: reports whether a delivery is still leased, so that `waybill work` can stop
//! a job that was taken from it, or whose pod is about to end.
//!
//! RocketMQ's API cannot ask that, because a push consumer's ChangeInvisibleDuration is a nack.
//! This method is Waybill's own and borrows that call's messages; the duration is ignored. Other
//! servers answer UNIMPLEMENTED.

use waybill_protocol::grpc::{CheckLeaseResponse, v2::ChangeInvisibleDurationRequest};

use crate::backend::LeaseRef;
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem, rules};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: ChangeInvisibleDurationRequest,
) -> Result<CheckLeaseResponse, Problem> {
    let lease = LeaseRef {
        topic: validate::topic(request.topic.as_ref())?.into(),
        group: validate::group(request.group.as_ref())?.into(),
        handle: rules::handle(&request.receipt_handle)?,
    };
    let holder_ends_in_ms = context.check_lease(&caller.caller, &lease).await?;
    Ok(CheckLeaseResponse {
        holder_ends_in_ms,
        status: Some(errors::ok()),
        receipt_handle: request.receipt_handle,
    })
}

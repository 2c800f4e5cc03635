//! NotifyClientTermination: the client shuts down, and its leases are released at once.

use waybill_protocol::grpc::v2::{NotifyClientTerminationRequest, NotifyClientTerminationResponse};

use crate::grpc::{errors, lite, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: NotifyClientTerminationRequest,
) -> Result<NotifyClientTerminationResponse, Problem> {
    if request.group.as_ref().is_some_and(|group| !group.name.is_empty()) {
        validate::group(request.group.as_ref())?;
    }
    if let Some(profile) = context.sessions.profile(&caller.client_id) {
        lite::leave(context, &caller.client_id, &profile);
    }
    context.leave(caller)?;
    Ok(NotifyClientTerminationResponse { status: Some(errors::ok()) })
}

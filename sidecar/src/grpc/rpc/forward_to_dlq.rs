//! ForwardMessageToDeadLetterQueue: the client dead-letters a message.

use waybill_protocol::grpc::v2::{
    ForwardMessageToDeadLetterQueueRequest, ForwardMessageToDeadLetterQueueResponse,
};

use crate::grpc::{errors, validate};
use crate::messaging::{Caller, Messaging, Outcome, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &Caller,
    request: ForwardMessageToDeadLetterQueueRequest,
) -> Result<ForwardMessageToDeadLetterQueueResponse, Problem> {
    let subscription = validate::subscription(request.group.as_ref(), request.topic.as_ref());
    let outcome = Outcome::Fail { message_id: &request.message_id };
    let mut results =
        context.settle(caller, subscription, &[&request.receipt_handle], outcome).await?;
    results.pop().ok_or(Problem::Defect)??;
    Ok(ForwardMessageToDeadLetterQueueResponse { status: Some(errors::ok()) })
}

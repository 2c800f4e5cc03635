//! ForwardMessageToDeadLetterQueue: the client dead-letters a message.

use waybill_protocol::grpc::v2::{
    ForwardMessageToDeadLetterQueueRequest, ForwardMessageToDeadLetterQueueResponse,
};

use super::ack_message;
use crate::backend::{ForwardRequest, LeaseRef};
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};
use crate::receipts::Holder;

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: ForwardMessageToDeadLetterQueueRequest,
) -> Result<ForwardMessageToDeadLetterQueueResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    let group = validate::group(request.group.as_ref())?;
    let handle = validate::handle(&request.receipt_handle)?;
    if context.access.limits(&caller.identity) {
        let named = LeaseRef { group: group.into(), topic: topic.into(), handle: handle.clone() };
        context.messages.check_position(&named).await?;
    }
    let holder = Holder { client: &caller.client_id, group, topic };
    let _slot = context.messages.slots().finishing(holder, &handle);
    let ticket = context.receipts.resolve_for_forward(holder, handle).await;
    let lease =
        LeaseRef { group: group.into(), topic: topic.into(), handle: ticket.handle().clone() };
    let forward =
        ForwardRequest { lease, message_id: request.message_id, timeout: context.broker_timeout() };
    let result = context.messages.forward_to_dlq(forward).await;
    ticket.done(ack_message::outcome(&result));
    result?;
    Ok(ForwardMessageToDeadLetterQueueResponse { status: Some(errors::ok()) })
}

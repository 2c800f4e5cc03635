//! RecallMessage: a producer cancels a delayed message before it is delivered.

use waybill_protocol::grpc::v2::{RecallMessageRequest, RecallMessageResponse};

use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    _caller: &GrpcCaller,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    let message_id = context.recall_admitted(topic, &request.recall_handle).await?;
    Ok(RecallMessageResponse { status: Some(errors::ok()), message_id })
}

//! RecallMessage: a producer cancels a delayed message before it is delivered.

use waybill_protocol::{
    grpc::v2::{RecallMessageRequest, RecallMessageResponse},
    recall::RecallHandle,
    topic::MessageType,
};

use crate::backend::BackendError;
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    _caller: &GrpcCaller,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    context.check_types(topic, [MessageType::Delay]).await?;
    let text = request.recall_handle.as_str();
    let handle: RecallHandle =
        text.parse().map_err(|error| Problem::RecallHandle(format!("{error}")))?;
    if handle.topic != topic {
        return Err(Problem::RecallHandle("it is for another topic".to_owned()));
    }
    let recalled = context.messages.recall(&handle, text, context.broker_timeout()).await;
    let message_id = recalled.map_err(|error| match error {
        BackendError::UnknownBroker(_) => {
            Problem::RecallHandle("it is for an unknown broker".to_owned())
        }
        other => other.into(),
    })?;
    Ok(RecallMessageResponse { status: Some(errors::ok()), message_id })
}

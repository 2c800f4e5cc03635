//! EndTransaction: a producer commits or rolls back a transaction.

use waybill_protocol::{
    grpc::v2::{
        EndTransactionRequest, EndTransactionResponse, TransactionResolution, TransactionSource,
    },
    transaction::TransactionId,
};

use crate::backend::{BackendError, EndTransaction};
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    _caller: &GrpcCaller,
    request: EndTransactionRequest,
) -> Result<EndTransactionResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    if request.transaction_id.trim().is_empty() {
        return Err(Problem::TransactionIdBlank);
    }
    let id: TransactionId = request
        .transaction_id
        .parse()
        .map_err(|error| Problem::TransactionId(format!("{error}")))?;
    if id.topic != topic {
        return Err(Problem::TransactionId("it is for another topic".to_owned()));
    }
    let commit = match request.resolution() {
        TransactionResolution::Commit => Some(true),
        TransactionResolution::Rollback => Some(false),
        // The producer has not decided yet, and the broker will check again.
        TransactionResolution::Unspecified => None,
    };
    if let Some(commit) = commit {
        let from_check = request.source() == TransactionSource::SourceServerCheck;
        let message_id = request.message_id;
        let end = EndTransaction {
            id,
            message_id,
            commit,
            from_check,
            timeout: context.broker_timeout(),
        };
        context.messages.end_transaction(end).await.map_err(|error| match error {
            BackendError::UnknownBroker(_) => {
                Problem::TransactionId("it is for an unknown broker".to_owned())
            }
            BackendError::MessageNotFound(text) => Problem::TransactionId(text),
            other => other.into(),
        })?;
    }
    Ok(EndTransactionResponse { status: Some(errors::ok()) })
}

//! RECALL_MESSAGE.

use waybill_protocol::recall::RecallHandle;
use waybill_protocol::remoting::{
    Command, RecallMessageRequestHeader, RecallMessageResponseHeader,
};

use super::{HandlerResult, ok_with};
use crate::Broker;
use crate::error::BrokerError;

/// Recalls a delayed message.
pub(super) async fn recall(broker: &Broker, command: &Command) -> HandlerResult {
    let header: RecallMessageRequestHeader = command.header()?;
    let handle: RecallHandle = header.recall_handle.parse().map_err(|error| {
        BrokerError::IllegalOperation(format!("the recall handle is invalid: {error}"))
    })?;
    broker.core().append.recall(&header.topic, &handle, &header.recall_handle).await?;
    Ok(ok_with(&RecallMessageResponseHeader { msg_id: handle.message_id }))
}

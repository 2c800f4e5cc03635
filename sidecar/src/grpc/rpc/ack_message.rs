//! AckMessage: acknowledges deliveries, with one result per entry in request order.

use waybill_protocol::grpc::v2::{AckMessageRequest, AckMessageResponse, AckMessageResultEntry};

use crate::grpc::{errors, validate};
use crate::messaging::{Caller, Messaging, Outcome, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &Caller,
    request: AckMessageRequest,
) -> Result<AckMessageResponse, Problem> {
    let subscription = validate::subscription(request.group.as_ref(), request.topic.as_ref());
    let handles: Vec<&str> = request.entries.iter().map(|entry| &*entry.receipt_handle).collect();
    let results = context.settle(caller, subscription, &handles, Outcome::Done).await?;
    let mut entries = Vec::with_capacity(results.len());
    for (entry, result) in request.entries.into_iter().zip(&results) {
        entries.push(AckMessageResultEntry {
            message_id: entry.message_id,
            receipt_handle: entry.receipt_handle,
            status: Some(result.as_ref().map_or_else(Problem::status, |_| errors::ok())),
        });
    }
    let statuses = entries.iter().filter_map(|entry| entry.status.as_ref());
    Ok(AckMessageResponse { status: Some(errors::overall(statuses, &Problem::NoEntry)), entries })
}

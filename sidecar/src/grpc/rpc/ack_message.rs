//! AckMessage: acknowledges deliveries, with one result per entry in request order.
//!
//! The handle is enough, and no settings are needed. The broker decides whether a delivery is still
//! live, because a handle stays valid when its lease is extended.

use std::sync::Arc;

use futures::future::join_all;
use waybill_protocol::grpc::v2::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry,
};

use crate::backend::{BackendError, LeaseRef};
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::limits;
use crate::messaging::{Messaging, Problem};
use crate::receipts::{AckOutcome, Holder};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: AckMessageRequest,
) -> Result<AckMessageResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    let group = validate::group(request.group.as_ref())?;
    if request.entries.len() > limits::ACK_ENTRIES {
        return Err(Problem::TooManyEntries);
    }
    let holder = Holder { client: &caller.client_id, group, topic };
    let entries = ack(context, holder, request.entries).await;
    let status = errors::overall(
        entries.iter().filter_map(|entry| entry.status.as_ref()),
        &Problem::NoEntry,
    );
    Ok(AckMessageResponse { status: Some(status), entries })
}

/// Acks all well-formed handles together and returns one result per entry, in order.
async fn ack(
    context: &Messaging,
    holder: Holder<'_>,
    entries: Vec<AckMessageEntry>,
) -> Vec<AckMessageResultEntry> {
    let (group, topic): (Arc<str>, Arc<str>) = (holder.group.into(), holder.topic.into());
    let tickets = entries.iter().map(|entry| async move {
        let handle = validate::handle(&entry.receipt_handle)?;
        let slot = context.messages.slots().finishing(holder, &handle);
        Ok::<_, Problem>((context.receipts.resolve_for_ack(holder, handle).await, slot))
    });
    let tickets = join_all(tickets).await;
    let mut leases = Vec::with_capacity(tickets.len());
    leases.extend(tickets.iter().flatten().map(|(ticket, _)| LeaseRef {
        group: group.clone(),
        topic: topic.clone(),
        handle: ticket.handle().clone(),
    }));
    let mut results = context.messages.ack(leases).await.into_iter();
    let mut answers = Vec::with_capacity(entries.len());
    for (AckMessageEntry { message_id, receipt_handle, .. }, ticket) in
        entries.into_iter().zip(tickets)
    {
        let status = match ticket {
            Err(problem) => problem.status(),
            Ok((ticket, _slot)) => {
                let result = results.next().unwrap_or(Err(BackendError::Timeout));
                ticket.done(match &result {
                    Err(error) if error.is_retryable() => AckOutcome::Pending,
                    result => outcome(result),
                });
                result.map_or_else(|error| Problem::from(error).status(), |()| errors::ok())
            }
        };
        answers.push(AckMessageResultEntry { message_id, receipt_handle, status: Some(status) });
    }
    answers
}

/// Converts the result of an ack or a forward for the receipt manager.
pub(in crate::grpc) fn outcome(result: &Result<(), BackendError>) -> AckOutcome {
    match result {
        Ok(()) => AckOutcome::Done,
        Err(BackendError::InvalidReceiptHandle(_)) => AckOutcome::Gone,
        Err(_) => AckOutcome::Failed,
    }
}

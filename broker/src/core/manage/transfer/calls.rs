//! The requests of a transfer to its target.

use std::time::Duration;

use bytes::Bytes;
use waybill_net::remoting::Transport;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use super::receipts::{Receipt, SENDER_LOG, Ticket};
use crate::limits::CLUSTER_CALL_TIMEOUT;

/// Asks whether the target would accept a shipment from the log `sender`, and what it knows.
pub(super) async fn probe(
    transport: &dyn Transport,
    target: &str,
    sender: &str,
) -> Result<Command, String> {
    let mut request = Command::request(own::STORE_TRANSFERRED);
    request.ext.set(SENDER_LOG, sender);
    request_from(transport, target, request, CLUSTER_CALL_TIMEOUT).await
}

/// Closes a shipment, and returns whether the target has stored it.
pub(super) async fn close(
    transport: &dyn Transport,
    target: &str,
    ticket: &Ticket,
) -> Result<bool, String> {
    let request = ticket.closing_request();
    let answer = request_from(transport, target, request, CLUSTER_CALL_TIMEOUT).await?;
    let has_arrived = Receipt::of(&answer).and_then(|receipt| receipt.confirms(ticket));
    has_arrived.ok_or_else(|| "it no longer has the log that a shipment was for".to_owned())
}

/// Sends STORE_TRANSFERRED, and returns the answer, or the reason if it fails.
pub(super) async fn call(
    transport: &dyn Transport,
    target: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Command, String> {
    let request = Command::request(own::STORE_TRANSFERRED).with_body(body);
    request_from(transport, target, request, timeout).await
}

pub(super) async fn request_from(
    transport: &dyn Transport,
    target: &str,
    request: Command,
    timeout: Duration,
) -> Result<Command, String> {
    match transport.call(target, request, timeout).await {
        Ok(answer) if answer.code == response::SUCCESS => Ok(answer),
        Ok(answer) => Err(answer.remark.unwrap_or_else(|| format!("code {}", answer.code))),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns whether a field of an answer is true.
pub(super) fn confirms(answer: &Command, field: &str) -> bool {
    answer.ext.get(field) == Some("true")
}

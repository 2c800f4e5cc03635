//! Renews the leases of remoting consumers that pop, and releases them when a consumer leaves.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{ChangeInvisibleTimeResponseHeader, Command};

use super::{RemotingPort, slots};
use crate::backend::BackendError;
use crate::limits;
use crate::receipts::{
    AckOutcome, ChangeOutcome, ChannelKind, Holder, Mode, Receipts, ReceivedLease,
};
use crate::slots::SlotPoll;

const HANDLE: &str = "extraInfo";
const DURATION: &str = "invisibleTime";
/// The duration that a client sees for a renewed lease. Java's client does not acknowledge a
/// message once the duration in the response has passed.
const ANNOUNCED_MS: i64 = 7 * 24 * 3_600_000;

static NEXT_HOLDER: AtomicU64 = AtomicU64::new(1);

pub(super) type Response = Result<Command, BackendError>;

/// The holders of one connection, by group. Their ids are the sidecar's own, since pops have none.
#[derive(Default)]
pub(super) struct Renewal(Mutex<HashMap<String, Arc<str>>>);

impl Renewal {
    /// Passes a request to `forward`, and tracks the leases that it starts or ends.
    pub(super) async fn relay<F: Future<Output = Response>>(
        &self,
        port: &RemotingPort,
        mut command: Command,
        forward: impl Fn(Command) -> F,
    ) -> Response {
        if command.code == request::POP_MESSAGE && port.draining.is_cancelled() {
            return Err(BackendError::Unavailable("the sidecar is stopping".into()));
        }
        let Some(client) = self.holder(port, &command) else { return forward(command).await };
        let (fields, receipts) = (command.ext.clone(), &port.receipts);
        let field = |name: &str| fields.get(name).unwrap_or_default();
        let holder =
            Holder { client: &client, group: field("consumerGroup"), topic: field("topic") };
        let handle = field(HANDLE).parse::<ReceiptHandle>().ok();
        let duration = field(DURATION).parse().ok().filter(|ms| (0..=ANNOUNCED_MS).contains(ms));
        match (command.code, handle, duration) {
            (request::POP_MESSAGE, ..) => {
                let (answer, slot_poll) =
                    Box::pin(slots::pop(port, holder, command, forward)).await;
                register(port, holder, field("bname"), answer?, slot_poll)
            }
            (request::ACK_MESSAGE, Some(handle), _) => {
                let _slot = port.messages.slots().finishing(holder, &handle);
                let ticket = receipts.resolve_for_ack(holder, handle).await;
                command.ext.set(HANDLE, ticket.handle().to_string());
                let answer = forward(command).await;
                ticket.done(ack_outcome(&answer));
                answer
            }
            // Clients change a duration to report a failure.
            (request::CHANGE_MESSAGE_INVISIBLETIME, Some(handle), Some(duration)) => {
                let _slot = port.messages.slots().finishing(holder, &handle);
                let ticket = receipts.resolve_for_nack(holder, handle, duration).await;
                command.ext.set(HANDLE, ticket.handle().to_string());
                let answer = forward(command).await?;
                if let Ok(changed) = answer.header::<ChangeInvisibleTimeResponseHeader>() {
                    let (pop_time, invisible_time) = (changed.pop_time, changed.invisible_time);
                    let handle =
                        ReceiptHandle { pop_time, invisible_time, ..ticket.handle().clone() };
                    ticket.done(ChangeOutcome::Relinquished(handle));
                }
                Ok(answer)
            }
            (request::UNREGISTER_CLIENT, ..) => {
                receipts.client_stopped(&client);
                forward(command).await
            }
            _ => forward(command).await,
        }
    }

    /// Returns the holder that a request concerns. A pop adds it, and an unregistration removes it.
    fn holder(&self, port: &RemotingPort, command: &Command) -> Option<Arc<str>> {
        let group = command.ext.get("consumerGroup")?;
        let mut holders = self.0.lock();
        match command.code {
            request::POP_MESSAGE if port.config.get().enable_proxy_auto_renew => {
                if !holders.contains_key(group)
                    && holders.len() < limits::REMOTING_GROUPS
                    && group.len() <= limits::REMOTING_GROUP_BYTES
                {
                    // No gRPC client can claim this id, because metadata is ASCII.
                    let id = format!("remoting·{}", NEXT_HOLDER.fetch_add(1, Ordering::Relaxed));
                    holders.insert(group.to_owned(), id.into());
                }
                holders.get(group).cloned()
            }
            request::ACK_MESSAGE | request::CHANGE_MESSAGE_INVISIBLETIME => {
                holders.get(group).cloned()
            }
            request::UNREGISTER_CLIENT => holders.remove(group),
            _ => None,
        }
    }

    pub(super) fn release_all(&self, receipts: &Receipts) {
        for (_, client) in self.0.lock().drain() {
            receipts.client_lost(&client, None);
        }
    }
}

/// Clients do not repeat a failed ack. So the sidecar does, or else lets the lease expire.
fn ack_outcome(answer: &Response) -> AckOutcome {
    match answer.as_ref().map(|answer| answer.code) {
        Ok(response::SUCCESS) => AckOutcome::Done,
        Ok(response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE) => AckOutcome::Pending,
        Err(error) if error.is_retryable() => AckOutcome::Pending,
        Ok(_) | Err(_) => AckOutcome::Gone,
    }
}

/// Starts to renew the leases in the response to a pop.
fn register(
    port: &RemotingPort,
    holder: Holder<'_>,
    broker: &str,
    mut answer: Command,
    slot_poll: Option<SlotPoll>,
) -> Response {
    // Apache's broker writes the duration of a retry into the message, where it cannot be changed.
    if !answer.is_from_waybill() || answer.body.is_empty() || broker.is_empty() {
        return Ok(answer);
    }
    let messages = port.messages.relayed_messages(answer.clone(), broker, holder.topic);
    // The poll was already waiting when deliveries stopped.
    if port.draining.is_cancelled() {
        let handles = messages.into_iter().map(|popped| popped.handle).collect();
        port.receipts.release_undelivered(holder, ChannelKind::Remoting, handles);
        return Err(BackendError::Unavailable("the sidecar is stopping".into()));
    }
    let leases = messages.into_iter().map(|popped| ReceivedLease {
        handle: popped.handle,
        message_id: popped.message_id,
        reconsume_times: popped.message.reconsume_times,
        mode: Mode::Renew,
    });
    let leases: Vec<_> = leases.collect();
    let handles: Vec<_> =
        slot_poll.iter().flat_map(|_| &leases).map(|it| it.handle.clone()).collect();
    let registration = port.receipts.register(holder, ChannelKind::Remoting, leases);
    if registration.client_gone {
        return Err(BackendError::Unavailable("the consumer has left its group".into()));
    }
    if let Some(slot_poll) = slot_poll {
        slot_poll.deliver(holder.topic, handles.iter(), None);
    }
    if registration.tracked > 0 {
        answer.ext.set_number(DURATION, ANNOUNCED_MS);
    }
    Ok(answer)
}

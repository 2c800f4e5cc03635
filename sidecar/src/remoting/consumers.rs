//! Passes the pops, acks and nacks of remoting consumers through the core.
//!
//! The requests stay the client's own, and the responses the broker's.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    CLIENT_LEASES, ChangeInvisibleTimeResponseHeader, Command, HeartbeatData,
    NotificationResponseHeader, PopMessageRequestHeader, Slots,
};

use crate::backend::{BackendError, LeaseRef, LeaseResult};
use crate::batching::Cause;
use crate::clients::{ClientKind, MemberTerms, Members};
use crate::limits;
use crate::messaging::{LeaseUpdate, Messaging, PopRelay, RelayTerms, RelayedReceive};
use crate::receipts::Holder;

/// Time limit of a request to one broker or client. It exceeds the clients' own, which decide.
pub(super) const RELAY_TIMEOUT: Duration = Duration::from_secs(35);
/// The longest wait of a pop, which is below that limit.
const POLL_MS_MAX: i64 = 30_000;
const HANDLE: &str = "extraInfo";
const DURATION: &str = "invisibleTime";
/// The duration that a client sees for a renewed lease. Java's client does not acknowledge a
/// message once the duration in the response has passed.
const ANNOUNCED_MS: i64 = 7 * 24 * 3_600_000;

static NEXT_HOLDER: AtomicU64 = AtomicU64::new(1);

pub(super) type Response = Result<Command, BackendError>;

/// The consumers of one connection.
pub(super) struct Consumers {
    /// The holders by group. Their ids are the sidecar's own, since pops have none.
    holders: Mutex<HashMap<String, Arc<str>>>,
    /// The client id from the heartbeats, or until the first one the client's address.
    name: Mutex<Arc<str>>,
}

impl Consumers {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { holders: Mutex::default(), name: Mutex::new(format!("{address}@remoting").into()) }
    }

    /// Names the members after a heartbeat that the brokers have accepted.
    pub(super) fn record_heartbeat(&self, members: &Members, heartbeat: &Command) {
        let Ok(data) = HeartbeatData::from_any_client(&heartbeat.body) else { return };
        if (1..=limits::CLIENT_ID_BYTES).contains(&data.client_id.len()) {
            *self.name.lock() = data.client_id.into();
            self.holders.lock().iter().for_each(|(group, id)| self.join(members, id, group));
        }
    }

    fn join(&self, members: &Members, client: &str, group: &str) {
        let kind = ClientKind::Remoting(Arc::clone(&self.name.lock()));
        members.join(kind, MemberTerms { client, group, subscribed: "", slots: Slots::Unlimited });
    }

    /// Passes a request to `forward`, and tracks the leases that it starts or ends.
    pub(super) async fn relay<F: Future<Output = Response>>(
        &self,
        core: &Messaging,
        command: Command,
        forward: impl Fn(Command) -> F,
    ) -> Response {
        if command.code == request::POP_MESSAGE {
            core.check_delivering()?;
        }
        let Some(client) = self.holder(core.sessions.members(), &command) else {
            return forward(command).await;
        };
        let fields = command.ext.clone();
        let field = |name: &str| fields.get(name).unwrap_or_default();
        let holder =
            Holder { client: &client, group: field("consumerGroup"), topic: field("topic") };
        let handle = field(HANDLE).parse::<ReceiptHandle>().ok();
        let duration = field(DURATION).parse().ok().filter(|ms| (0..=ANNOUNCED_MS).contains(ms));
        match (command.code, handle, duration) {
            (request::POP_MESSAGE, ..) => {
                Box::pin(pop(core, holder, field("bname"), command, forward)).await
            }
            (request::ACK_MESSAGE, Some(handle), _) => {
                settle(core, holder, handle, LeaseUpdate::Ack, command, forward).await
            }
            // Clients change a duration to report a failure.
            (request::CHANGE_MESSAGE_INVISIBLETIME, Some(handle), Some(ms)) => {
                let nack = LeaseUpdate::Nack { ms, cause: Cause::Nack { suspend: false } };
                settle(core, holder, handle, nack, command, forward).await
            }
            (request::UNREGISTER_CLIENT, ..) => {
                core.receipts.client_stopped(&client);
                forward(command).await
            }
            _ => forward(command).await,
        }
    }

    /// Returns the holder that a request concerns. A pop adds it, and an unregistration removes it.
    fn holder(&self, members: &Members, command: &Command) -> Option<Arc<str>> {
        let group = command.ext.get("consumerGroup")?;
        let mut holders = self.holders.lock();
        match command.code {
            request::POP_MESSAGE => {
                if !holders.contains_key(group)
                    && holders.len() < limits::REMOTING_GROUPS
                    && group.len() <= limits::REMOTING_GROUP_BYTES
                {
                    // No gRPC client can claim this id, because metadata is ASCII.
                    let id = format!("remoting·{}", NEXT_HOLDER.fetch_add(1, Ordering::Relaxed));
                    self.join(members, &id, group);
                    holders.insert(group.to_owned(), id.into());
                }
                holders.get(group).cloned()
            }
            request::ACK_MESSAGE | request::CHANGE_MESSAGE_INVISIBLETIME => {
                holders.get(group).cloned()
            }
            request::UNREGISTER_CLIENT => holders.remove(group).inspect(|id| members.leave(id)),
            _ => None,
        }
    }

    pub(super) fn release_all(&self, core: &Messaging) {
        for (_, client) in self.holders.lock().drain() {
            core.sessions.members().leave(&client);
            core.receipts.client_lost(&client, None);
        }
    }
}

async fn settle<F: Future<Output = Response>>(
    core: &Messaging,
    holder: Holder<'_>,
    handle: ReceiptHandle,
    update: LeaseUpdate<'_>,
    mut command: Command,
    forward: impl Fn(Command) -> F,
) -> Response {
    let mut response = Err(BackendError::Timeout);
    let answer = &mut response;
    let broker = move |mut leases: Vec<LeaseRef>| async move {
        let Some(LeaseRef { handle, .. }) = leases.pop() else { return Vec::new() };
        command.ext.set(HANDLE, handle.to_string());
        *answer = forward(command).await;
        match update {
            LeaseUpdate::Ack => vec![ack_result(answer, handle)],
            _ => vec![nack_result(answer, handle)],
        }
    };
    core.settle_leases(holder, vec![handle], update, broker).await;
    response
}

/// Clients do not repeat a failed ack. So the sidecar does, or else lets the lease expire.
fn ack_result(answer: &Response, handle: ReceiptHandle) -> LeaseResult {
    match answer.as_ref().map(|answer| answer.code) {
        Ok(response::SUCCESS) => Ok(handle),
        Ok(response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE) => {
            Err(BackendError::Busy(String::new()))
        }
        Err(error) if error.is_retryable() => Err(error.clone()),
        Ok(_) | Err(_) => Err(BackendError::InvalidReceiptHandle(String::new())),
    }
}

/// The sidecar repeats any failed nack of a lease that it renews. The failure is reported as final,
/// so that it does not take on other leases, which no broker has confirmed to be this user's.
fn nack_result(answer: &Response, handle: ReceiptHandle) -> LeaseResult {
    match answer.as_ref().map(Command::header) {
        Ok(Ok(ChangeInvisibleTimeResponseHeader { pop_time, invisible_time, .. })) => {
            Ok(ReceiptHandle { pop_time, invisible_time, ..handle })
        }
        _ => Err(BackendError::Illegal(String::new())),
    }
}

async fn pop<F: Future<Output = Response>>(
    core: &Messaging,
    holder: Holder<'_>,
    broker: &str,
    command: Command,
    forward: impl Fn(Command) -> F,
) -> Response {
    let header = command.header::<PopMessageRequestHeader>().unwrap_or_default();
    let receive = RelayedReceive {
        holder,
        broker,
        queue_id: header.queue_id,
        max_messages: usize::try_from(header.max_msg_nums).unwrap_or(0),
        invisible_ms: header.invisible_time,
        wait: Duration::from_millis(header.poll_time.clamp(0, POLL_MS_MAX).unsigned_abs()),
        request_timeout: RELAY_TIMEOUT,
    };
    let Some(mut relayed) = core.receive_relayed(receive, ClientPop { command, forward }).await?
    else {
        return Ok(Command::response(response::POLLING_TIMEOUT, "no new message"));
    };
    if relayed.is_renewed {
        relayed.answer.ext.set_number(DURATION, ANNOUNCED_MS);
    }
    Ok(relayed.answer)
}

/// A client's pop, and the function that passes a request to its broker.
struct ClientPop<C> {
    command: Command,
    forward: C,
}

impl<F: Future<Output = Response>, C: Fn(Command) -> F> PopRelay for ClientPop<C> {
    async fn pop(&self, terms: Option<RelayTerms>) -> Response {
        let Some(terms) = terms else { return (self.forward)(self.command.clone()).await };
        let mut pop = until(&self.command, terms.end);
        pop.ext.set_number("maxMsgNums", terms.max_messages);
        if let Some(leases) = terms.leases {
            pop.ext.set_number(CLIENT_LEASES, leases);
        }
        if let Some(cluster) = terms.cluster {
            cluster.add_to(&mut pop);
        }
        (self.forward)(pop).await
    }

    async fn has_messages(&self, end: Instant) -> bool {
        let watch = Command { code: request::NOTIFICATION, ..until(&self.command, end) };
        let Ok(answer) = (self.forward)(watch).await else { return false };
        // The pop then gets the broker's reason, as for a group that has been paused meanwhile.
        if answer.code != response::SUCCESS {
            return true;
        }
        answer.header::<NotificationResponseHeader>().is_ok_and(|notice| notice.has_msg)
    }
}

/// Returns a copy of a poll that waits until `end`.
fn until(command: &Command, end: Instant) -> Command {
    let mut command = command.clone();
    let left = end.saturating_duration_since(Instant::now());
    command.ext.set_number("pollTime", i64::try_from(left.as_millis()).unwrap_or(0));
    // The broker then counts from the arrival.
    command.ext.set_number("bornTime", 0_i64);
    command
}

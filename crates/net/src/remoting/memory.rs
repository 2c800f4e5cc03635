//! Charges requests and responses to the memory budget of the process.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use waybill_ops::budget::{
    BROKER_CONNECTIONS, Charge, ConnectionShare, Exhausted, MEMORY, Purpose,
};
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::{self, Command, Treatment};

use crate::tls::ReadHalf;

/// A larger body is charged before it is read, and gets a buffer of its own.
pub(super) const LARGE_BYTES: usize = 64 * 1024;
/// The task and the header of a request.
const REQUEST_BYTES: usize = 6 * 1024;
/// The tasks and the queue of a connection.
const CONNECTION_BYTES: usize = 8 * 1024;
/// A body in progress exists as a frame, as a message and in the store's batch.
const COPIES: usize = 3;
/// RocketMQ's clients wait three seconds for a response.
const PATIENCE: Duration = Duration::from_secs(2);
/// The sender of a one-way request would not hear of a rejection.
const ONEWAY_PATIENCE: Duration = Duration::from_secs(60);

/// Returns the topic that a request names, under its long or its short name.
pub(super) fn topic(request: &Command) -> &str {
    request.ext.get("topic").or_else(|| request.ext.get("b")).unwrap_or_default()
}

pub(super) fn busy(exhausted: Exhausted) -> Command {
    Command::response(response::SYSTEM_BUSY, exhausted.to_string())
}

/// Returns the charge for a request that can pile up. Acks, renewals and heartbeats have none.
#[inline]
pub(super) fn cost(request: &Command, polls: bool) -> Option<(Purpose, usize)> {
    use request::{NOTIFICATION, SEND_BATCH_MESSAGE, SEND_MESSAGE, SEND_MESSAGE_V2};
    let purpose = match request.code {
        // A one-way send would be lost, and a large body has its charge.
        _ if request.is_oneway() || request.body.len() > LARGE_BYTES => return None,
        SEND_MESSAGE | SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE => Purpose::Call,
        code if polls || canonical(code) == NOTIFICATION => Purpose::Wait,
        _ => return None,
    };
    Some((purpose, REQUEST_BYTES + request.body.len()))
}

/// Charges a client's connection at its first poll. A sidecar's connection serves many topics.
#[inline]
pub(super) fn charge_connection(
    share: &ConnectionShare,
    request: &Command,
) -> Result<(), Exhausted> {
    let is_exempt = request.is_from_waybill() || share.is_granted() || request.is_response();
    if is_exempt || !Treatment::of(request.code).polls {
        return Ok(());
    }
    share.claim(&BROKER_CONNECTIONS, topic(request), Purpose::Wait, CONNECTION_BYTES)
}

/// Charges a large response until it is written. One that can be asked for again may be rejected.
pub(super) fn charge_response(account: &str, code: i32, mut reply: Command) -> Command {
    let is_repeatable = Treatment::of(code).read_only
        || matches!(canonical(code), own::JOB_STATUS | own::JOB_STATUSES | own::READ_OUTPUT);
    let charge = match is_repeatable && !MEMORY.admits_payload(account) {
        true => MEMORY.charge(account, Purpose::Payload, reply.body.len()),
        false => Ok(MEMORY.record_payload(account, reply.body.len())),
    };
    match charge {
        Ok(charge) => {
            reply.body = charge.attach(reply.body);
            reply
        }
        Err(exhausted) => busy(exhausted).reply_to(&reply),
    }
}

/// A frame whose header has arrived, and whose large body has not.
pub(super) struct LargeFrame {
    /// The command without its body.
    pub(super) head: Command,
    pub(super) body_bytes: usize,
}

impl LargeFrame {
    /// Takes the header of such a frame from a buffer that `decode` has found incomplete.
    ///
    /// # Errors
    /// The header is malformed.
    #[inline]
    pub(super) fn begin(buffer: &mut BytesMut) -> Result<Option<Self>, remoting::FrameError> {
        let Some(&[a, b, c, d, _, high, middle, low]) = buffer.first_chunk::<8>() else {
            return Ok(None);
        };
        // Neither length includes the first field.
        let head_bytes = 4 + u32::from_be_bytes([0, high, middle, low]);
        let body_bytes = u32::from_be_bytes([a, b, c, d]).saturating_sub(head_bytes) as usize;
        let end = 4 + head_bytes as usize;
        let Some(rest) = buffer.get(4..end).filter(|_| body_bytes > LARGE_BYTES) else {
            return Ok(None);
        };
        let mut frame = BytesMut::with_capacity(end);
        frame.put_u32(head_bytes);
        frame.put_slice(rest);
        buffer.advance(end);
        Ok(remoting::decode(&mut frame, usize::MAX)?.map(|head| Self { head, body_bytes }))
    }

    /// Charges the body of a request.
    pub(super) async fn charge(&self, account: &str) -> Result<Charge, Exhausted> {
        let patience = match &self.head {
            // A wait would stop all users on a sidecar's connection, so the sidecar repeats it.
            head if head.is_from_waybill() => Duration::ZERO,
            head if head.is_oneway() => ONEWAY_PATIENCE,
            _ => PATIENCE,
        };
        let purpose = match canonical(self.head.code) {
            own::REPORT_JOBS
            | own::REPORT_AND_POP
            | request::BATCH_ACK_MESSAGE
            | request::BATCH_CHANGE_MESSAGE_INVISIBLETIME => Purpose::LeasePayload,
            _ => Purpose::Payload,
        };
        MEMORY.await_body(account, purpose, COPIES * self.body_bytes, patience).await
    }

    /// Reads the body that begins in `buffer`, or without a charge skips it.
    ///
    /// # Errors
    /// The connection has failed, or was silent for the time `pause`.
    pub(super) async fn read_body(
        &self,
        (socket, buffer): (&mut ReadHalf, &mut BytesMut),
        charge: Option<Charge>,
        pause: Duration,
        on_read: impl Fn(),
    ) -> io::Result<Bytes> {
        let mut body = Vec::with_capacity(charge.as_ref().map_or(LARGE_BYTES, |_| self.body_bytes));
        body.extend_from_slice(buffer);
        buffer.clear();
        let mut rest = socket.take(self.body_bytes.saturating_sub(body.len()) as u64);
        while rest.limit() > 0 {
            if charge.is_none() {
                body.clear();
            }
            if timeout(pause, rest.read_buf(&mut body)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            on_read();
        }
        Ok(charge.map(|charge| charge.attach(body.into())).unwrap_or_default())
    }
}

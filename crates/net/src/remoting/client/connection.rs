//! One client connection. Concurrent requests are matched to responses by their opaque number.

use std::{
    collections::HashMap,
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use waybill_ops::budget::{ConnectionShare, MEMORY};
use waybill_protocol::remoting::{
    self, Command, HeartbeatData, SerializeType,
    codes::{request, response},
};

use super::{
    RemoteOptions,
    silence::{self, Silence, SilenceAction},
    socket::{self, ConnectError},
};
use crate::remoting::memory::{LARGE_BYTES, LargeFrame, busy};
use crate::remoting::{frames::Frames, incoming::IncomingRequests, transport::TransportError};
use crate::tls::{Connector, ReadHalf, Stream, WriteHalf};

/// Capacity of the writer's queue. Callers wait while it is full.
const OUTBOX: usize = 1_024;
/// Maximum number of requests that the writer dequeues at a time.
const WRITE_BATCH: usize = 256;
/// Time limit for closing a connection in an orderly way.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Client id of probes. It has no groups, so a broker registers nothing for it.
const PROBE_CLIENT_ID: &str = "waybill-connection";
/// The number of the first request.
const FIRST_OPAQUE: i32 = 1;
/// Minimum free space in the buffer before a read.
const READ_BYTES: usize = 16 * 1_024;
/// The longest wait for the memory of a response, and the longest pause in its body.
const LARGE_FRAME_WAIT: Duration = Duration::from_secs(10);
/// The account of requests that wait to be written. They may outlast their callers' own charges.
const UNSENT: &str = "(unsent)";

/// The reason why a request was not sent.
pub(super) enum SendError {
    /// The connection is closed. The request is returned for a retry.
    Closed(Box<Command>),
    /// Too many requests are in flight.
    Overloaded,
}

/// The reason why a connection ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CloseReason {
    /// The server closed it.
    #[error("closed by the other side")]
    Remote,
    /// This side closed it.
    #[error("closed")]
    Local,
    /// Reading or writing failed.
    #[error("{0}")]
    Io(Arc<io::Error>),
    /// The server sent a malformed or oversized frame.
    #[error("{0}")]
    BadFrame(String),
    /// The server owed a response and sent nothing for several seconds.
    #[error("the other side stopped responding")]
    Silence,
}

/// A connection to one server, with a reader task and a writer task.
pub struct Connection {
    outbox: mpsc::Sender<Command>,
    shared: Arc<ConnectionState>,
    /// Aborts the tasks on drop. Without it, queued requests are written first.
    _abort: Option<DropGuard>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("address", &self.shared.address).finish_non_exhaustive()
    }
}

struct ConnectionState {
    address: String,
    waiting: Mutex<PendingRequests>,
    max_in_flight: usize,
    next_opaque: AtomicI32,
    /// Number of successful reads.
    reads: AtomicU64,
    /// The server sent GO_AWAY: responses still arrive, but new requests need a new connection.
    retired: AtomicBool,
    /// Responses show that the server is Waybill. Unlike Apache's broker, it understands the
    /// request codes that a binary header truncates.
    binary: AtomicBool,
    closed: CancellationToken,
    incoming: IncomingRequests,
    /// The only client that this connection serves, if any.
    client: Option<Arc<ConnectionShare>>,
}

#[derive(Default)]
struct PendingRequests {
    responses: HashMap<i32, oneshot::Sender<Result<Command, TransportError>>>,
    /// Set once. No request may be added afterwards, because it would never complete.
    close_reason: Option<CloseReason>,
}

/// A queued request. Dropping it abandons the request, and a late response is ignored.
pub(super) struct InFlight {
    opaque: i32,
    shared: Arc<ConnectionState>,
    response: oneshot::Receiver<Result<Command, TransportError>>,
}

impl Connection {
    /// Opens a connection to `address` (`host:port`).
    ///
    /// Unlike [`RemoteTransport`](super::RemoteTransport), it remembers no earlier failure, never
    /// reconnects and does not probe a silent server.
    ///
    /// # Errors
    /// No connection was made within `options.connect_timeout`.
    pub async fn open(
        address: &str,
        tls: Option<&Connector>,
        options: &RemoteOptions,
    ) -> Result<Self, ConnectError> {
        let stream = socket::connect(address, tls, options.connect_timeout).await?;
        let connection = Self::start(address, stream, options, IncomingRequests::default(), None);
        Ok(Self { _abort: Some(connection.shared.closed.clone().drop_guard()), ..connection })
    }

    /// Sends `request` and returns the response, whatever its code. The caller adds the timeout.
    ///
    /// # Errors
    /// The connection ended before the response arrived. A request beyond `max_in_flight` fails
    /// with [`CloseReason::Local`].
    pub async fn call(&self, request: Command) -> Result<Command, CloseReason> {
        if let Ok(in_flight) = self.send(request).await
            && let Ok(response) = in_flight.response().await
        {
            return Ok(response);
        }
        Err(self.shared.waiting.lock().close_reason.clone().unwrap_or(CloseReason::Local))
    }

    /// Takes over a connected socket.
    pub(super) fn start(
        address: &str,
        stream: Stream,
        options: &RemoteOptions,
        incoming: IncomingRequests,
        client: Option<Arc<ConnectionShare>>,
    ) -> Self {
        let (outbox, inbox) = mpsc::channel(OUTBOX);
        let shared = Arc::new(ConnectionState {
            address: address.to_owned(),
            waiting: Mutex::default(),
            max_in_flight: options.max_in_flight,
            next_opaque: AtomicI32::new(FIRST_OPAQUE),
            reads: AtomicU64::new(0),
            retired: AtomicBool::new(false),
            binary: AtomicBool::new(false),
            closed: CancellationToken::new(),
            incoming,
            client,
        });
        let (read, write) = stream.into_split();
        tokio::spawn(write_loop(write, inbox, Arc::clone(&shared)));
        // The reader gets a weak sender, so dropping the connection ends all its tasks.
        tokio::spawn(read_loop(read, options.max_frame, outbox.downgrade(), Arc::clone(&shared)));
        Self { outbox, shared, _abort: None }
    }

    /// Starts the task that probes a silent server and finally closes the connection.
    pub(super) fn watch_for_silence(&self) {
        tokio::spawn(watch(self.outbox.downgrade(), Arc::clone(&self.shared)));
    }

    /// Whether new requests may be sent.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.shared.closed.is_cancelled() && !self.shared.retired.load(Ordering::Relaxed)
    }

    /// Whether the connection was closed because the server stopped responding.
    pub(super) fn fell_silent(&self) -> bool {
        matches!(self.shared.waiting.lock().close_reason, Some(CloseReason::Silence))
    }

    /// Queues a request that expects a response.
    pub(super) async fn send(&self, mut request: Command) -> Result<InFlight, SendError> {
        request.opaque = self.shared.next_opaque.fetch_add(1, Ordering::Relaxed);
        if self.shared.binary.load(Ordering::Relaxed) {
            request.serialize = SerializeType::RocketMq;
        }
        let (sender, response) = oneshot::channel();
        {
            let mut waiting = self.shared.waiting.lock();
            if waiting.close_reason.is_some() {
                return Err(SendError::Closed(Box::new(request)));
            }
            if waiting.responses.len() >= self.shared.max_in_flight {
                return Err(SendError::Overloaded);
            }
            waiting.responses.insert(request.opaque, sender);
        }
        let in_flight =
            InFlight { opaque: request.opaque, shared: Arc::clone(&self.shared), response };
        self.post(request).await?;
        Ok(in_flight)
    }

    /// Queues a command without registering for a response.
    pub(super) async fn post(&self, mut command: Command) -> Result<(), SendError> {
        if command.body.len() > LARGE_BYTES && self.shared.client.is_none() {
            command.body = MEMORY.record_payload(UNSENT, command.body.len()).attach(command.body);
        }
        self.outbox
            .send(command)
            .await
            .map_err(|mpsc::error::SendError(command)| SendError::Closed(Box::new(command)))
    }
}

impl InFlight {
    /// Waits for the response or for the connection to fail.
    pub(super) async fn response(mut self) -> Result<Command, TransportError> {
        (&mut self.response)
            .await
            .unwrap_or_else(|_| Err(TransportError::Connection(self.shared.address.clone())))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.shared.waiting.lock().responses.remove(&self.opaque);
    }
}

impl ConnectionState {
    /// Closes the connection and fails all requests in flight. Only the first reason is kept.
    fn close(&self, reason: CloseReason) {
        let failure = match &reason {
            CloseReason::Silence => TransportError::Silent(self.address.clone()),
            other => TransportError::Connection(format!("{}: {other}", self.address)),
        };
        let responses = {
            let mut waiting = self.waiting.lock();
            if waiting.close_reason.is_some() {
                return;
            }
            waiting.close_reason = Some(reason);
            std::mem::take(&mut waiting.responses)
        };
        self.closed.cancel();
        tracing::debug!(address = self.address, %failure, in_flight = responses.len(), "connection closed");
        for response in responses.into_values() {
            // The caller may have stopped waiting.
            let _ = response.send(Err(failure.clone()));
        }
    }
}

/// Closes the connection if the server stays silent while it owes a response.
async fn watch(outbox: mpsc::WeakSender<Command>, shared: Arc<ConnectionState>) {
    let mut silence = Silence::new(FIRST_OPAQUE);
    loop {
        tokio::select! {
            () = sleep(silence::TICK) => {}
            () = shared.closed.cancelled() => return,
        }
        let (reads, sent) =
            (shared.reads.load(Ordering::Relaxed), shared.next_opaque.load(Ordering::Relaxed));
        let waiting = shared.waiting.lock().responses.len();
        match silence.tick(reads, sent, waiting) {
            SilenceAction::Nothing => {}
            SilenceAction::Probe => {
                let Some(outbox) = outbox.upgrade() else { return };
                let opaque = shared.next_opaque.fetch_add(1, Ordering::Relaxed);
                // If the queue is full, the queued requests serve as probes.
                let _ = outbox.try_send(Command { opaque, ..probe() });
            }
            SilenceAction::Close => {
                tracing::warn!(
                    address = shared.address,
                    "server stopped responding, closing the connection"
                );
                shared.close(CloseReason::Silence);
                return;
            }
        }
    }
}

/// Returns a request that every broker answers from memory, however slow its disk is.
///
/// A name server rejects it, which proves just as well that it is alive.
pub(crate) fn probe() -> Command {
    let beat = HeartbeatData { client_id: PROBE_CLIENT_ID.to_owned(), ..HeartbeatData::default() };
    Command::request(request::HEART_BEAT).with_json(&beat)
}

async fn write_loop(
    mut socket: WriteHalf,
    mut inbox: mpsc::Receiver<Command>,
    shared: Arc<ConnectionState>,
) {
    let mut batch = Vec::with_capacity(WRITE_BATCH);
    let mut frames = Frames::default();
    loop {
        let count = tokio::select! {
            count = inbox.recv_many(&mut batch, WRITE_BATCH) => count,
            () = shared.closed.cancelled() => 0,
        };
        if count == 0 {
            break;
        }
        // Requests arrive in bursts. Yielding lets the rest of a burst join this system call.
        tokio::task::yield_now().await;
        while batch.len() < WRITE_BATCH
            && let Ok(more) = inbox.try_recv()
        {
            batch.push(more);
        }
        batch.drain(..).for_each(|command| frames.push(&command));
        let written = tokio::select! {
            written = frames.write(&mut socket) => written,
            () = shared.closed.cancelled() => break,
        };
        if let Err(error) = written {
            shared.close(CloseReason::Io(Arc::new(error)));
            break;
        }
    }
    shared.close(CloseReason::Local);
    // A server that does not read must not keep this task alive.
    let _ = timeout(SHUTDOWN_TIMEOUT, socket.shutdown()).await;
}

async fn read_loop(
    mut socket: ReadHalf,
    max_frame: usize,
    outbox: mpsc::WeakSender<Command>,
    shared: Arc<ConnectionState>,
) {
    let reason = tokio::select! {
        reason = read_frames(&mut socket, max_frame, &outbox, &shared) => reason,
        () = shared.closed.cancelled() => return,
    };
    shared.close(reason);
}

/// Reads until the connection ends, and returns the reason.
async fn read_frames(
    socket: &mut ReadHalf,
    max_frame: usize,
    outbox: &mpsc::WeakSender<Command>,
    shared: &ConnectionState,
) -> CloseReason {
    let mut buffer = BytesMut::new();
    loop {
        loop {
            match remoting::decode(&mut buffer, max_frame) {
                Ok(Some(command)) => {
                    let is_large = command.body.len() > LARGE_BYTES;
                    receive(command, outbox, shared);
                    if is_large {
                        // Its caller charges or drops it before the next one takes memory.
                        tokio::task::yield_now().await;
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    tracing::warn!(address = shared.address, %error, "malformed frame from the server, closing the connection");
                    return CloseReason::BadFrame(error.to_string());
                }
            }
        }
        if let Some(client) = &shared.client {
            match read_large(socket, &mut buffer, client, shared).await {
                Ok(Some(command)) => receive(command, outbox, shared),
                Ok(None) => {}
                Err(error) => return CloseReason::Io(Arc::new(error)),
            }
        }
        // Growing in steps would copy a large frame repeatedly. `decode` has checked its size.
        let frame_bytes = buffer.first_chunk().map_or(0, |length| u32::from_be_bytes(*length));
        buffer.reserve((frame_bytes as usize).saturating_sub(buffer.len()) + READ_BYTES);
        match socket.read_buf(&mut buffer).await {
            Ok(0) => return CloseReason::Remote,
            Ok(_) => shared.reads.fetch_add(1, Ordering::Relaxed),
            Err(error) => return CloseReason::Io(Arc::new(error)),
        };
    }
}

/// Reads the large frame that `buffer` begins, if any, within the share of the client.
async fn read_large(
    socket: &mut ReadHalf,
    buffer: &mut BytesMut,
    client: &ConnectionShare,
    shared: &ConnectionState,
) -> io::Result<Option<Command>> {
    let Some(frame) = LargeFrame::begin(buffer).map_err(io::Error::other)? else { return Ok(None) };
    let account = client.account();
    let on_read = || _ = shared.reads.fetch_add(1, Ordering::Relaxed);
    let mut charging = Box::pin(MEMORY.await_payload(&account, frame.body_bytes, LARGE_FRAME_WAIT));
    let charge = loop {
        match timeout(silence::TICK, &mut charging).await {
            Ok(charge) => break charge,
            // The server is not silent while this side does not read.
            Err(_elapsed) => on_read(),
        }
    };
    let rejection = charge.as_ref().err().copied();
    let body = frame.read_body((socket, buffer), charge.ok(), LARGE_FRAME_WAIT, on_read).await?;
    Ok(match rejection {
        None => Some(frame.head.with_body(body)),
        // The leases of a pop expire, as after any lost response.
        Some(exhausted) => frame.head.is_response().then(|| busy(exhausted).reply_to(&frame.head)),
    })
}

fn receive(command: Command, outbox: &mpsc::WeakSender<Command>, shared: &ConnectionState) {
    if command.is_response() {
        if command.code == response::GO_AWAY {
            shared.retired.store(true, Ordering::Relaxed);
        }
        if command.is_from_waybill() {
            shared.binary.store(true, Ordering::Relaxed);
        }
        let waiting = shared.waiting.lock().responses.remove(&command.opaque);
        match waiting {
            // The caller may have stopped waiting just now.
            Some(response) => drop(response.send(Ok(command))),
            None => tracing::debug!(
                address = shared.address,
                opaque = command.opaque,
                "response arrived too late"
            ),
        }
        return;
    }
    if (command.is_oneway() || shared.incoming.responds)
        && shared.incoming.dispatch(&shared.address, command.clone())
    {
        return;
    }
    tracing::debug!(
        address = shared.address,
        code = command.code,
        "unsupported request from the server"
    );
    if !command.is_oneway()
        && let Some(outbox) = outbox.upgrade()
    {
        let remark = format!("request type {} not supported", command.code);
        let response =
            Command::response(response::REQUEST_CODE_NOT_SUPPORTED, remark).reply_to(&command);
        // If the queue is full, the server can do without this response.
        let _ = outbox.try_send(response);
    }
}

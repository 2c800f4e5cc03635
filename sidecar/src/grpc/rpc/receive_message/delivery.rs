//! Messages on their way to a client, and the stream that carries them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::{Stream, future::BoxFuture};
use prost::Message as _;
use waybill_protocol::grpc::v2::{
    ReceiveMessageResponse, Status, receive_message_response::Content,
};
use waybill_protocol::handle::ReceiptHandle;

use crate::backend::{PopRequest, PoppedMessage};
use crate::clients::WaitingCall;
use crate::grpc::convert::{self, MessageWriter};
use crate::grpc::framing;
use crate::grpc::{PROTOCOL, errors};
use crate::messaging::{Messaging, Problem};
use crate::receipts::{ChannelKind, Holder};

/// A larger response may exceed the client's flow control window or its size limit.
const LARGE_BYTES: usize = 64 * 1024;
/// Room for a status or a timestamp, or for what a message adds to its body and properties.
const FIELDS_BYTES: usize = 256;

/// Messages leased for a client. Dropping this before [`Delivery::done`] releases them.
pub(super) struct Delivery {
    context: Arc<Messaging>,
    client: String,
    group: String,
    topic: String,
    handles: Vec<ReceiptHandle>,
    /// The size of the bodies passed to the transport.
    bytes: usize,
    largest: usize,
    /// The number of messages passed to the transport.
    written: usize,
    /// The client processes the messages it has read even if the stream breaks off.
    keeps_written: bool,
    /// The message, if it is the only one.
    alone: Option<SingleMessage>,
}

/// The details needed if the client fails to read a message sent alone.
struct SingleMessage {
    message_id: String,
    earlier_deliveries: i32,
}

impl Delivery {
    pub(super) fn new(
        context: Arc<Messaging>,
        pop: &PopRequest,
        keeps_written: bool,
        messages: &[PoppedMessage],
    ) -> Self {
        let sizes = messages.iter().map(|message| message.message.body.len());
        let alone = match messages {
            [one] => Some(SingleMessage {
                message_id: one.message_id.clone(),
                earlier_deliveries: one.message.reconsume_times,
            }),
            _ => None,
        };
        Self {
            context,
            client: pop.client_id.clone(),
            group: pop.group.clone(),
            topic: pop.topic.clone(),
            handles: messages.iter().map(|message| message.handle.clone()).collect(),
            bytes: 0,
            largest: sizes.max().unwrap_or_default(),
            written: 0,
            keeps_written,
            alone,
        }
    }

    /// Marks the messages as delivered.
    fn done(mut self) {
        self.context.metrics.delivered(self.handles.len(), self.bytes);
        self.context.resets.read(
            self.context.clock.steady_ms(),
            &self.client,
            &self.group,
            self.largest,
        );
        self.handles.clear();
    }

    /// Drops the guard without releasing, because the receipt manager does that.
    pub(super) fn disarm(mut self) {
        self.handles.clear();
    }

    fn unread(&mut self) {
        let mut handles = std::mem::take(&mut self.handles);
        if self.keeps_written {
            let written = handles.drain(..self.written.min(handles.len()));
            self.context.metrics.delivered(written.len(), self.bytes);
        }
        if handles.is_empty() {
            return;
        }
        self.context.metrics.undelivered(handles.len());
        let holder = Holder { client: &self.client, group: &self.group, topic: &self.topic };
        self.context.messages.slots().withdraw(holder, &handles);
        // A stream that carried no message does not count as reset.
        let read_bytes = match self.written {
            0 => None,
            _ => {
                self.context.resets.reset(self.context.clock.steady_ms(), &self.client, &self.group)
            }
        };
        match (self.alone.take(), read_bytes) {
            (Some(alone), Some(read_bytes)) => self.refused(alone, read_bytes, handles),
            _ => self.context.receipts.release_undelivered(holder, ChannelKind::Grpc, handles),
        }
    }

    /// Handles an unread message from a client already limited to one: counts the attempt and backs
    /// off.
    fn refused(&self, alone: SingleMessage, read_bytes: usize, handles: Vec<ReceiptHandle>) {
        let SingleMessage { message_id, earlier_deliveries } = alone;
        self.context.metrics.refused();
        tracing::warn!(
            group = self.group,
            topic = self.topic,
            message_id,
            client = self.client,
            bytes = self.largest,
            largest_read_bytes = read_bytes,
            "a client does not read this message, which probably exceeds its gRPC size limit (4 \
             MiB by default). The message is redelivered after the group's retry delay and \
             eventually dead-lettered. Raise the client's limit, or send a reference to the data"
        );
        let (context, client, group, topic) = (
            Arc::clone(&self.context),
            self.client.clone(),
            self.group.clone(),
            self.topic.clone(),
        );
        tokio::spawn(async move {
            let holder = Holder { client: &client, group: &group, topic: &topic };
            let delay_ms = context.backoff_ms(holder, earlier_deliveries).await.unwrap_or(0);
            context.receipts.release_with_backoff(holder, ChannelKind::Grpc, handles, delay_ms);
        });
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.handles.is_empty() {
            self.unread();
        }
    }
}

/// The result of a receive.
pub(super) struct ReceiveOutcome {
    status: Status,
    messages: Vec<PoppedMessage>,
    delivery: Option<Delivery>,
}

impl ReceiveOutcome {
    pub(super) fn refused(problem: &Problem) -> Self {
        Self { status: problem.status(), messages: Vec::new(), delivery: None }
    }

    pub(super) fn found(status: Status, messages: Vec<PoppedMessage>, delivery: Delivery) -> Self {
        Self { status, messages, delivery: Some(delivery) }
    }
}

/// The response to a receive: status, messages, delivery time.
///
/// A reset or broken stream counts as undelivered, because clients pass messages to the application
/// only after a successful call. The C++ client is the exception and passes on all it has read.
pub(in crate::grpc) struct ReceiveStream {
    context: Arc<Messaging>,
    began: Instant,
    /// Keeps the client alive while the stream is open.
    _waiting: Option<WaitingCall>,
    writer: MessageWriter,
    state: State,
}

enum State {
    Polling(BoxFuture<'static, ReceiveOutcome>),
    Status(ReceiveOutcome),
    Messages(std::vec::IntoIter<PoppedMessage>, Option<Delivery>),
    /// The transport asks again once the client has read most of the response. If the stream ended
    /// sooner, the client could not reject a message.
    Ending(Delivery),
    Done,
}

impl ReceiveStream {
    /// Creates a stream that waits for `poll`.
    pub(super) fn polling(
        context: Arc<Messaging>,
        began: Instant,
        waiting: WaitingCall,
        writer: MessageWriter,
        poll: impl Future<Output = ReceiveOutcome> + Send + 'static,
    ) -> Self {
        let state = State::Polling(Box::pin(poll));
        Self { context, began, _waiting: Some(waiting), writer, state }
    }

    /// Creates a stream that only reports `problem`.
    pub(super) fn refused(context: Arc<Messaging>, began: Instant, problem: &Problem) -> Self {
        let state = State::Status(ReceiveOutcome::refused(problem));
        Self { context, began, _waiting: None, writer: MessageWriter::default(), state }
    }

    /// Encodes the next part of the response. A small response has only one.
    fn chunk(
        &mut self,
        status: Option<Status>,
        mut messages: std::vec::IntoIter<PoppedMessage>,
        mut delivery: Option<Delivery>,
    ) -> Bytes {
        let (count, bytes) = next_part(messages.as_slice());
        let mut out = Vec::with_capacity(bytes + FIELDS_BYTES);
        if let Some(status) = status {
            append(&mut out, Content::Status(status));
        }
        for message in messages.by_ref().take(count) {
            if let Some(delivery) = &mut delivery {
                delivery.written += 1;
                delivery.bytes += message.message.body.len();
            }
            framing::append(&mut out, |out| self.writer.response(out, &message));
        }
        let is_large = delivery.as_ref().is_some_and(|it| it.bytes > LARGE_BYTES);
        if !messages.as_slice().is_empty() || (is_large && count > 0) {
            self.state = State::Messages(messages, delivery);
            return out.into();
        }
        let now = convert::timestamp(self.context.clock.now_ms());
        append(&mut out, Content::DeliveryTimestamp(now));
        match delivery {
            Some(delivery) if is_large => self.state = State::Ending(delivery),
            Some(delivery) => delivery.done(),
            None => {}
        }
        out.into()
    }
}

/// Returns the number of messages that are encoded together, and an estimate of their size.
fn next_part(messages: &[PoppedMessage]) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for PoppedMessage { message, .. } in messages {
        count += 1;
        bytes += message.body.len() + message.properties.len() + message.topic.len() + FIELDS_BYTES;
        if bytes > LARGE_BYTES {
            break;
        }
    }
    (count, bytes)
}

fn append(out: &mut Vec<u8>, content: Content) {
    let response = ReceiveMessageResponse { content: Some(content) };
    // A vector always has room.
    framing::append(out, |out| _ = response.encode(out));
}

impl Stream for ReceiveStream {
    /// Framed `ReceiveMessageResponse`s.
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let this = &mut *self;
        if let State::Polling(poll) = &mut this.state {
            let outcome = ready!(poll.as_mut().poll(context));
            this.state = State::Status(outcome);
        }
        Poll::Ready(match std::mem::replace(&mut this.state, State::Done) {
            State::Status(ReceiveOutcome { status, messages, delivery }) => {
                this.context.metrics.call(
                    PROTOCOL,
                    "ReceiveMessage",
                    errors::name(status.code),
                    this.began.elapsed(),
                );
                Some(this.chunk(Some(status), messages.into_iter(), delivery))
            }
            State::Messages(messages, delivery) => Some(this.chunk(None, messages, delivery)),
            State::Ending(delivery) => {
                delivery.done();
                None
            }
            State::Done | State::Polling(_) => None,
        })
    }
}

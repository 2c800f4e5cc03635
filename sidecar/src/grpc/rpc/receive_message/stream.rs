//! The stream that carries the response to a receive.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf as _, Bytes};
use futures::{Stream, future::BoxFuture};
use prost::Message as _;
use waybill_protocol::grpc::v2::{
    ReceiveMessageResponse, Status, receive_message_response::Content,
};

use crate::grpc::convert::{self, MessageWriter};
use crate::grpc::{PROTOCOL, errors, framing};
use crate::messaging::{Delivery, Messaging, PoppedMessage, Problem};
use crate::serve::{Chunk, whole};

/// A larger response may exceed the client's flow control window or its size limit.
const LARGE_BYTES: usize = 64 * 1024;
/// Room for a status or a timestamp, or for what a message adds to its body and properties.
const FIELDS_BYTES: usize = 256;

/// The response to a receive: status, messages, delivery time.
///
/// A reset or broken stream counts as undelivered, because clients pass messages to the application
/// only after a successful call. The C++ client is the exception and passes on all it has read.
pub(in crate::grpc) struct ReceiveStream {
    context: Arc<Messaging>,
    began: Instant,
    writer: MessageWriter,
    state: State,
}

enum State {
    Polling(BoxFuture<'static, Result<Delivery, Problem>>),
    Status(Result<Delivery, Problem>),
    Messages(Delivery),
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
        writer: MessageWriter,
        poll: impl Future<Output = Result<Delivery, Problem>> + Send + 'static,
    ) -> Self {
        let state = State::Polling(Box::pin(poll));
        Self { context, began, writer, state }
    }

    /// Creates a stream that only reports `problem`.
    pub(super) fn refused(context: Arc<Messaging>, began: Instant, problem: Problem) -> Self {
        let state = State::Status(Err(problem));
        Self { context, began, writer: MessageWriter::default(), state }
    }

    /// Encodes the next part of the response. A small response has only one.
    fn chunk(&mut self, status: Option<Status>, mut delivery: Option<Delivery>) -> Chunk {
        let (count, bytes) = next_part(delivery.as_ref().map_or(&[], Delivery::unwritten));
        let mut out = Vec::with_capacity(bytes + FIELDS_BYTES);
        if let Some(status) = status {
            append(&mut out, Content::Status(status));
        }
        let mut last_body = Bytes::new();
        for message in std::iter::from_fn(|| delivery.as_mut()?.next_message()).take(count) {
            out.extend_from_slice(&last_body);
            last_body = framing::append(&mut out, |out| self.writer.response(out, &message));
        }
        let is_large = delivery.as_ref().is_some_and(|it| it.written_bytes() > LARGE_BYTES);
        let has_more = |it: &mut Delivery| !it.unwritten().is_empty() || (is_large && count > 0);
        if let Some(delivery) = delivery.take_if(has_more) {
            self.state = State::Messages(delivery);
            return Bytes::from(out).chain(last_body);
        }
        out.extend_from_slice(&last_body);
        let now = convert::timestamp(self.context.clock.now_ms());
        append(&mut out, Content::DeliveryTimestamp(now));
        match delivery {
            Some(delivery) if is_large => self.state = State::Ending(delivery),
            Some(delivery) => delivery.confirm(),
            None => {}
        }
        whole(out.into())
    }
}

/// Returns the number of messages that are encoded together, and about the bytes to copy.
fn next_part(messages: &[PoppedMessage]) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for PoppedMessage { message, .. } in messages {
        count += 1;
        bytes += message.body.len() + message.properties.len() + message.topic.len() + FIELDS_BYTES;
        if bytes > LARGE_BYTES {
            return (count, bytes - message.body.len());
        }
    }
    (count, bytes)
}

fn append(out: &mut Vec<u8>, content: Content) {
    let response = ReceiveMessageResponse { content: Some(content) };
    framing::append(out, |out| {
        // A vector always has room.
        _ = response.encode(out);
        Bytes::new()
    });
}

impl Stream for ReceiveStream {
    /// Framed `ReceiveMessageResponse`s.
    type Item = Chunk;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Chunk>> {
        let this = &mut *self;
        if let State::Polling(poll) = &mut this.state {
            let outcome = ready!(poll.as_mut().poll(context));
            this.state = State::Status(outcome);
        }
        Poll::Ready(match std::mem::replace(&mut this.state, State::Done) {
            State::Status(result) => {
                let status = result.as_ref().map_or_else(Problem::status, |_| errors::ok());
                let code = errors::name(status.code);
                this.context.metrics.call(PROTOCOL, "ReceiveMessage", code, this.began.elapsed());
                Some(this.chunk(Some(status), result.ok()))
            }
            State::Messages(delivery) => Some(this.chunk(None, Some(delivery))),
            State::Ending(delivery) => {
                delivery.confirm();
                None
            }
            State::Done | State::Polling(_) => None,
        })
    }
}

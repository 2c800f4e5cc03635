//! Messages on their way to a client, and the stream that carries them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures::{Stream, future::BoxFuture};
use waybill_protocol::grpc::v2::{
    ReceiveMessageResponse, Resource, Status, receive_message_response::Content,
};
use waybill_protocol::handle::ReceiptHandle;

use crate::backend::{PopRequest, PoppedMessage};
use crate::grpc::{ServiceContext, convert, errors::Problem};
use crate::namespace;
use crate::receipts::{ChannelKind, Holder};
use crate::session::WaitingCall;

/// The right of a client to messages that were leased for it. Dropped before [`Delivery::done`], it gives them back to
/// the broker.
pub(super) struct Delivery {
    context: Arc<ServiceContext>,
    client: String,
    group: String,
    topic: String,
    handles: Vec<ReceiptHandle>,
    bytes: usize,
    largest: usize,
    /// How many messages were handed over to be written.
    written: usize,
    /// The client works on what it has read even if the answer breaks off.
    keeps_written: bool,
    /// The message, if it is the only one.
    alone: Option<SingleMessage>,
}

/// What is to be known of a message that a client does not read.
struct SingleMessage {
    message_id: String,
    earlier_deliveries: i32,
}

impl Delivery {
    pub(super) fn new(
        context: Arc<ServiceContext>,
        pop: &PopRequest,
        keeps_written: bool,
        messages: &[PoppedMessage],
    ) -> Self {
        let sizes = || messages.iter().map(|message| message.message.body.len());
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
            bytes: sizes().sum(),
            largest: sizes().max().unwrap_or_default(),
            written: 0,
            keeps_written,
            alone,
        }
    }

    /// The client has the messages.
    fn done(mut self) {
        self.context.metrics.delivered(self.handles.len(), self.bytes);
        self.context.resets.read(
            self.context.clock.now_ms(),
            &self.client,
            &self.group,
            self.largest,
        );
        self.handles.clear();
    }

    /// Somebody else has taken the messages over.
    pub(super) fn disarm(mut self) {
        self.handles.clear();
    }

    fn unread(&mut self) {
        let mut handles = std::mem::take(&mut self.handles);
        if self.keeps_written {
            let written = handles.drain(..self.written.min(handles.len()));
            self.context.metrics.delivered(written.len(), 0);
        }
        if handles.is_empty() {
            return;
        }
        self.context.metrics.undelivered(handles.len());
        // Nothing was reset that was not begun.
        let read_bytes = match self.written {
            0 => None,
            _ => self.context.resets.reset(self.context.clock.now_ms(), &self.client, &self.group),
        };
        match (self.alone.take(), read_bytes) {
            (Some(alone), Some(read_bytes)) => self.refused(alone, read_bytes, handles),
            _ => {
                let holder =
                    Holder { client: &self.client, group: &self.group, topic: &self.topic };
                self.context.receipts.release_undelivered(holder, ChannelKind::Grpc, handles);
            }
        }
    }

    /// The client gets messages singly and has not read this one: it was tried, and comes again as if the client had given it back.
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
            "a client does not read this message, which is probably larger than its gRPC library takes (4 MiB, unless it was told \
             otherwise): it comes again after the delay of the group, and is a dead letter in the end. Let the client take more, or send \
             a reference to what is large"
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

/// How a receive ended.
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

/// The answer to a receive: status, messages, time of delivery.
///
/// A client that resets the call, or whose connection breaks, before the end of the stream has not received anything:
/// clients hand messages to the application only when the call has ended well. (The C++ client hands over what it has.)
pub struct ReceiveStream {
    context: Arc<ServiceContext>,
    began: Instant,
    /// While the stream is open the client is there.
    _waiting: Option<WaitingCall>,
    /// The topic as the client calls it.
    topic: Resource,
    state: State,
}

enum State {
    Polling(BoxFuture<'static, ReceiveOutcome>),
    Status(ReceiveOutcome),
    Messages(std::vec::IntoIter<PoppedMessage>, Option<Delivery>),
    Ending(Option<Delivery>),
    Done,
}

impl ReceiveStream {
    /// The poll is under way.
    pub(super) fn polling(
        context: Arc<ServiceContext>,
        began: Instant,
        waiting: WaitingCall,
        topic: Resource,
        poll: impl Future<Output = ReceiveOutcome> + Send + 'static,
    ) -> Self {
        Self {
            context,
            began,
            _waiting: Some(waiting),
            topic,
            state: State::Polling(Box::pin(poll)),
        }
    }

    /// There will be no poll.
    pub(super) fn refused(context: Arc<ServiceContext>, began: Instant, problem: &Problem) -> Self {
        let state = State::Status(ReceiveOutcome::refused(problem));
        Self { context, began, _waiting: None, topic: Resource::default(), state }
    }
}

impl Stream for ReceiveStream {
    type Item = Result<ReceiveMessageResponse, tonic::Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let State::Polling(poll) = &mut this.state {
            let outcome = ready!(poll.as_mut().poll(context));
            this.state = State::Status(outcome);
        }
        let content = match std::mem::replace(&mut this.state, State::Done) {
            State::Status(ReceiveOutcome { status, messages, delivery }) => {
                this.context.metrics.call("ReceiveMessage", status.code, this.began.elapsed());
                this.state = State::Messages(messages.into_iter(), delivery);
                Content::Status(status)
            }
            State::Messages(mut messages, mut delivery) => match messages.next() {
                Some(message) => {
                    if let Some(delivery) = &mut delivery {
                        delivery.written += 1;
                    }
                    this.state = State::Messages(messages, delivery);
                    let mut message = convert::incoming(message, this.context.body_max());
                    namespace::show_message(&mut message, &this.topic);
                    Content::Message(message)
                }
                None => {
                    this.state = State::Ending(delivery);
                    Content::DeliveryTimestamp(convert::timestamp(this.context.clock.now_ms()))
                }
            },
            State::Ending(Some(delivery)) => {
                delivery.done();
                return Poll::Ready(None);
            }
            State::Ending(None) | State::Done | State::Polling(_) => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(ReceiveMessageResponse { content: Some(content) })))
    }
}

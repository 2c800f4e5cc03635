//! Messages on their way to a client, which may disconnect after the broker has leased them.

use std::sync::Arc;

use futures::FutureExt as _;
use waybill_ops::budget::Charge;
use waybill_protocol::group_settings::DELIVERY_TOKEN;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::job::{DELIVERY, DeliveryToken};
use waybill_protocol::message::properties;

use crate::backend::{PopRequest, PoppedMessage};
use crate::clients::WaitingCall;
use crate::messaging::Messaging;
use crate::receipts::{Holder, Mode, Offer, ReceivedLease, Registration, RenewalRule};
use crate::slots::SlotPoll;

/// How the leases of one receive begin and last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LeaseTerms {
    pub(super) rule: RenewalRule,
    /// The renewal mode, if this sidecar tracks the leases.
    pub(super) mode: Option<Mode>,
    pub(super) invisible_ms: i64,
}

impl LeaseTerms {
    /// Returns whether this sidecar releases the leases of a client that leaves.
    pub(super) fn is_released_here(self) -> bool {
        matches!(self.mode, Some(Mode::Renew | Mode::Keep))
    }

    /// Returns the invisible duration, unless this sidecar renews the leases.
    pub(super) fn unrenewed_ms(self) -> Option<i64> {
        (self.mode != Some(Mode::Renew)).then_some(self.invisible_ms)
    }
}

impl Messaging {
    /// Tracks popped leases as `terms` ask, and occupies their slots. Returns `None`, and does
    /// neither, if a suspect forbids the delivery.
    pub(super) fn register(
        &self,
        holder: Holder<'_>,
        messages: &[PoppedMessage],
        offer: Offer<'_>,
        terms: LeaseTerms,
        slots: Option<SlotPoll>,
    ) -> Option<Registration> {
        let mut registration = Registration::default();
        if let Some(mode) = terms.mode {
            let received = messages.iter().map(|message| ReceivedLease {
                handle: message.handle.clone(),
                message_id: message.message_id.clone(),
                reconsume_times: message.message.reconsume_times,
                mode,
            });
            let received: Vec<_> = received.collect();
            registration = self.receipts.register_offer(holder, terms.rule, &received, offer)?;
        }
        if let Some(slots) = slots
            && !registration.client_gone
        {
            let handles = messages.iter().map(|message| &message.handle);
            slots.deliver(holder.topic, handles, terms.unrenewed_ms());
        }
        Some(registration)
    }
}

/// Messages leased for a client. Dropping this before [`Delivery::confirm`] releases them.
pub struct Delivery {
    context: Arc<Messaging>,
    pop: Arc<PopRequest>,
    /// Keeps the client alive until the response has ended.
    _alive: WaitingCall,
    pub(super) _memory: Option<Charge>,
    unwritten: std::vec::IntoIter<PoppedMessage>,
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
        context: &Arc<Messaging>,
        pop: &Arc<PopRequest>,
        messages: Vec<PoppedMessage>,
        keeps_written: bool,
        alive: WaitingCall,
    ) -> Self {
        let sizes = messages.iter().map(|message| message.message.body.len());
        let alone = match messages.as_slice() {
            [one] => Some(SingleMessage {
                message_id: one.message_id.clone(),
                earlier_deliveries: one.message.reconsume_times,
            }),
            _ => None,
        };
        Self {
            context: Arc::clone(context),
            pop: Arc::clone(pop),
            _alive: alive,
            _memory: None,
            handles: messages.iter().map(|message| message.handle.clone()).collect(),
            bytes: 0,
            largest: sizes.max().unwrap_or_default(),
            written: 0,
            keeps_written,
            alone,
            unwritten: messages.into_iter(),
        }
    }

    /// Gives each job of a job queue its handle for reports over HTTP, as a property.
    ///
    /// The broker does that only for a group with a setting, because other workers would pay for it.
    pub(crate) fn add_tokens(&mut self) {
        let PopRequest { group, topic, .. } = &*self.pop;
        if group != topic {
            return;
        }
        // The receive has just read the settings, so they are in the cache.
        let known = self.context.known_group(group, topic).now_or_never().flatten();
        let is_wanted = known.is_some_and(|config| {
            let attributes = &config.attributes;
            is_queue_group(attributes) && DELIVERY_TOKEN.switch(attributes).is_none()
        });
        if !is_wanted {
            return;
        }
        for popped in self.unwritten.as_mut_slice() {
            let handle = popped.handle.clone();
            let token = DeliveryToken { group: group.clone(), topic: topic.clone(), handle };
            properties::set(&mut popped.message.properties, DELIVERY, &token.to_string());
        }
    }

    /// Returns the messages that [`Self::next_message`] has yet to return.
    #[must_use]
    pub fn unwritten(&self) -> &[PoppedMessage] {
        self.unwritten.as_slice()
    }

    /// Returns the next message, which then counts as passed to the transport.
    pub fn next_message(&mut self) -> Option<PoppedMessage> {
        let message = self.unwritten.next()?;
        self.written += 1;
        self.bytes += message.message.body.len();
        Some(message)
    }

    /// Returns the size of the bodies passed to the transport.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        self.bytes
    }

    /// Marks the messages as delivered.
    pub fn confirm(mut self) {
        self.context.metrics.delivered(self.handles.len(), self.bytes);
        self.context.resets.read(
            self.context.clock.steady_ms(),
            &self.pop.client_id,
            &self.pop.group,
            self.largest,
        );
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
        let holder = self.pop.holder();
        self.context.messages.slots().withdraw(holder, &handles);
        // A stream that carried no message does not count as reset.
        let read_bytes = match self.written {
            0 => None,
            _ => self.context.resets.reset(
                self.context.clock.steady_ms(),
                &self.pop.client_id,
                &self.pop.group,
            ),
        };
        match (self.alone.take(), read_bytes) {
            (Some(alone), Some(read_bytes)) => self.refused(alone, read_bytes, handles),
            _ => {
                self.context.receipts.release_undelivered(holder, RenewalRule::Configured, handles)
            }
        }
    }

    /// Handles an unread message from a client already limited to one: counts the attempt and backs
    /// off.
    fn refused(&self, alone: SingleMessage, read_bytes: usize, handles: Vec<ReceiptHandle>) {
        let SingleMessage { message_id, earlier_deliveries } = alone;
        self.context.metrics.refused();
        tracing::warn!(
            group = self.pop.group,
            topic = self.pop.topic,
            message_id,
            client = self.pop.client_id,
            bytes = self.largest,
            largest_read_bytes = read_bytes,
            "a client does not read this message, which probably exceeds its gRPC size limit (4 \
             MiB by default). The message is redelivered after the group's retry delay and \
             eventually dead-lettered. Raise the client's limit, or send a reference to the data"
        );
        let context = Arc::clone(&self.context);
        let pop = Arc::clone(&self.pop);
        tokio::spawn(async move {
            let holder = pop.holder();
            let delay_ms = context.backoff_ms(holder, earlier_deliveries).await.unwrap_or(0);
            context.receipts.release_with_backoff(
                holder,
                RenewalRule::Configured,
                handles,
                delay_ms,
            );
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

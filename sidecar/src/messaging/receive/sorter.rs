//! Turns a broker's answer into a delivery.

use std::sync::Arc;
use std::time::Duration;

use waybill_protocol::message::properties;

use super::delivery::{Delivery, LeaseTerms};
use super::rival::PopRight;
use crate::backend::{ForwardRequest, LeaseRef, PopRequest, PopResult, PoppedMessage};
use crate::clients::{OpenReceive, WaitingCall, WrittenMessage};
use crate::messaging::{Messaging, Problem, rules};
use crate::receipts::Offer;
use crate::slots::SlotPoll;

/// The interval at which a receive checks whether its client can take suspects.
const ISOLATION_INTERVAL: Duration = Duration::from_millis(100);

/// Sorts popped messages into those to deliver, discard and dead-letter.
pub(super) struct MessageSorter<'a> {
    pub(super) context: &'a Arc<Messaging>,
    pub(super) pop: &'a Arc<PopRequest>,
    pub(super) lease: LeaseTerms,
    pub(super) max_attempts: i32,
    pub(super) keeps_written: bool,
    /// The batch size of a client that discards messages while it stops; otherwise 0.
    pub(super) watched_batch: usize,
    /// The end of the poll.
    pub(super) end: tokio::time::Instant,
}

impl MessageSorter<'_> {
    pub(super) async fn sort(
        &self,
        result: PopResult,
        slots: Option<SlotPoll>,
        alive: WaitingCall,
        mut member: OpenReceive<'_>,
        right: Option<PopRight>,
    ) -> Result<Delivery, Problem> {
        let (messages, rejected) = self.split(result.messages);
        if !rejected.is_empty() {
            let (context, pop) = (self.context.clone(), self.pop.clone());
            tokio::spawn(async move { rejected.finish(&context, &pop).await });
        }
        let Some(first) = messages.first() else {
            return Err(Problem::NoMatchingMessage);
        };
        let offer = Offer {
            broker: &first.handle.broker_name,
            messages: messages.len(),
            leases_max: result.leases_max,
        };
        if let Some(slots) = &slots {
            slots.set_opening(result.opening);
        }
        let holder = self.pop.holder();
        let handles = messages.iter().map(|message| &message.handle);
        let is_admitted = !self.counts_leases()
            || self.context.receipts.count_offer(holder, handles, self.lease.invisible_ms, offer);
        let registration = if is_admitted {
            self.context.register(holder, &messages, offer, self.lease, slots)
        } else {
            drop(slots);
            None
        };
        match registration {
            // The receipt manager is already releasing the messages.
            Some(registered) if registered.client_gone => {}
            Some(_) => {
                // A full batch may fill the client's buffer, and then no receive follows either.
                if messages.len() < self.watched_batch {
                    self.watch(&messages);
                }
                // The slots are taken, so no rival may pop any more.
                if let Some(right) = right {
                    right.forget();
                }
                return Ok(Delivery::new(
                    self.context,
                    self.pop,
                    messages,
                    self.keeps_written,
                    alive,
                ));
            }
            None => {
                // Other clients get the messages, and no attempt counts.
                let handles = messages.iter().map(|message| message.handle.clone()).collect();
                self.context.metrics.undelivered(messages.len());
                self.context.receipts.release_undelivered(holder, self.lease.rule, handles);
                member.wait_beside_suspect();
                drop(right);
                self.wait_for_admission(offer).await;
            }
        }
        Err(Problem::NoNewMessage)
    }

    /// Returns whether these are a simple consumer's leases, to be counted over all brokers.
    ///
    /// A single broker counts for itself, and a caller without a session may ack at any sidecar.
    fn counts_leases(&self) -> bool {
        self.pop.named
            && self.lease.mode.is_none()
            && self.context.messages.knows_several_brokers()
            && self.context.sessions.members().has_session(&self.pop.client_id)
    }

    /// Has the messages released if it turns out that the client has discarded them.
    fn watch(&self, messages: &[PoppedMessage]) {
        let written = messages.iter().map(|message| WrittenMessage {
            group: self.pop.group.clone(),
            topic: self.pop.topic.clone(),
            handle: message.handle.clone(),
        });
        self.context.sessions.watch_delivery(&self.pop.client_id, written.collect());
    }

    /// Separates the deliverable messages. Some brokers compare only tag hashes, or leave
    /// dead-lettering to the sidecar.
    fn split(&self, mut messages: Vec<PoppedMessage>) -> (Vec<PoppedMessage>, RejectedMessages) {
        let is_unwanted = |it: &PoppedMessage| {
            let tag = properties::get(&it.message.properties, properties::TAGS);
            !rules::wants_tag(&self.pop.filter, tag)
        };
        let is_dead = |it: &PoppedMessage| it.message.reconsume_times >= self.max_attempts;
        let (unwanted, dead) =
            messages.extract_if(.., |it| is_unwanted(it) || is_dead(it)).partition(is_unwanted);
        (messages, RejectedMessages { unwanted, dead })
    }

    /// Waits until the client could take such messages, or it would pop them again at once.
    async fn wait_for_admission(&self, offer: Offer<'_>) {
        let has_suspect = || self.context.receipts.has_suspect(&self.pop.client_id);
        // The limit of the offer may then be that suspect's, and end with it.
        let is_beside_suspect = offer.leases_max.is_some() && has_suspect();
        while tokio::time::Instant::now() + ISOLATION_INTERVAL < self.end
            && !self.context.stop.is_cancelled()
            && (!is_beside_suspect || has_suspect())
            && !self.context.receipts.admits(&self.pop.client_id, offer)
        {
            tokio::time::sleep(ISOLATION_INTERVAL).await;
        }
    }
}

/// Popped messages that must not be delivered.
struct RejectedMessages {
    unwanted: Vec<PoppedMessage>,
    dead: Vec<PoppedMessage>,
}

impl RejectedMessages {
    fn is_empty(&self) -> bool {
        self.unwanted.is_empty() && self.dead.is_empty()
    }

    /// Acks filtered messages and dead-letters exhausted ones. Failures are redelivered on expiry.
    async fn finish(self, context: &Messaging, pop: &PopRequest) {
        let (group, topic): (Arc<str>, Arc<str>) =
            (pop.group.as_str().into(), pop.topic.as_str().into());
        let lease = |message: PoppedMessage| LeaseRef {
            group: group.clone(),
            topic: topic.clone(),
            handle: message.handle,
        };
        if !self.unwanted.is_empty() {
            context.messages.ack_filtered(self.unwanted.into_iter().map(lease).collect()).await;
        }
        for message in self.dead {
            let message_id = message.message_id.clone();
            let forward = ForwardRequest {
                lease: lease(message),
                message_id,
                timeout: context.broker_timeout(),
            };
            if let Err(error) = context.messages.forward_to_dlq(forward).await {
                tracing::warn!(
                    %error,
                    group = pop.group,
                    "cannot dead-letter a message, retrying after its lease expires"
                );
            }
        }
    }
}

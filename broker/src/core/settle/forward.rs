//! A client's request to dead-letter a message.

use std::iter::once;

use bytes::Bytes;

use super::Settler;
use super::dead_letters::DeadLetter;
use super::outcome::{Effect, Outcome};
use crate::core::ends::{Obstacle, Refusal};
use crate::core::ledger::DeliveryRef;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use waybill_store::{Admit, Batch, QueueKey};

/// A client's request to dead-letter a message.
#[derive(Debug, Clone)]
pub struct Forward {
    /// Consumer group.
    pub group: String,
    /// Topic that the message was received from.
    pub topic: String,
    /// The delivery, if known. With it, the request also ends the lease atomically and is
    /// idempotent.
    pub handle: Option<DeliveryRef>,
    /// Position of the message in the log.
    pub position: u64,
}

impl Settler {
    /// Durably copies a message to its group's dead-letter topic and, given a handle, ends its
    /// lease.
    ///
    /// # Errors
    /// [`BrokerError::StaleHandle`] if the handle names no live delivery. [`BrokerError::NotFound`]
    /// if the position has no message that the group can have received.
    pub async fn forward_to_dead_letters(&self, forward: &Forward) -> Result<(), BrokerError> {
        self.state.store.admit(if forward.handle.is_some() {
            Admit::State
        } else {
            Admit::Append
        })?;
        let group = self.state.group(&forward.group)?;
        let Some(handle) = forward.handle else {
            let payload = self.read_received(&group, forward.position).await?;
            let letter =
                DeadLetter { payload, position: forward.position, ..DeadLetter::default() };
            self.submit_with_dead_letters(&group.config.group_name, vec![letter], Batch::new())
                .done()
                .await?;
            return Ok(());
        };
        let Some(group_topic) = self.state.group_topic_by_name(&forward.group, &forward.topic)?
        else {
            return Err(BrokerError::StaleHandle(format!(
                "group {} never read {}",
                forward.group, forward.topic
            )));
        };
        let key = QueueKey { topic: group_topic.topic, queue: handle.queue };
        let entry = self
            .state
            .store
            .entries(key, handle.offset, 1)?
            .into_iter()
            .find(|entry| entry.offset == handle.offset);
        let Some(entry) = entry else {
            return Err(BrokerError::NotFound(format!(
                "queue {} has no message at offset {}",
                handle.queue, handle.offset
            )));
        };
        let payload = self.state.read_body(entry.position).await?;
        self.admit_end(payload.len())?;
        let mut settlement = {
            let gone = || BrokerError::StaleHandle(format!("{} was deleted", forward.topic));
            let ledger = group_topic.open_ledger().ok_or_else(gone)?;
            let fail =
                Outcome::Fail { delivery: handle, position: entry.position, payload: &payload };
            self.apply(&group_topic, ledger, self.state.now(), once(fail))
        };
        self.complete(&group_topic, &mut settlement).await?;
        match settlement.effects.first() {
            Some(effect) if *effect == Effect::Ended || effect.was_settled() => Ok(()),
            Some(Effect::TooLate(Refusal { obstacle: Obstacle::Redelivery, .. })) => {
                Err(BrokerError::StaleHandle("the message has since been redelivered".into()))
            }
            _ => Err(BrokerError::StaleHandle(
                "the message was never delivered to this group".into(),
            )),
        }
    }

    /// Reads the message at `position`, provided that the group has already passed it in its queue.
    pub(super) async fn read_received(
        &self,
        group: &GroupInfo,
        position: u64,
    ) -> Result<Bytes, BrokerError> {
        let found = self.state.at_position(position).await?.filter(|(topic, found)| {
            let group_topic = self.state.find_group_topic(group.id, topic.id);
            group_topic.is_some_and(|group_topic| {
                let ledger = group_topic.open_ledger();
                ledger.is_some_and(|ledger| ledger.has_passed(found.queue, found.entry.offset))
            })
        });
        found.map(|(_, found)| found.payload).ok_or_else(|| {
            let group = &group.config.group_name;
            BrokerError::NotFound(format!(
                "no message at position {position} was delivered to group {group}"
            ))
        })
    }
}

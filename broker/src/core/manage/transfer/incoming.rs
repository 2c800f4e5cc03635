//! Stores the messages that a draining broker transfers.

use bytes::Bytes;
use waybill_protocol::expiry::{DEADLINE, Expiry};
use waybill_protocol::internal::job_queue::queue_of;
use waybill_protocol::message::{StoredMessage, properties, sys_flag};

use super::resting::RestingCopies;
use super::{Destination, Extra, Shipment};
use crate::core::append::deduplication::copies::keep_window;
use crate::core::append::lite::Quota;
use crate::core::append::send::{EncodedMessage, check_queue, encode};
use crate::core::manage::Manager;
use crate::core::state::first_stored;
use crate::core::state::job_message::set_if_it_fits;
use crate::core::state::queues::current_queue;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Keyspace, QueueKey};

/// The ids of groups begin at 1.
const NO_GROUP: u32 = 0;

/// Gives a copy the deadline of its original, or the group's time would begin anew.
fn keep_deadline(message: &mut StoredMessage, expiry: Expiry) {
    let raw = &mut message.properties;
    let due_ms = properties::get(raw, properties::TIMER_OUT_MS).and_then(|ms| ms.parse().ok());
    let deadline_ms = expiry.deadline_ms(message.store_timestamp.max(due_ms.unwrap_or(0)), raw);
    set_if_it_fits(raw, DEADLINE, deadline_ms.map(|ms| ms.to_string()).as_deref());
}

impl Manager {
    /// Durably stores a shipment. An empty body only checks that this broker would accept one.
    ///
    /// Returns `false` if it has rests, and must be offered again later.
    pub(crate) async fn store_transferred(&self, body: Bytes) -> Result<bool, BrokerError> {
        self.state.may_send()?;
        self.state.store.admit(Admit::Append)?;
        if self.append.lacks_space() {
            let reason = "unfinished messages fill its log up to diskMaxUsedSpaceRatio or \
                          logBytesMax; give it more space";
            return Err(BrokerError::NoPermission(reason.into()));
        }
        if body.is_empty() {
            return Ok(true);
        }
        self.append.count_transferred(body.len() as u64);
        let Shipment { destination, messages } = Shipment::decode(body)
            .ok_or_else(|| BrokerError::InvalidParameter("the body is malformed".into()))?;
        let Destination { topic, queue, group, mut notes, are_records, rests, extra, ticket } =
            destination;
        let name = topic.topic_name.clone();
        // Until the commit, nobody may close the shipment, or remove its topic for being empty.
        let _alone = self.pause_arrivals().await?;
        let receipt = self.accept_ticket(ticket.as_ref())?;
        self.state.check_home(&queue_of(&name))?;
        let topic = match self.state.catalog.topic(&name) {
            Some(topic) => topic,
            None => self.put_topic(&name, |old| Ok(old.cloned().unwrap_or(topic))).await?,
        };
        let group = match group {
            None => None,
            Some(group) => Some(match self.state.catalog.group(&group.group_name) {
                Some(group) => group,
                None => {
                    let name = group.group_name.clone();
                    self.put_group(&name, |old| Ok(old.cloned().unwrap_or(group))).await?
                }
            }),
        };
        if let (Some(extra), Some(group)) = (extra, &group) {
            let payloads = messages.into_iter().map(|(_, payload)| payload).collect();
            match extra {
                Extra::Output => self.store_moved_output(group, &topic, payloads).await?,
                Extra::Ids { salt } => self.store_moved_ids(&name, salt, payloads).await?,
            }
            return Ok(true);
        }
        let key = QueueKey { topic: topic.id, queue: current_queue(&topic, queue) };
        check_queue(&topic, key.queue)?;
        let mut copies = Vec::with_capacity(messages.len());
        for (due_ms, payload) in messages {
            copies.push((due_ms, self.local_copy(payload, &name, key.queue, group.as_deref())?));
        }
        let sizes = copies.iter().map(|(_, copy)| copy.payload.len());
        self.append
            .check_size(sizes.chain(notes.values().map(|note| note.encode().len())).sum())?;
        if let Some(group) = &group {
            self.start_reading(group, &topic, key)?;
            if !rests.is_empty() {
                if rests.len() != copies.len() {
                    return Err(BrokerError::InvalidParameter("the body is malformed".into()));
                }
                let shipped = RestingCopies {
                    topic: &topic,
                    group,
                    key,
                    copies: &copies,
                    rests: &rests,
                    notes: &notes,
                    receipt: &receipt,
                };
                return self.store_resting(&shipped).await;
            }
        }
        let queues = self.state.topic_queues(topic.id);
        let counter = queues.next_offset(key.queue, &self.state.store);
        let commit = {
            let mut next = counter.lock();
            // Topics and queues are removed only under this lock.
            self.append.check_not_deleted(&topic, &name)?;
            check_queue(&*self.state.topic(&name)?, key.queue)?;
            let mut batch = Batch::new();
            let queued = copies.iter().filter(|(due_ms, _)| due_ms.is_none());
            let payloads = queued.map(|(_, copy)| &copy.payload[..]);
            self.append.join_lite_topics(
                &topic,
                (key.queue, *next),
                payloads,
                Quota::Waived,
                &mut batch,
            )?;
            for (index, (due_ms, copy)) in copies.iter().enumerate() {
                if let Some(due_ms) = due_ms {
                    batch.park(Keyspace::Timer, *due_ms, key, copy.meta, &copy.payload);
                    continue;
                }
                batch.append(key, *next, copy.meta, &copy.payload);
                if let Some(group) = &group {
                    self.state.group_copies.add(key, *next, group.id);
                    if let Some(note) = notes.remove(&index) {
                        self.state.notes.open(group.id, topic.id).put(
                            (key.queue, *next),
                            note,
                            &mut batch,
                        );
                    }
                } else if are_records {
                    self.state.group_copies.add(key, *next, NO_GROUP);
                }
                *next += 1;
            }
            receipt.add_to(&mut batch);
            self.state.store.submit(batch)
        };
        commit.await?;
        self.append.note_delayed(&topic, copies.iter().filter_map(|(due_ms, _)| *due_ms));
        self.state.announce_lite(topic.id);
        queues.arrived(key.queue);
        Ok(true)
    }

    fn local_copy(
        &self,
        mut payload: Bytes,
        topic: &str,
        queue: u32,
        group: Option<&GroupInfo>,
    ) -> Result<EncodedMessage, BrokerError> {
        let mut message = StoredMessage::decode(&mut payload)
            .map_err(|error| BrokerError::Illegal(error.to_string()))?;
        topic.clone_into(&mut message.topic);
        message.queue_id = queue.cast_signed();
        if let Some(GroupInfo { config, .. }) = group {
            properties::set(&mut message.properties, properties::ORIGIN_GROUP, &config.group_name);
        }
        if let Some(expiry) = group.and_then(|group| Expiry::of(&group.config.attributes)) {
            keep_deadline(&mut message, expiry);
        }
        // This reads the original's time and flags.
        keep_window(&mut message);
        first_stored::keep(&mut message, self.state.date());
        message.store_host = self.state.store_host();
        if group.is_some() {
            message.sys_flag |= sys_flag::FOR_ONE_GROUP;
        }
        encode(&message)
    }

    /// Gives the group a position in the queue, if it has none.
    ///
    /// Without one, a pull consumer may start behind its copies, and a drain would not count them.
    pub(super) fn start_reading(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        key: QueueKey,
    ) -> Result<(), BrokerError> {
        let group_topic = self.state.open_group_topic(group, topic)?;
        let deleted = || BrokerError::TopicNotFound(topic.config.topic_name.clone());
        let mut ledger = group_topic.open_ledger().ok_or_else(deleted)?;
        if ledger.next(key.queue).is_none() {
            let (mut changes, mut batch) = (Vec::new(), Batch::new());
            let (min, _) = self.state.floor.bounds(key, &self.state.store);
            ledger.commit(self.state.now(), key.queue, min, &mut changes);
            record_changes(&mut batch, group.id, topic.id, &changes);
            // The copies follow it in the log.
            drop(self.state.store.submit(batch));
        }
        Ok(())
    }
}

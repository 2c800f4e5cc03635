//! Both sides of the transfer of a job queue's jobs that have a long snooze or retry delay.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use waybill_store::{Batch, Commit, QueueKey};

use super::receipts::ReceiptChange;
use super::{Destination, Shipment, TRANSFER_HOLDER};
use crate::core::append::send::{EncodedMessage, check_queue};
use crate::core::ledger::{DeliveryRef, MessageReader as _, Rest, Verdict};
use crate::core::manage::Manager;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::job_message::with_facts;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobNote;
use crate::rows::topic::TopicInfo;

/// The largest backlog of a message queue that takes such jobs. Each of its jobs then has a row.
const BACKLOG_MAX: usize = 20_000;
/// The tries to find a moment at which no send to the message queue awaits its commit.
const TRIES_MAX: usize = 50;

/// The copies of one shipment, for one group and message queue.
pub(super) struct RestingCopies<'a> {
    pub(super) topic: &'a TopicInfo,
    pub(super) group: &'a GroupInfo,
    pub(super) key: QueueKey,
    pub(super) copies: &'a [(Option<u64>, EncodedMessage)],
    pub(super) rests: &'a [Rest],
    pub(super) notes: &'a BTreeMap<usize, JobNote>,
    pub(super) receipt: &'a ReceiptChange,
}

enum Placement {
    Stored(Commit),
    /// A send or a read is in the way for a moment.
    Interrupted {
        away: Option<u64>,
    },
    Refused,
}

impl Manager {
    /// Returns the next resting jobs of a queue, and the row of each, which is then leaving.
    pub(super) async fn resting_shipment(
        &self,
        (topic, group): (&TopicInfo, &GroupInfo),
        of: &GroupTopic,
        queue: u32,
    ) -> Result<(Shipment, Vec<DeliveryRef>), BrokerError> {
        let state = &*self.state;
        let mut destination = Destination::new(topic, queue, Some(group));
        let mut messages = Vec::new();
        let mut rows = Vec::new();
        for _try in 0..TRIES_MAX {
            let bytes_max = self.shipment_bytes_max();
            let mut source =
                LogCandidates::of_topic(state, topic.id, &of.group_name, &Filter::All, bytes_max);
            if let Some(mut ledger) = of.open_ledger() {
                let now_ms = state.now();
                let holder = state.holders.find(Some(TRANSFER_HOLDER));
                let max = self.shipment_messages_max();
                let (_, end) = source.bounds(queue);
                let resting = ledger.resting_rows(now_ms, (queue, end), holder, max);
                for (offset, lease) in resting {
                    if source.examine(queue, offset) == Verdict::Stop {
                        break;
                    }
                    let Some((_, payload)) = source.take(queue, offset) else { continue };
                    let mut note = of.notes.read(&state.store, (queue, offset))?;
                    state.note_unacknowledged(&mut note, &lease);
                    messages.push((None, with_facts(payload, note.checkpoint.as_deref(), None)));
                    destination.notes.insert(rows.len(), note);
                    destination.rests.push(Rest::of(&lease, now_ms));
                    rows.push(DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms });
                }
                ledger.add_leaving(&rows);
            }
            let Some(position) = source.away().filter(|_position| rows.is_empty()) else { break };
            state.fetch_body(position).await?;
        }
        Ok((Shipment { destination, messages }, rows))
    }

    /// Durably stores copies with their rows. Returns `false` if the backlog rules that out for now.
    pub(super) async fn store_resting(
        &self,
        shipped: &RestingCopies<'_>,
    ) -> Result<bool, BrokerError> {
        let of = self.state.open_group_topic(shipped.group, shipped.topic)?;
        for _try in 0..TRIES_MAX {
            match self.place_resting(&of, shipped)? {
                Placement::Stored(commit) => {
                    commit.await?;
                    self.state.topic_queues(shipped.topic.id).arrived(shipped.key.queue);
                    of.waiters.wake_each_queue();
                    return Ok(true);
                }
                Placement::Interrupted { away: Some(position) } => {
                    self.state.fetch_body(position).await?;
                }
                Placement::Interrupted { away: None } => {
                    self.state.store.barrier().await?;
                }
                Placement::Refused => break,
            }
        }
        Ok(false)
    }

    fn place_resting(
        &self,
        of: &GroupTopic,
        shipped: &RestingCopies<'_>,
    ) -> Result<Placement, BrokerError> {
        let RestingCopies { topic, key, copies, rests, notes, receipt, .. } = *shipped;
        let state = &*self.state;
        let name = &topic.config.topic_name;
        let mut reader = LogCandidates::of_topic(state, topic.id, &of.group_name, &Filter::All, 0);
        let counter = state.topic_queues(topic.id).next_offset(key.queue, &state.store);
        let mut ledger =
            of.open_ledger().ok_or_else(|| BrokerError::TopicNotFound(name.clone()))?;
        let mut changes = Vec::new();
        let max = BACKLOG_MAX.min(state.rows_max() / 2);
        let deferred = ledger.defer_backlog(state.now(), key.queue, max, &mut reader, &mut changes);
        let mut batch = Batch::new();
        record_changes(&mut batch, of.group, of.topic, &changes);
        // The copies follow it in the log.
        drop(state.submit_if_changed(batch));
        let mut next = counter.lock();
        if deferred.is_none() && reader.away().is_none() {
            return Ok(Placement::Refused);
        }
        if deferred != Some(*next) {
            return Ok(Placement::Interrupted { away: reader.away() });
        }
        self.append.check_not_deleted(topic, name)?;
        check_queue(&*state.topic(name)?, key.queue)?;
        let mut batch = Batch::new();
        changes.clear();
        let mut placed = Vec::with_capacity(copies.len());
        for (index, ((_, copy), rest)) in copies.iter().zip(rests).enumerate() {
            let job = (key.queue, *next);
            batch.append(key, *next, copy.meta, &copy.payload);
            state.group_copies.add(key, *next, of.group);
            reader.preload(key.queue, *next, bytes::Bytes::copy_from_slice(&copy.payload));
            let pop_time_ms = ledger.add_resting(job, rest, &mut reader, &mut changes);
            let note = notes.get(&index).cloned().unwrap_or_default();
            of.notes.put(job, note.for_resting_copy(pop_time_ms), &mut batch);
            let row = DeliveryRef { queue: key.queue, offset: *next, pop_time_ms };
            placed.push((row, &copy.payload[..]));
            *next += 1;
        }
        receipt.add_to(&mut batch);
        of.has_released.store(true, Ordering::Relaxed);
        record_changes(&mut batch, of.group, of.topic, &changes);
        self.settle.note_last_attempts(of, &changes);
        Ok(Placement::Stored(self.submit_with_conditions(of, &ledger, &placed, batch)))
    }
}

//! A tracked handle, and the slab that stores all of them.

use std::sync::Arc;

use waybill_protocol::handle::{ReceiptHandle, TopicType};

use super::completions::DeliveryOrder;
use crate::receipts::types::Mode;

/// No slot: the end of a list.
pub(super) const NONE: u32 = u32::MAX;

/// A handle without a commit log offset.
const NO_COMMIT_LOG_OFFSET: i64 = i64::MIN;

/// Ordered pops carry this instead of a revive queue; their pop time never changes, at any broker.
const ORDERED_REVIVE_QUEUE: i32 = 999;

/// The scope of one broker request: one group on one real topic at one broker.
pub(super) struct Target {
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) broker: Arc<str>,
    pub(super) topic_type: TopicType,
    /// The broker's lane in the schedule.
    pub(super) lane: u32,
    /// The number of entries that refer to it.
    pub(super) entries: u32,
}

/// The action to take when a handle is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DueAction {
    /// Extend the lease.
    Renew,
    /// No action, unless the job has waited in a buffer.
    Keep,
    /// Renewal failed permanently. Like `Keep`, but the client loses the message at the deadline.
    RenewalFailed,
    /// The client nacked the message or took too long. Only late acks still need the handle.
    Relinquished,
    /// Send the client's nack or ack, which has not reached the broker yet.
    Nack,
    /// Release the lease as soon as possible.
    Release,
}

impl DueAction {
    pub(super) const ALL: usize = 6;

    /// Returns the normal action for a renewal mode.
    pub(super) fn of(mode: Mode) -> Self {
        match mode {
            Mode::Renew => Self::Renew,
            Mode::Keep | Mode::Passive => Self::Keep,
        }
    }

    /// Returns whether the action takes the message away from the client.
    pub(super) fn is_release(self) -> bool {
        matches!(self, Self::Release | Self::Nack)
    }
}

/// Whether the client has got the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryState {
    Delivered,
    /// The response could not be written, or the client rejected it.
    Undelivered,
    /// The receive had ended before the message arrived.
    Unwanted,
}

/// The queue of the schedule that contains an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueState {
    /// The slot is free.
    Vacant,
    /// In no queue, because a request or an ack is in flight.
    Unscheduled,
    /// Not due yet.
    Waiting,
    /// Due, and waiting for request capacity to its broker.
    Ready,
}

/// A tracked handle. Names are interned, so that a million entries stay small.
pub(super) struct TrackedLease {
    // These fields, with `queue_id`, `revive_queue_id` and `target`, make up the newest handle.
    pub(super) offset: i64,
    start_offset: i64,
    pub(super) pop_time: i64,
    invisible_time: i64,
    commit_log_offset: i64,
    /// Pop time of the handle that the client got first.
    first_pop_time: i64,
    /// Hash of the message id.
    pub(super) message: u64,
    /// The time and order of registration.
    pub(super) order: DeliveryOrder,
    /// The end of the lease on the local clock.
    pub(super) deadline: i64,
    /// The time by which the entry is keyed in its queue.
    pub(super) at: i64,
    pub(super) target: u32,
    pub(super) owner: u32,
    pub(super) queue_id: i32,
    revive_queue_id: i32,
    pub(super) reconsume_times: i16,
    /// Distinguishes this entry from earlier ones in the same slot.
    pub(super) generation: u32,
    /// Distinguishes the request in flight from earlier ones.
    pub(super) request_id: u32,
    /// Neighbours in the owner's list; `next` also chains free slots.
    pub(super) prev: u32,
    pub(super) next: u32,
    /// Acks and changes in progress, including waiting ones.
    pub(super) operations: u16,
    /// Acks in flight.
    pub(super) finishing: u16,
    /// A client's change is in flight.
    pub(super) changing: bool,
    /// Consecutive failures, saturating at 255.
    pub(super) retries: u8,
    /// Renewals so far.
    pub(super) renewals: u8,
    pub(super) mode: Mode,
    pub(super) action: DueAction,
    pub(super) queue_state: QueueState,
    pub(super) in_flight: bool,
    pub(super) delivery: DeliveryState,
    /// The entry is eligible for shedding.
    pub(super) may_be_shed: bool,
}

impl TrackedLease {
    /// Creates an unlinked, unscheduled entry for a new handle.
    pub(super) fn new(
        order: DeliveryOrder,
        owner: u32,
        target: u32,
        handle: &ReceiptHandle,
        mode: Mode,
    ) -> Self {
        let mut entry = Self {
            offset: handle.offset,
            start_offset: 0,
            pop_time: 0,
            invisible_time: 0,
            commit_log_offset: 0,
            first_pop_time: handle.pop_time,
            message: 0,
            order,
            deadline: order.at().saturating_add(handle.invisible_time.max(0)),
            at: 0,
            target,
            owner,
            queue_id: handle.queue_id,
            revive_queue_id: 0,
            reconsume_times: 0,
            generation: 0,
            request_id: 0,
            prev: NONE,
            next: NONE,
            operations: 0,
            finishing: 0,
            changing: false,
            retries: 0,
            renewals: 0,
            mode,
            action: DueAction::of(mode),
            queue_state: QueueState::Unscheduled,
            in_flight: false,
            delivery: DeliveryState::Delivered,
            may_be_shed: false,
        };
        entry.set_handle(handle);
        entry
    }

    /// Touches each of the entry's cache lines, so that they load in parallel.
    pub(super) fn prefetch(&self) {
        std::hint::black_box((
            self.offset,
            self.first_pop_time,
            self.order,
            self.owner,
            self.request_id,
        ));
    }

    /// Stores a newer handle of the same delivery.
    pub(super) fn set_handle(&mut self, handle: &ReceiptHandle) {
        self.start_offset = handle.start_offset;
        self.pop_time = handle.pop_time;
        self.invisible_time = handle.invisible_time;
        self.revive_queue_id = handle.revive_queue_id;
        self.commit_log_offset = handle.commit_log_offset.unwrap_or(NO_COMMIT_LOG_OFFSET);
    }

    /// Returns the invisible duration of the newest handle.
    pub(super) fn invisible_ms(&self) -> i64 {
        self.invisible_time
    }

    /// Returns the newest handle.
    pub(super) fn handle(&self, target: &Target) -> ReceiptHandle {
        ReceiptHandle {
            start_offset: self.start_offset,
            pop_time: self.pop_time,
            invisible_time: self.invisible_time,
            revive_queue_id: self.revive_queue_id,
            topic_type: target.topic_type,
            broker_name: target.broker.to_string(),
            queue_id: self.queue_id,
            offset: self.offset,
            commit_log_offset: (self.commit_log_offset != NO_COMMIT_LOG_OFFSET)
                .then_some(self.commit_log_offset),
        }
    }

    /// Returns whether a pop time belongs to this delivery, from its first handle to its newest.
    pub(super) fn is_delivery(&self, pop_time: i64) -> bool {
        pop_time == self.first_pop_time || (self.first_pop_time..=self.pop_time).contains(&pop_time)
    }

    /// Returns whether `handle` could be a newer handle of this delivery.
    pub(super) fn is_succeeded_by(&self, handle: &ReceiptHandle, target: &Target) -> bool {
        handle.queue_id == self.queue_id
            && handle.offset == self.offset
            && handle.topic_type == target.topic_type
            && *handle.broker_name == *target.broker
    }

    /// Ordered pops keep their pop time at every broker, so their old handles stay valid.
    pub(super) fn is_ordered(&self) -> bool {
        self.revive_queue_id == ORDERED_REVIVE_QUEUE
    }
}

const CHUNK: usize = 1_024;

/// All entries, in chunks that never move: growing costs one allocation and no copy.
pub(super) struct Slab {
    chunks: Vec<Vec<TrackedLease>>,
    free: u32,
    len: u32,
}

impl Slab {
    pub(super) fn new() -> Self {
        Self { chunks: Vec::new(), free: NONE, len: 0 }
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    /// Returns the number of slots ever used, which bounds all live slots.
    pub(super) fn slots(&self) -> u32 {
        let full = self.chunks.len().saturating_sub(1) * CHUNK;
        u32::try_from(full + self.chunks.last().map_or(0, Vec::len)).unwrap_or(NONE)
    }

    /// Returns whether one more entry can be addressed.
    pub(super) fn has_capacity(&self) -> bool {
        self.len < crate::receipts::MAX_HANDLES
    }

    pub(super) fn insert(&mut self, mut entry: TrackedLease) -> u32 {
        self.len += 1;
        let slot = self.free;
        if let Some(vacant) = self.slot_mut(slot) {
            let next = vacant.next;
            // The generation was advanced when the slot was freed.
            entry.generation = vacant.generation;
            *vacant = entry;
            self.free = next;
            return slot;
        }
        let slot = self.slots();
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(entry),
            _ => {
                let mut chunk = Vec::with_capacity(CHUNK);
                chunk.push(entry);
                self.chunks.push(chunk);
            }
        }
        slot
    }

    /// Frees a slot; tickets for it are stale from now on.
    pub(super) fn remove(&mut self, slot: u32) {
        let free = self.free;
        let Some(entry) = self.get_mut(slot) else { return };
        entry.queue_state = QueueState::Vacant;
        entry.generation = entry.generation.wrapping_add(1);
        entry.next = free;
        self.free = slot;
        self.len -= 1;
    }

    pub(super) fn get(&self, slot: u32) -> Option<&TrackedLease> {
        let slot = slot as usize;
        self.chunks
            .get(slot / CHUNK)?
            .get(slot % CHUNK)
            .filter(|entry| entry.queue_state != QueueState::Vacant)
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut TrackedLease> {
        self.slot_mut(slot).filter(|entry| entry.queue_state != QueueState::Vacant)
    }

    fn slot_mut(&mut self, slot: u32) -> Option<&mut TrackedLease> {
        let slot = slot as usize;
        self.chunks.get_mut(slot / CHUNK)?.get_mut(slot % CHUNK)
    }
}

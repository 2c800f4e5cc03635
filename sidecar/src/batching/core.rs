//! Decides which request to send next, without clocks, I/O or tasks.
//!
//! Each broker has its own lane, so an unresponsive broker delays no other. A lane serves its
//! targets round-robin, and each target's entries in the order they were queued.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use super::types::{Plan, SendMode, Target};

/// Limits on the number of queued entries. Further entries are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// For one broker.
    pub per_broker: usize,
    /// For all brokers together.
    pub total: usize,
}

/// A queued lease operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedLease<T> {
    /// The caller's payload.
    pub value: T,
    /// An upper estimate of the bytes it adds to a request body.
    pub bytes: usize,
    /// The size of the largest request it may join; 1 sends it alone.
    pub max_entries: usize,
    /// The last time, in milliseconds, at which it may be sent. The caller stops waiting after
    /// that.
    pub start_by: i64,
    /// The sequence number assigned by the core, or 0 before it is queued.
    pub number: u64,
}

/// A request in flight. However it ends, call [`BatchQueue::end_request`] exactly once.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub struct Slot {
    /// The broker.
    pub broker: Arc<str>,
    /// The target of its entries.
    pub target: Target,
    batch: bool,
}

/// An action for the driver to perform.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<T> {
    /// Send these with one request.
    Send(Slot, Vec<QueuedLease<T>>),
    /// These timed out in the queue: report them as not sent.
    Late(Vec<T>),
}

struct Queue<T> {
    items: VecDeque<QueuedLease<T>>,
    /// This target's batches in flight. The lane counts single requests.
    batches: usize,
    /// The target is in the lane's rotation.
    in_rotation: bool,
}

impl<T> Queue<T> {
    fn new() -> Self {
        Self { items: VecDeque::new(), batches: 0, in_rotation: false }
    }
}

struct Lane<T> {
    queues: HashMap<Target, Queue<T>>,
    /// Targets that have queued entries and are below their own in-flight limit.
    rotation: VecDeque<Target>,
    waiting: usize,
    singles: usize,
    batches: usize,
}

impl<T> Lane<T> {
    fn new() -> Self {
        Self {
            queues: HashMap::new(),
            rotation: VecDeque::new(),
            waiting: 0,
            singles: 0,
            batches: 0,
        }
    }

    /// Adds at least one entry to a target's queue.
    fn put(&mut self, target: &Target, put: impl FnOnce(&mut VecDeque<QueuedLease<T>>)) {
        let queue = self.queues.entry(target.clone()).or_insert_with(Queue::new);
        put(&mut queue.items);
        if !queue.in_rotation {
            queue.in_rotation = true;
            self.rotation.push_back(target.clone());
        }
    }

    /// Records the end of a batch for this target.
    fn batch_ended(&mut self, target: &Target) {
        self.batches = self.batches.saturating_sub(1);
        let Some(queue) = self.queues.get_mut(target) else { return };
        queue.batches = queue.batches.saturating_sub(1);
        if queue.in_rotation {
            return;
        }
        if !queue.items.is_empty() {
            queue.in_rotation = true;
            self.rotation.push_back(target.clone());
        } else if queue.batches == 0 {
            self.queues.remove(target);
        }
    }

    /// Returns whether the lane has reached its in-flight limit for this send mode.
    fn is_full(&self, plan: &Plan, sending: SendMode) -> bool {
        match sending {
            SendMode::Singly => self.singles >= plan.singly.max(1),
            SendMode::Batches { .. } => self.batches >= plan.batches.max(1),
        }
    }

    fn is_idle(&self) -> bool {
        self.waiting == 0 && self.singles == 0 && self.batches == 0
    }
}

/// The queues of all brokers.
pub struct BatchQueue<T> {
    lanes: HashMap<Arc<str>, Lane<T>>,
    waiting: usize,
    limits: Limits,
    /// The last [`QueuedLease::number`] assigned.
    last: u64,
}

impl<T> BatchQueue<T> {
    /// Creates an empty queue.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { lanes: HashMap::new(), waiting: 0, limits, last: 0 }
    }

    /// Queues entries of one target and returns those that do not fit.
    ///
    /// Call [`Self::take`] afterwards.
    #[must_use = "what is not taken must be answered"]
    pub fn push(
        &mut self,
        broker: &Arc<str>,
        target: &Target,
        items: Vec<QueuedLease<T>>,
    ) -> Vec<QueuedLease<T>> {
        if items.is_empty() {
            return items;
        }
        let lane = self.lanes.entry(Arc::clone(broker)).or_insert_with(Lane::new);
        let capacity = self.limits.per_broker.saturating_sub(lane.waiting);
        let capacity =
            capacity.min(self.limits.total.saturating_sub(self.waiting)).min(items.len());
        let mut taken = items;
        let left = taken.split_off(capacity);
        for item in &mut taken {
            self.last += 1;
            item.number = self.last;
        }
        lane.waiting += taken.len();
        self.waiting += taken.len();
        if !taken.is_empty() {
            lane.put(target, |waiting| {
                if waiting.is_empty() { *waiting = taken.into() } else { waiting.extend(taken) }
            });
        } else if lane.is_idle() {
            self.lanes.remove(broker);
        }
        left
    }

    /// Requeues the entries of a batch that was rejected as a whole.
    ///
    /// They regain their original order, since rejections may arrive out of order. They bypass the
    /// limits, having been admitted before.
    pub fn requeue(&mut self, broker: &Arc<str>, target: &Target, items: Vec<QueuedLease<T>>) {
        if items.is_empty() {
            return;
        }
        let lane = self.lanes.entry(Arc::clone(broker)).or_insert_with(Lane::new);
        lane.waiting += items.len();
        self.waiting += items.len();
        lane.put(target, |waiting| {
            for item in items {
                let index = waiting.partition_point(|other| other.number <= item.number);
                waiting.insert(index, item);
            }
        });
    }

    /// Records the end of a request. Call [`Self::take`] afterwards.
    pub fn end_request(&mut self, slot: &Slot) {
        let Some(lane) = self.lanes.get_mut(&slot.broker) else { return };
        if slot.batch {
            lane.batch_ended(&slot.target);
        } else {
            lane.singles = lane.singles.saturating_sub(1);
        }
        if lane.is_idle() {
            self.lanes.remove(&slot.broker);
        }
    }

    /// Returns the requests that may be sent to a broker now and the entries that timed out.
    #[must_use = "effects must be carried out"]
    pub fn take(&mut self, broker: &Arc<str>, now: i64, plan: &Plan) -> Vec<Effect<T>> {
        let mut effects = Vec::new();
        let Some(lane) = self.lanes.get_mut(broker) else { return effects };
        // Targets blocked by the lane's limit, in rotation order.
        let mut blocked = VecDeque::new();
        while !(lane.is_full(plan, plan.acks) && lane.is_full(plan, plan.changes)) {
            let Some(target) = lane.rotation.pop_front() else { break };
            let Some(queue) = lane.queues.get_mut(&target) else { continue };
            let late = take_late(&mut queue.items, now);
            lane.waiting -= late.len();
            self.waiting -= late.len();
            if !late.is_empty() {
                effects.push(Effect::Late(late));
            }
            let Some(first) = queue.items.front() else {
                queue.in_rotation = false;
                if queue.batches == 0 {
                    lane.queues.remove(&target);
                }
                continue;
            };
            // In batch mode, an entry that must go alone still counts as a batch.
            let (batch, max_entries, bytes) = match plan.sending(target.kind) {
                SendMode::Singly => (false, 1, 0),
                SendMode::Batches { entries, bytes } => {
                    (true, entries.min(first.max_entries).max(1), bytes)
                }
            };
            if batch && queue.batches >= plan.batches_per_target.max(1) {
                // The target rejoins the rotation when one of its requests ends.
                queue.in_rotation = false;
                continue;
            }
            let (in_flight, limit) = if batch {
                (&mut lane.batches, plan.batches)
            } else {
                (&mut lane.singles, plan.singly)
            };
            if *in_flight >= limit.max(1) {
                blocked.push_back(target);
                continue;
            }
            *in_flight += 1;
            queue.batches += usize::from(batch);
            let items = take_batch(&mut queue.items, max_entries, bytes);
            lane.waiting -= items.len();
            self.waiting -= items.len();
            if !queue.items.is_empty() {
                lane.rotation.push_back(target.clone());
            } else {
                queue.in_rotation = false;
                if queue.batches == 0 {
                    lane.queues.remove(&target);
                }
            }
            effects.push(Effect::Send(Slot { broker: Arc::clone(broker), target, batch }, items));
        }
        blocked.append(&mut lane.rotation);
        lane.rotation = blocked;
        if lane.is_idle() {
            self.lanes.remove(broker);
        }
        effects
    }

    /// Returns the total number of queued entries.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the total number of requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.lanes.values().map(|lane| lane.singles + lane.batches).sum()
    }

    /// Returns the number of lanes. Idle lanes are dropped, since handles can carry made-up broker
    /// names.
    #[must_use]
    pub fn brokers(&self) -> usize {
        self.lanes.len()
    }
}

/// Removes the timed-out entries, which are at the front.
fn take_late<T>(items: &mut VecDeque<QueuedLease<T>>, now: i64) -> Vec<T> {
    let count = items.iter().take_while(|item| item.start_by < now).count();
    items.drain(..count).map(|item| item.value).collect()
}

/// Removes as many entries as fit one request, and at least one.
fn take_batch<T>(
    items: &mut VecDeque<QueuedLease<T>>,
    mut max_entries: usize,
    bytes: usize,
) -> Vec<QueuedLease<T>> {
    let (mut count, mut size) = (0_usize, 0_usize);
    for item in items.iter() {
        max_entries = max_entries.min(item.max_entries);
        size = size.saturating_add(item.bytes);
        if count > 0 && (count >= max_entries || size > bytes) {
            break;
        }
        count += 1;
    }
    // A burst that waited for nothing passes through without a copy.
    if count == items.len() { std::mem::take(items).into() } else { items.drain(..count).collect() }
}

//! The ledger: the leases of one consumer group on one topic.
//!
//! The ledger is pure. It takes the time and an event, and returns an outcome and the
//! [`LedgerChange`]s to write in one batch. [`crate::rows::lease`] has the format on disk.
//!
//! - this file: acknowledge, extend, reset, count
//! - `sources` → `admission` → `pick`, `picker` → `lease`: from a waiting message to its delivery
//! - `lease`: the state machine of a delivery
//! - `explain`, `survey`: the reasons for which messages wait, from the same admission
//! - `shares`, `fairness`: the ranking of fairness keys
//! - `rates`: slow rates, and the rates of keys
//! - `pull`: pulls and committed offsets
//! - `isolation`: messages whose holder died
//! - `followers`: the rest of an ordered batch whose first message has failed
//! - `health`: workers that fail one job after another
//! - `adoption`: leases that another sidecar may renew
//! - `outage`: clients that return after they were cut off
//! - `exhausted`, `expiry`: messages with no attempts or no time left
//! - `sparse_lanes`: rows for the few waiting messages among finished ones
//! - `transfer`, `leaving`: messages that move to another broker
//! - `lite`: leases whose messages the positions of a lite group choose
//! - `queue`: the open rows, lanes and message groups of one queue
//! - `census`, `views`: cached counts and partial reads for the console
//! - `types`, `reader`: arguments and outcomes
//!
//! # Rules
//! - A queue's `next` is its first unread offset. A message below it that is neither in an open row
//!   nor in a lane is done: acknowledged, filtered out or dropped.
//! - The deadline is pop time + invisible duration, and a lease is live until then. Expiry triggers
//!   nothing; the message simply becomes available again.
//! - Queue, offset and pop time identify a delivery. Each delivery of a message has a later pop
//!   time than the previous one.
//! - Due rows go first, by deadline, and then unread messages, by arrival, over all queues. After
//!   three pops that began with a row, one tries unread messages first, so that neither starves.

mod admission;
mod adoption;
pub(in crate::core) mod census;
mod exhausted;
mod expiry;
mod explain;
mod fairness;
mod followers;
pub(in crate::core) mod health;
mod isolation;
mod lease;
mod leaving;
mod lite;
pub(crate) mod outage;
mod pick;
mod picker;
mod pull;
mod queue;
pub(in crate::core) mod rates;
mod reader;
mod resting;
mod shares;
mod sources;
mod sparse_lanes;
pub(in crate::core) mod stalls;
mod survey;
mod transfer;
mod types;
mod views;

use std::collections::BTreeMap;
use std::ops::Range;

use waybill_schedule::Rotation;

pub(in crate::core) use admission::Candidate;
pub use admission::{Allowance, Facts, GroupUsage, LeftRetries, admit};
pub(in crate::core) use expiry::SweepArgs;
pub(in crate::core) use explain::WorkView;
pub use lease::LeaseTerms;
pub(in crate::core) use lease::Rest;
pub(in crate::core) use lite::LITE_QUEUE;
pub use outage::SparedJobs;
pub(in crate::core) use pick::WorkSource;
pub use picker::{Mode, PickRequest, Precedence};
pub(in crate::core) use picker::{Picker, Refusal};
pub use pull::{CLAIM_MS, PullArgs, PullOutcome, Puller, browse};
pub use rates::RateView;
pub use reader::{Arrival, MessageReader, NextOfKey, Verdict};
pub(in crate::core) use survey::{Projection, Survey};
pub(in crate::core) use transfer::TransferArgs;
pub use types::*;

use adoption::Completions;
use isolation::ReservedHolder;
use leaving::Leaving;
use queue::Queue;
use shares::Shares;

/// The leases of one consumer group on one topic.
#[derive(Clone, Debug)]
pub struct Ledger {
    ordered: bool,
    queues: BTreeMap<u32, Queue>,
    pops: u64,
    is_popped: bool,
    /// Whether a queue of the pick in progress had an expired row at its start.
    has_expired: bool,
    /// Rows leased while consumption was unordered. The next pop looks up their message groups.
    groupless: Vec<(u32, u64)>,
    leaving: Leaving,
    reserved_holder: Option<ReservedHolder>,
    completions: Completions,
    shares: Option<Box<Shares>>,
    rotation: Rotation,
    clock_ms: i64,
}

impl Ledger {
    /// Creates an empty ledger. `ordered` delivers each message group in sequence.
    #[must_use]
    pub fn new(ordered: bool) -> Self {
        let (queues, groupless) = (BTreeMap::new(), Vec::new());
        Self {
            ordered,
            queues,
            pops: 0,
            is_popped: false,
            has_expired: false,
            groupless,
            leaving: Leaving::NONE,
            reserved_holder: None,
            completions: Completions::default(),
            shares: None,
            rotation: Rotation::default(),
            clock_ms: 0,
        }
    }

    /// Rebuilds a ledger from (queue, progress) and (queue, offset, lease) rows.
    ///
    /// This is also how `ordered` is changed.
    #[must_use]
    pub fn restore(
        ordered: bool,
        progress: impl IntoIterator<Item = (u32, QueuePosition)>,
        leases: impl IntoIterator<Item = (u32, u64, Lease)>,
    ) -> Self {
        let mut ledger = Self::new(ordered);
        for (id, progress) in progress {
            let mut queue = Queue::new(progress, ordered);
            queue.pull.is_restored = true;
            ledger.queues.insert(id, queue);
        }
        for (id, offset, lease) in leases {
            let queue = ledger
                .queues
                .entry(id)
                .or_insert_with(|| Queue::new(QueuePosition::default(), ordered));
            // A lease should never lie beyond the stored progress. If one does, avoid a double
            // delivery.
            queue.progress.next = queue.progress.next.max(offset.saturating_add(1));
            queue.last_pop_ms = queue.last_pop_ms.max(lease.pop_time_ms);
            queue.put(offset, lease);
            if ordered && lease.order_group.is_none() {
                ledger.groupless.push((id, offset));
            }
        }
        ledger
    }

    /// Returns whether consumption is ordered.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.ordered
    }

    /// Gives a job with a row its own limit on attempts. Returns the row if that has changed it.
    pub(in crate::core) fn set_own_attempts(
        &mut self,
        queue: u32,
        offset: u64,
        attempts: Option<u32>,
    ) -> Option<Lease> {
        let attempts = attempts?;
        let queue = self.queues.get_mut(&queue)?;
        let before = queue.get(offset).filter(|lease| lease.own_attempts != attempts)?;
        let lease = before.with_own_attempts(attempts);
        queue.put(offset, lease);
        Some(lease)
    }

    /// Numbers a new delivery after the `earlier` attempts of its job on other brokers.
    ///
    /// It changes nothing for a later delivery, whose row has counted those already.
    pub(in crate::core) fn count_on_from(
        &mut self,
        earlier: u32,
        message: &mut LeasedMessage,
        changes: &mut Vec<LedgerChange>,
    ) {
        let Some(queue) = self.queues.get_mut(&message.queue) else { return };
        let Some(before) = queue.get(message.offset).filter(|row| row.attempts <= earlier) else {
            return;
        };
        let lease = before.with_attempts(earlier.saturating_add(1));
        queue.put(message.offset, lease);
        message.attempts = lease.attempts;
        changes.push(LedgerChange::Put(message.queue, message.offset, lease));
    }

    /// Lets the ack of a delivery finish its message even after a redelivery.
    ///
    /// The ledger keeps this in memory, until the message is done or the queue is reset.
    pub fn allow_late_ack(&mut self, delivery: DeliveryRef) {
        if let Some(queue) = self.queues.get_mut(&delivery.queue)
            && queue.get(delivery.offset).is_some_and(|lease| !lease.is_deferred())
            && delivery.pop_time_ms > queue.progress.pop_floor_ms
        {
            queue.late_acks.insert((delivery.offset, delivery.pop_time_ms));
        }
    }

    /// Returns whether the ack of a delivery [may be late](Ledger::allow_late_ack).
    pub(in crate::core) fn allows_late_ack(&self, delivery: DeliveryRef) -> bool {
        let late_ack = (delivery.offset, delivery.pop_time_ms);
        self.queues.get(&delivery.queue).is_some_and(|queue| queue.late_acks.contains(&late_ack))
    }

    /// Acknowledges a delivery that is live, has expired without a redelivery, or
    /// [may be late](Ledger::allow_late_ack).
    pub fn ack(
        &mut self,
        now_ms: i64,
        lease: DeliveryRef,
        changes: &mut Vec<LedgerChange>,
    ) -> AckOutcome {
        self.ack_and(now_ms, lease, changes, |_| {})
    }

    /// Acknowledges like [`Ledger::ack`], and shows the lease to `observe` if that ends it.
    pub(in crate::core) fn ack_and(
        &mut self,
        now_ms: i64,
        lease: DeliveryRef,
        changes: &mut Vec<LedgerChange>,
        observe: impl FnOnce(&Lease),
    ) -> AckOutcome {
        let now = self.tick(now_ms);
        if self.is_leaving(lease.queue, lease.offset) {
            return AckOutcome::Stale;
        }
        let Some(queue) = self.queues.get_mut(&lease.queue) else { return AckOutcome::Unknown };
        queue.advance(now);
        let found = match find(queue, lease) {
            Lookup::Stale if queue.late_acks.contains(&(lease.offset, lease.pop_time_ms)) => {
                queue.get(lease.offset).map_or(Lookup::Stale, |open| Lookup::Open(*open))
            }
            found => found,
        };
        match found {
            Lookup::Open(open) => {
                observe(&open);
                if open.is_adoptable() {
                    self.completions.record(open.holder, now);
                }
                let freed = queue.remove(lease.offset).is_some_and(|(_, available)| available);
                changes.push(LedgerChange::Delete(lease.queue, lease.offset));
                AckOutcome::Acked { wake: freed | std::mem::take(&mut queue.limited) }
            }
            Lookup::Stale => AckOutcome::Stale,
            Lookup::Done => AckOutcome::AlreadyDone,
            Lookup::Unknown => AckOutcome::Unknown,
        }
    }

    /// Ends a message that waits in a row behind its message group. No handle names such a row.
    pub(in crate::core) fn end_deferred(
        &mut self,
        id: u32,
        offset: u64,
        changes: &mut Vec<LedgerChange>,
    ) {
        if self.queues.get_mut(&id).and_then(|queue| queue.remove(offset)).is_some() {
            changes.push(LedgerChange::Delete(id, offset));
        }
    }

    /// Acknowledges several deliveries in order and returns one outcome each.
    pub fn ack_many(
        &mut self,
        now_ms: i64,
        leases: &[DeliveryRef],
        changes: &mut Vec<LedgerChange>,
    ) -> Vec<AckOutcome> {
        leases.iter().map(|lease| self.ack(now_ms, *lease, changes)).collect()
    }

    /// Applies an event to a lease, as if attempts had no limit. Its handles stay valid.
    ///
    /// The caller must wake waiting polls if the new deadline precedes their timer.
    pub fn change(
        &mut self,
        now_ms: i64,
        args: LeaseChange,
        changes: &mut Vec<LedgerChange>,
    ) -> ChangeOutcome {
        self.change_and(now_ms, &args, u32::MAX, changes, |_| {})
    }

    /// Applies an event like [`Ledger::change`], and shows the transition to `observe`.
    pub(in crate::core) fn change_and(
        &mut self,
        now_ms: i64,
        args: &LeaseChange,
        max_attempts: u32,
        changes: &mut Vec<LedgerChange>,
        observe: impl FnOnce(&Transition),
    ) -> ChangeOutcome {
        let now = self.tick(now_ms);
        let DeliveryRef { queue: id, offset, .. } = args.lease;
        if self.is_leaving(id, offset) {
            return ChangeOutcome::Stale;
        }
        let Some(queue) = self.queues.get_mut(&id) else { return ChangeOutcome::Unknown };
        queue.advance(now);
        let before = match find(queue, args.lease) {
            Lookup::Open(lease) => lease,
            Lookup::Stale => return ChangeOutcome::Stale,
            Lookup::Done => return ChangeOutcome::AlreadyDone,
            Lookup::Unknown => return ChangeOutcome::Unknown,
        };
        let Some(transition) = before.step(args, now, max_attempts) else {
            return ChangeOutcome::Expired;
        };
        observe(&transition);
        let lease = transition.lease;
        if lease.changed_by == ChangedBy::Client && before.is_adoptable() {
            self.completions.record(lease.holder, now);
        }
        queue.put(offset, lease);
        changes.push(LedgerChange::Put(id, offset, lease));
        ChangeOutcome::Changed { pop_time_ms: lease.pop_time_ms, invisible_ms: lease.invisible_ms }
    }

    /// Returns whether a pop has met a queue's in-flight limit since the last call or ack.
    pub(in crate::core) fn take_limited(&mut self, queue: u32) -> bool {
        self.queues.get_mut(&queue).is_some_and(|queue| std::mem::take(&mut queue.limited))
    }

    /// Applies several changes in order and returns one outcome each. The last duplicate wins.
    pub fn change_many(
        &mut self,
        now_ms: i64,
        args: &[LeaseChange],
        changes: &mut Vec<LedgerChange>,
    ) -> Vec<ChangeOutcome> {
        args.iter().map(|args| self.change(now_ms, *args, changes)).collect()
    }

    /// Returns the changes that make the leases of dead holders expire within `invisible_ms`.
    ///
    /// `died_with` returns a holder's total number of leases if it died. Messages that were already
    /// released keep their deadline. Scans the unreleased rows.
    pub fn releases_of_lost_holders(
        &mut self,
        now_ms: i64,
        died_with: impl Fn(&Lease) -> Option<u32>,
        invisible_ms: i64,
    ) -> Vec<LeaseChange> {
        let now = self.tick(now_ms);
        let until = now + invisible_ms.clamp(0, MAX_MS);
        self.unreleased()
            .filter(|(_, _, lease)| lease.deadline_ms() > until && lease.is_leased(now))
            .filter_map(|(queue, offset, lease)| {
                let death = LeaseEvent::HolderDeath { leases: died_with(lease)? };
                let delivery = DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms };
                Some(LeaseChange::new(delivery, invisible_ms, death))
            })
            .collect()
    }

    /// Moves the group to `offset`, dropping the queue's open rows and invalidating their handles.
    ///
    /// This assumes that the clock does not go back across a restart, and that a restart takes
    /// longer than pop times can run ahead: one millisecond per redelivery within the same
    /// millisecond.
    pub fn reset(&mut self, now_ms: i64, queue: u32, offset: u64, changes: &mut Vec<LedgerChange>) {
        let now = self.tick(now_ms);
        let mut progress = QueuePosition { next: offset, pop_floor_ms: 0 };
        if let Some(old) = self.queues.get(&queue) {
            changes.extend(old.iter().map(|(offset, _)| LedgerChange::Delete(queue, offset)));
            old.lanes.delete(queue, changes);
            progress.pop_floor_ms = now.max(old.last_pop_ms).max(old.progress.pop_floor_ms);
        }
        changes.push(LedgerChange::Progress(queue, progress));
        let mut fresh = Queue::new(progress, self.ordered);
        if let Some(old) = self.queues.get(&queue) {
            fresh.pull = old.pull.after_reset(now, offset);
        }
        self.queues.insert(queue, fresh);
        // The next pop derives the shares anew.
        self.set_fairness(None);
    }

    /// Marks the messages below these (queue, offset) pairs as done, ahead of retention.
    ///
    /// The rows that `is_pinned` selects stay, and can still be redelivered.
    pub fn raise_floor(
        &mut self,
        now_ms: i64,
        mins: &[(u32, u64)],
        is_pinned: impl Fn(u32, u64, &Lease) -> bool,
        changes: &mut Vec<LedgerChange>,
    ) {
        let now = self.tick(now_ms);
        for (id, min) in mins {
            let Some(queue) = self.queues.get_mut(id) else { continue };
            queue.advance(now);
            let below = queue.rows(0..*min).filter(|(at, lease)| !is_pinned(*id, *at, lease));
            for offset in below.map(|(offset, _)| offset).collect::<Vec<_>>() {
                queue.remove(offset);
                changes.push(LedgerChange::Delete(*id, offset));
            }
            queue.raise_lanes(*id, *min, changes);
            if queue.progress.next < *min {
                queue.progress.next = *min;
                changes.push(LedgerChange::Progress(*id, queue.progress));
            }
        }
    }

    /// Returns the earliest deadline after `now_ms`, when an empty poll should check again.
    #[must_use]
    pub fn next_deadline(&self, now_ms: i64, queues: Range<u32>) -> Option<i64> {
        self.range(queues).filter_map(|(_, queue)| queue.next_deadline(now_ms)).min()
    }

    /// Returns the first unread offset, or `None` if the queue was never read.
    #[must_use]
    pub fn next(&self, queue: u32) -> Option<u64> {
        self.queues.get(&queue).map(|queue| queue.progress.next)
    }

    /// Returns the consumer offset, below which all is done, or `None` if the queue was never read.
    #[must_use]
    pub fn committed(&self, queue: u32) -> Option<u64> {
        self.queues.get(&queue).map(Queue::position)
    }

    /// Returns the lowest offset that has an open row.
    #[must_use]
    pub fn first_open(&self, queue: u32) -> Option<u64> {
        self.queues.get(&queue)?.iter().next().map(|(offset, _)| offset)
    }

    /// Returns a message's open row.
    #[must_use]
    pub fn get(&self, queue: u32, offset: u64) -> Option<&Lease> {
        self.queues.get(&queue)?.get(offset)
    }

    /// Returns the live leases as sorted (queue, offset) pairs.
    pub fn live(&self, now_ms: i64) -> impl Iterator<Item = (u32, u64)> {
        self.queues
            .iter()
            .flat_map(move |(id, queue)| queue.live(now_ms).map(|offset| (*id, offset)))
    }

    /// Returns all open rows as (queue, offset, lease), in order. They may be a million.
    pub fn iter(&self) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.queues
            .iter()
            .flat_map(|(id, queue)| queue.iter().map(|(offset, lease)| (*id, offset, lease)))
    }

    /// Returns the progress of every queue ever read, in order.
    pub fn progress(&self) -> impl Iterator<Item = (u32, QueuePosition)> {
        self.queues.iter().map(|(id, queue)| (*id, queue.progress))
    }

    /// Counts messages by state, in every queue ever read and in the first `queues`.
    ///
    /// A queue that was never read counts from its start. `bounds` is as in
    /// [`MessageReader::bounds`].
    pub fn counts(
        &mut self,
        now_ms: i64,
        queues: u32,
        facts: &Facts,
        bounds: impl Fn(u32) -> (u64, u64),
    ) -> Counts {
        let now = self.tick(now_ms);
        let mut counts = Counts::default();
        let limit = facts.in_flight_limit();
        let has_groupless = !self.groupless.is_empty();
        for (id, queue) in &mut self.queues {
            queue.advance(now);
            let blocked = queue.blocked_rows(has_groupless).saturating_sub(queue.blocked_skipped());
            let (min, end) = bounds(*id);
            counts.blocked += blocked as u64;
            let unleased = queue.expired() as u64 + queue.ordered_lane_jobs();
            counts.ready += unleased.saturating_sub(blocked as u64);
            counts.in_flight += queue.leased() as u64;
            counts.waiting += queue.resting() as u64;
            let unread = end.saturating_sub(queue.progress.next.max(min));
            counts.lag += queue.open_len() as u64 + queue.lanes.jobs() + unread;
            if queue.is_full(limit) || facts.retry_backlog_of(queue).is_some() {
                let again =
                    if queue.in_flight(limit) >= limit.max { queue.available_rows() } else { 0 };
                counts.limited += unread + queue.unordered_lane_jobs() + again as u64;
                counts.ready -= again as u64;
            }
        }
        for queue in (0..queues).filter(|queue| !self.queues.contains_key(queue)) {
            let (min, end) = bounds(queue);
            counts.lag += end.saturating_sub(min);
        }
        counts
    }

    /// Returns the time, clamped to the valid range and kept monotonic.
    fn tick(&mut self, now_ms: i64) -> i64 {
        self.clock_ms = self.clock_ms.max(now_ms.clamp(0, MAX_MS));
        if self.clock_ms >= self.leaving.due_ms {
            self.prolong_leaving();
        }
        self.clock_ms
    }

    fn range(&self, queues: Range<u32>) -> impl Iterator<Item = (&u32, &Queue)> {
        // `BTreeMap::range` panics on a reversed range.
        let queues = if queues.start <= queues.end { queues } else { 0..0 };
        self.queues.range(queues)
    }
}

enum Lookup {
    Open(Lease),
    Stale,
    Done,
    Unknown,
}

fn find(queue: &Queue, lease: DeliveryRef) -> Lookup {
    match queue.get(lease.offset) {
        // A deferred row was never delivered, whatever pop time the handle claims.
        Some(open) if open.pop_time_ms == lease.pop_time_ms && !open.is_deferred() => {
            Lookup::Open(*open)
        }
        Some(_) => Lookup::Stale,
        None if lease.offset < queue.progress.next => Lookup::Done,
        None => Lookup::Unknown,
    }
}

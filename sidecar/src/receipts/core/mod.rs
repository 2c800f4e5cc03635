//! The pure core of the receipt manager: it takes the time and an event, and returns the actions.
//!
//! Time is in milliseconds from any origin, non-negative and monotonic. Leases count from when this
//! process saw them, so broker clocks do not matter. With n tracked handles, an operation costs
//! O(log n) per handle it affects. The only O(n) case is the first registration after
//! `max_handles` is lowered below n.
//!
//! ```text
//!            due                        an ack or change begins
//!   Idle ────────────────▶ Renewing     ───────────────────────▶ Acking (any number at once)
//!    ▲ new handle, failed     │ invalid                             │ done, invalid
//!    └────────────────────────┴──▶ dropped ◀────────────────────────┤ failed: as before
//!   client lost, undelivered, drain: Releasing ─ done, invalid, expired ─▶ dropped
//!   failed nack or ack: the same, with the client's delay or as an ack
//! ```
//!
//! No operation blocks. Tickets carry their entry's generation, and requests also carry their own
//! number, so a late result that no longer matches has no effect.

mod ack;
mod adoption;
mod buffer_time;
mod chosen_leases;
mod completions;
mod counters;
mod entry;
mod interner;
mod isolation;
mod outage;
mod overload;
mod register;
mod release;
mod renew;
mod schedule;
mod shed_order;
mod stuck;
mod work;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use hashbrown::HashTable;
use waybill_protocol::handle::ReceiptHandle;

pub use self::{
    ack::{Intent, NEVER, PendingOperation},
    counters::{Counters, DropReason},
    overload::{Limit, OverloadReport},
    renew::{Batch, BatchItem, Invisibility, Limits, OutlivedLease, RenewalStep},
};
use self::{
    chosen_leases::ChosenLeases,
    completions::DeliveryOrder,
    entry::{DueAction, NONE, QueueState, Slab, TrackedLease},
    interner::Names,
    isolation::IsolatedClients,
    overload::Overload,
    schedule::RenewalSchedule,
    shed_order::ShedOrder,
    stuck::OverdueJobs,
};
use super::{
    policy::Policy,
    types::{DrainPolicy, Holder, Stats},
};
use crate::batching::Cause;

/// A release has the priority of a lease that expires within this time.
const RELEASE_WITHIN_MS: i64 = 5_000;

/// Identifies a tracked handle, even if its slot is later reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Id {
    slot: u32,
    generation: u32,
}

/// Identifies one request for one tracked handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId {
    /// The handle.
    pub id: Id,
    number: u32,
}

/// A key for finding a tracked handle.
#[derive(Clone, Copy, Debug)]
pub enum Lookup<'a> {
    /// By any handle of the delivery: the one the client got first, the newest, or one between.
    Handle(&'a ReceiptHandle),
    /// By message id, choosing the latest of several deliveries.
    MessageId(&'a str),
}

/// The receipt handles of all of this sidecar's clients.
pub struct ReceiptTable {
    policy: Policy,
    entries: Slab,
    /// Slots by target, queue and offset: one holder per message and group.
    by_delivery: HashTable<u32>,
    /// Slots by owner and message id.
    by_message: HashTable<u32>,
    names: Names,
    schedule: RenewalSchedule,
    /// Candidates for shedding, maintained near a limit.
    shed_order: ShedOrder,
    overload: Overload,
    /// The times at which lost clients are forgotten, in ascending order.
    gone: VecDeque<(i64, Arc<str>)>,
    draining: Option<DrainPolicy>,
    /// Cleared at shutdown: the drain would release a lease that another sidecar still renews.
    adopts: bool,
    /// The order of the most recent delivery.
    order: DeliveryOrder,
    /// Processing time limits in milliseconds, for groups that override the policy.
    work_limits: HashMap<Arc<str>, i64>,
    /// Whether a limit has fallen since [`Self::take_lowered_limit`].
    has_lowered_limit: bool,
    /// The visibility time of each nack or ack that has not reached the broker, by slot.
    nacks: HashMap<u32, i64>,
    /// The causes of the nacks that count no attempt, by slot.
    nack_causes: HashMap<u32, Cause>,
    /// The time from which the work on each adopted lease counts, by slot. May be negative.
    adopted: HashMap<u32, i64>,
    /// The length at delivery of each lease that was extended for its time in a buffer, by slot.
    first_lengths: HashMap<u32, i64>,
    overdue: OverdueJobs,
    /// Deliveries up to this time have been passed on for confirmation.
    confirmed_until: i64,
    /// Leases that exceeded the processing time limit and are not logged yet.
    outlived: Vec<OutlivedLease>,
    isolated: IsolatedClients,
    chosen: ChosenLeases,
    counters: Counters,
    by_action: [u64; DueAction::ALL],
    in_flight: u64,
}

impl ReceiptTable {
    /// Creates an empty table.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            entries: Slab::new(),
            by_delivery: HashTable::new(),
            by_message: HashTable::new(),
            names: Names::new(),
            schedule: RenewalSchedule::new(),
            shed_order: ShedOrder::default(),
            overload: Overload::default(),
            gone: VecDeque::new(),
            draining: None,
            adopts: true,
            order: DeliveryOrder::default(),
            work_limits: HashMap::new(),
            has_lowered_limit: false,
            nacks: HashMap::new(),
            nack_causes: HashMap::new(),
            adopted: HashMap::new(),
            first_lengths: HashMap::new(),
            overdue: OverdueJobs::default(),
            confirmed_until: i64::MIN,
            outlived: Vec::new(),
            isolated: IsolatedClients::new(),
            chosen: ChosenLeases::default(),
            counters: Counters::default(),
            by_action: [0; DueAction::ALL],
            in_flight: 0,
        }
    }

    /// Returns the effective policy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Replaces the policy. Entries that are already scheduled keep their due times.
    pub fn set_policy(&mut self, policy: Policy) {
        self.has_lowered_limit |= policy.renew_max_time_ms < self.policy.renew_max_time_ms;
        self.policy = policy;
    }

    /// Returns the totals since startup.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns the current counts.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let of = |action: DueAction| self.by_action.get(action as usize).copied().unwrap_or(0);
        Stats {
            tracked: u64::from(self.entries.len()),
            kept: of(DueAction::Keep),
            gave_up: of(DueAction::RenewalFailed),
            let_go: of(DueAction::Relinquished),
            returning: of(DueAction::Release) + of(DueAction::Nack),
            due: self.schedule.ready_len() as u64,
            in_flight: self.in_flight,
            clients: self.names.clients.len() as u64,
        }
    }

    /// Returns the newest handle of a tracked message.
    #[must_use]
    pub fn newest(&self, holder: Holder<'_>, find: Lookup<'_>) -> Option<ReceiptHandle> {
        self.handle_of(self.find(holder, find)?)
    }

    /// Returns the number of earlier deliveries of a tracked message.
    #[must_use]
    pub fn earlier_deliveries(&self, holder: Holder<'_>, find: Lookup<'_>) -> Option<i32> {
        Some(self.entries.get(self.find(holder, find)?)?.reconsume_times.into())
    }

    fn find(&self, holder: Holder<'_>, find: Lookup<'_>) -> Option<u32> {
        match find {
            Lookup::Handle(handle) => self.find_delivery(holder, handle),
            Lookup::MessageId(id) => self.find_message(holder, id),
        }
    }

    /// Ignores the client id, because a handle alone identifies its delivery.
    fn find_delivery(&self, holder: Holder<'_>, handle: &ReceiptHandle) -> Option<u32> {
        let target = self.names.find_target(
            holder.group,
            holder.topic,
            &handle.broker_name,
            handle.topic_type,
        )?;
        let slot = self.slot_at(target, handle.queue_id, handle.offset)?;
        self.entries.get(slot).filter(|entry| entry.is_delivery(handle.pop_time)).map(|_| slot)
    }

    fn find_message(&self, holder: Holder<'_>, id: &str) -> Option<u32> {
        let owner = self.names.find_owner(self.names.find_client(holder.client)?, holder.group)?;
        let message = self.message_hash(id);
        self.by_message
            .iter_hash(self.names.hash((owner, message)))
            .filter_map(|&slot| {
                let entry = self.entries.get(slot)?;
                let target = self.names.targets.get(entry.target)?;
                (entry.owner == owner && entry.message == message && *target.topic == *holder.topic)
                    .then_some((entry.pop_time, slot))
            })
            .max()
            .map(|(_, slot)| slot)
    }

    fn slot_at(&self, target: u32, queue_id: i32, offset: i64) -> Option<u32> {
        let same = |&slot: &u32| {
            self.entries.get(slot).is_some_and(|entry| {
                (entry.target, entry.queue_id, entry.offset) == (target, queue_id, offset)
            })
        };
        self.by_delivery.find(self.names.hash((target, queue_id, offset)), same).copied()
    }

    fn message_hash(&self, id: &str) -> u64 {
        self.names.hash(id)
    }

    fn handle_of(&self, slot: u32) -> Option<ReceiptHandle> {
        let entry = self.entries.get(slot)?;
        Some(entry.handle(self.names.targets.get(entry.target)?))
    }

    fn id_of(&self, slot: u32) -> Option<Id> {
        self.entries.get(slot).map(|entry| Id { slot, generation: entry.generation })
    }

    /// Returns the slot of `id`, unless the entry has been removed.
    fn slot_of(&self, id: Id) -> Option<u32> {
        self.entries.get(id.slot).filter(|entry| entry.generation == id.generation).map(|_| id.slot)
    }

    /// Changes an entry's action and unschedules it. The caller must reschedule it.
    fn set_action(&mut self, slot: u32, action: DueAction) {
        self.unschedule(slot);
        let Some(entry) = self.entries.get_mut(slot) else { return };
        let before = std::mem::replace(&mut entry.action, action);
        if before == DueAction::Nack {
            self.nacks.remove(&slot);
        }
        self.count_action(before, false);
        self.count_action(action, true);
    }

    fn count_action(&mut self, action: DueAction, more: bool) {
        if let Some(count) = self.by_action.get_mut(action as usize) {
            *count = if more { *count + 1 } else { count.saturating_sub(1) };
        }
    }

    /// Removes an entry from the schedule and from the shedding candidates.
    fn unschedule(&mut self, slot: u32) {
        self.keep_from_shedding(slot);
        let Some(entry) = self.entries.get_mut(slot) else { return };
        let queue_state = std::mem::replace(&mut entry.queue_state, QueueState::Unscheduled);
        let (target, at, due_by) = (entry.target, entry.at, due_by(entry));
        match queue_state {
            QueueState::Waiting => {
                let lane = self.names.targets.get(target).map_or(NONE, |target| target.lane);
                self.schedule.stop_waiting(lane, at, slot);
            }
            QueueState::Ready => self.schedule.unready(target, (at, due_by), slot),
            QueueState::Vacant | QueueState::Unscheduled => {}
        }
    }

    fn wait_until(&mut self, slot: u32, at: i64) {
        self.unschedule(slot);
        let Some(entry) = self.entries.get_mut(slot) else { return };
        entry.at = at.max(0);
        entry.queue_state = QueueState::Waiting;
        let lane = self.names.targets.get(entry.target).map_or(NONE, |target| target.lane);
        self.schedule.wait(lane, entry.at, slot);
        self.allow_shedding(slot);
    }

    /// Queues a due entry for one of the next requests.
    fn make_ready(&mut self, slot: u32) {
        self.unschedule(slot);
        let Some(entry) = self.entries.get_mut(slot) else { return };
        entry.queue_state = QueueState::Ready;
        let (target, at, due_by) = (entry.target, entry.at, due_by(entry));
        self.schedule.make_ready(target, (at, due_by), slot);
        self.allow_shedding(slot);
    }
}

/// Returns a due entry's priority, which is constant while it is scheduled because its action and
/// deadline are.
fn due_by(entry: &TrackedLease) -> i64 {
    match entry.action {
        DueAction::Release | DueAction::Nack => {
            entry.deadline.min(entry.at.saturating_add(RELEASE_WITHIN_MS))
        }
        DueAction::Renew | DueAction::Keep | DueAction::RenewalFailed | DueAction::Relinquished => {
            entry.deadline
        }
    }
    .max(0)
}

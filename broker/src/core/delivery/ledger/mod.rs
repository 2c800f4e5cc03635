//! Leases: who holds which message of one topic for one consumer group, and until when.
//!
//! A pure ledger: it is given the time and an event and answers with an outcome and with the [`LedgerChange`]s to write, in one batch. It
//! does no I/O and keeps no clock.
//!
//! - `types`: the words of this room
//! - `ledger`: acknowledge, change the invisible duration, reset, count
//! - `pop`: give out
//! - `company`: messages whose holder died, and with how many others they may be held
//! - `dead`: messages without attempts left
//! - `queue`: the open leases of one queue, by offset and by deadline
//! - `order`: which message groups may be given out, for ordered consumption
//! - [`schema`]: how rows look in the store
//!
//! # Rules
//! - A queue's `next` is the first offset never considered. What lies below it and has no open row is done: acked, filtered out or gone.
//! - deadline = pop time + invisible duration. A lease is live while its deadline is later than now. Nothing happens at the deadline:
//!   from then on the message can simply be taken again.
//! - Identity of a delivery: queue, offset, pop time. The pop time of a delivery is later than that of every earlier one of the same message.
//! - Three pops of four look for expired leases first and then for new messages, the fourth the other way round. For each of both
//!   kinds the queue to start with goes round. So neither a flood of new messages nor one of redeliveries, nor one full queue, starves
//!   the others. Within a queue the oldest deadline comes first.

mod exhausted;
mod isolation;
mod order;
mod pop;
mod queue;
mod types;

use std::collections::BTreeMap;
use std::ops::Range;

pub use types::*;

use isolation::ReservedHolder;
use queue::Queue;

/// The leases of one consumer group on one topic.
#[derive(Clone, Debug)]
pub struct Ledger {
    ordered: bool,
    queues: BTreeMap<u32, Queue>,
    pops: u64,
    /// Where the next pass over the queues starts, by kind of message and by the place of the pass in its pop.
    cursors: [[u32; 3]; 2],
    /// Rows taken while consumption was not ordered, whose group is looked up by the next pop.
    groupless: Vec<(u32, u64)>,
    reserved_holder: Option<ReservedHolder>,
    clock_ms: i64,
}

impl Ledger {
    /// An empty ledger. `ordered`: messages of one message group are given out one after the other (`consumeMessageOrderly`).
    #[must_use]
    pub fn new(ordered: bool) -> Self {
        let (queues, groupless) = (BTreeMap::new(), Vec::new());
        Self {
            ordered,
            queues,
            pops: 0,
            cursors: [[0; 3]; 2],
            groupless,
            reserved_holder: None,
            clock_ms: 0,
        }
    }

    /// The ledger that has written these rows: (queue, progress) and (queue, offset, lease). A change of `ordered` is made this way, too.
    #[must_use]
    pub fn restore(
        ordered: bool,
        progress: impl IntoIterator<Item = (u32, Progress)>,
        leases: impl IntoIterator<Item = (u32, u64, Lease)>,
    ) -> Self {
        let mut ledger = Self::new(ordered);
        for (id, progress) in progress {
            ledger.queues.insert(id, Queue::new(progress, ordered));
        }
        for (id, offset, lease) in leases {
            let queue =
                ledger.queues.entry(id).or_insert_with(|| Queue::new(Progress::default(), ordered));
            // A row never lies beyond the progress written with it; if the store says so all the same, the message must not be given out twice.
            queue.progress.next = queue.progress.next.max(offset.saturating_add(1));
            queue.last_pop_ms = queue.last_pop_ms.max(lease.pop_time_ms);
            queue.put(offset, lease);
            if ordered && lease.order_group.is_none() {
                ledger.groupless.push((id, offset));
            }
        }
        ledger
    }

    /// Whether consumption is ordered.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.ordered
    }

    /// Acknowledges a delivery that is live, or ran out but was not given out again.
    pub fn ack(
        &mut self,
        now_ms: i64,
        lease: DeliveryRef,
        changes: &mut Vec<LedgerChange>,
    ) -> AckOutcome {
        let now = self.tick(now_ms);
        let Some(queue) = self.queues.get_mut(&lease.queue) else { return AckOutcome::Unknown };
        queue.advance(now);
        match find(queue, lease) {
            Lookup::Open(_) => {
                let freed = queue.remove(lease.offset).is_some_and(|(_, available)| available);
                changes.push(LedgerChange::Delete(lease.queue, lease.offset));
                AckOutcome::Acked { wake: freed | std::mem::take(&mut queue.limited) }
            }
            Lookup::Stale => AckOutcome::Stale,
            Lookup::Done => AckOutcome::AlreadyDone,
            Lookup::Unknown => AckOutcome::Unknown,
        }
    }

    /// Acknowledges several: the same as single calls in order, one outcome each.
    pub fn ack_many(
        &mut self,
        now_ms: i64,
        leases: &[DeliveryRef],
        changes: &mut Vec<LedgerChange>,
    ) -> Vec<AckOutcome> {
        leases.iter().map(|lease| self.ack(now_ms, *lease, changes)).collect()
    }

    /// Sets the deadline of a live delivery to now + `invisible_ms`; the pop time stays, so all its handles stay valid.
    pub fn change(
        &mut self,
        now_ms: i64,
        args: ChangeArgs,
        changes: &mut Vec<LedgerChange>,
    ) -> ChangeOutcome {
        let now = self.tick(now_ms);
        let DeliveryRef { queue: id, offset, .. } = args.lease;
        let Some(queue) = self.queues.get_mut(&id) else { return ChangeOutcome::Unknown };
        queue.advance(now);
        let mut lease = match find(queue, args.lease) {
            Lookup::Open(lease) if lease.is_live(now) => lease,
            Lookup::Open(_) => return ChangeOutcome::Expired,
            Lookup::Stale => return ChangeOutcome::Stale,
            Lookup::Done => return ChangeOutcome::AlreadyDone,
            Lookup::Unknown => return ChangeOutcome::Unknown,
        };
        lease.invisible_ms = now + args.invisible_ms.clamp(0, MAX_MS) - lease.pop_time_ms;
        lease.changes = (lease.changes + 1).min(MAX_COUNT);
        match args.died_with {
            Some(leased) if !lease.is_released() => lease.record_death(leased),
            // Said once more, because the first answer was lost.
            Some(_) => {}
            None => lease.uncounted = !args.count,
        }
        lease.changed_by = args.by;
        lease.named = args.named.unwrap_or(match args.by {
            ChangedBy::Extension => true,
            ChangedBy::Unknown | ChangedBy::Operator => lease.named,
            ChangedBy::Renewal | ChangedBy::Client | ChangedBy::Return | ChangedBy::Broker => false,
        });
        if args.by == ChangedBy::Renewal {
            lease.renewals = lease.renewals.saturating_add(1);
        }
        queue.put(offset, lease);
        changes.push(LedgerChange::Put(id, offset, lease));
        ChangeOutcome::Changed { pop_time_ms: lease.pop_time_ms, invisible_ms: lease.invisible_ms }
    }

    /// Changes several: the same as single calls in order (of equal entries the last one wins), one outcome each.
    pub fn change_many(
        &mut self,
        now_ms: i64,
        args: &[ChangeArgs],
        changes: &mut Vec<LedgerChange>,
    ) -> Vec<ChangeOutcome> {
        args.iter().map(|args| self.change(now_ms, *args, changes)).collect()
    }

    /// Releases all live leases of clients that died: visible again `invisible_ms` from now, or earlier if they would be anyway. What a
    /// client had given back before keeps its time. `died_with` is asked about each holder: how many messages it held in all, if it
    /// died. Returns the number of leases released. Costs a look at every open row.
    pub fn release_of_lost_holders(
        &mut self,
        now_ms: i64,
        died_with: impl Fn(&Lease) -> Option<u32>,
        invisible_ms: i64,
        changes: &mut Vec<LedgerChange>,
    ) -> usize {
        let now = self.tick(now_ms);
        let until = now + invisible_ms.clamp(0, MAX_MS);
        let leased: Vec<ChangeArgs> = self
            .iter()
            .filter(|(_, _, lease)| lease.deadline_ms() > until && lease.is_leased(now))
            .filter_map(|(queue, offset, lease)| {
                Some(ChangeArgs {
                    lease: DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms },
                    invisible_ms,
                    count: true,
                    by: ChangedBy::Broker,
                    named: None,
                    died_with: Some(died_with(lease)?),
                })
            })
            .collect();
        self.change_many(now, &leased, changes);
        leased.len()
    }

    /// Lets the group go on at `offset` of the queue. Everything open there is forgotten, and handles from before name nothing.
    /// (This takes for granted that the clock does not go back over a restart, which takes longer than pop times can run ahead of it:
    /// a millisecond for each delivery of one message within one millisecond.)
    pub fn reset(&mut self, now_ms: i64, queue: u32, offset: u64, changes: &mut Vec<LedgerChange>) {
        let now = self.tick(now_ms);
        let mut progress = Progress { next: offset, pop_floor_ms: 0 };
        if let Some(old) = self.queues.get(&queue) {
            changes.extend(old.iter().map(|(offset, _)| LedgerChange::Delete(queue, offset)));
            progress.pop_floor_ms = now.max(old.last_pop_ms).max(old.progress.pop_floor_ms);
        }
        changes.push(LedgerChange::Progress(queue, progress));
        self.queues.insert(queue, Queue::new(progress, self.ordered));
    }

    /// Retention is about to take what lies below these offsets (queue, offset): of that nothing is given out that was not yet, and what
    /// nobody holds is done. What somebody holds stays, and stays takeable when it is given back. Answers whether there is nothing left.
    pub fn raise_floor(
        &mut self,
        now_ms: i64,
        mins: &[(u32, u64)],
        changes: &mut Vec<LedgerChange>,
    ) -> bool {
        let now = self.tick(now_ms);
        let mut left = false;
        for (id, min) in mins {
            let Some(queue) = self.queues.get_mut(id) else { continue };
            queue.advance(now);
            let below: Vec<(u64, bool)> = queue
                .iter()
                .take_while(|(offset, _)| offset < min)
                .map(|(offset, lease)| (offset, lease.is_live(now)))
                .collect();
            for (offset, live) in below {
                left |= live;
                if !live {
                    queue.remove(offset);
                    changes.push(LedgerChange::Delete(*id, offset));
                }
            }
            if queue.progress.next < *min {
                queue.progress.next = *min;
                changes.push(LedgerChange::Progress(*id, queue.progress));
            }
        }
        !left
    }

    /// When a poll that found nothing at `now_ms` should look again: the earliest deadline later than that.
    #[must_use]
    pub fn next_deadline(&self, now_ms: i64, queues: Range<u32>) -> Option<i64> {
        self.range(queues).filter_map(|(_, queue)| queue.next_deadline(now_ms)).min()
    }

    /// How much a pop could take now at most: expired leases that are not held back, and offsets never considered.
    pub fn rest(
        &mut self,
        now_ms: i64,
        queues: Range<u32>,
        in_flight_max: usize,
        source: &mut dyn Source,
    ) -> u64 {
        let now = self.tick(now_ms);
        self.find_groups(source);
        let mut rest = 0_u64;
        for id in queues {
            let (min, end) = source.bounds(id);
            rest = rest.saturating_add(match self.queues.get_mut(&id) {
                Some(queue) => {
                    queue.advance(now);
                    takeable(queue, end.saturating_sub(queue.progress.next.max(min)), in_flight_max)
                }
                None => end.saturating_sub(source.start(id).max(min)).min(in_flight_max as u64),
            });
        }
        rest
    }

    /// First offset of the queue never considered; `None` for a queue never read.
    #[must_use]
    pub fn next(&self, queue: u32) -> Option<u64> {
        self.queues.get(&queue).map(|queue| queue.progress.next)
    }

    /// The offset below which everything is done (upstream's consumer offset); `None` for a queue never read.
    #[must_use]
    pub fn committed(&self, queue: u32) -> Option<u64> {
        let queue = self.queues.get(&queue)?;
        Some(queue.iter().next().map_or(queue.progress.next, |(offset, _)| offset))
    }

    /// The open row of a message.
    #[must_use]
    pub fn get(&self, queue: u32, offset: u64) -> Option<&Lease> {
        self.queues.get(&queue)?.get(offset)
    }

    /// What somebody holds, as (queue, offset), in order.
    pub fn live(&self, now_ms: i64) -> impl Iterator<Item = (u32, u64)> {
        self.queues
            .iter()
            .flat_map(move |(id, queue)| queue.live(now_ms).map(|offset| (*id, offset)))
    }

    /// All open rows as (queue, offset, lease), in order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, u64, &Lease)> {
        self.queues
            .iter()
            .flat_map(|(id, queue)| queue.iter().map(|(offset, lease)| (*id, offset, lease)))
    }

    /// All queues ever read and their progress, in order.
    pub fn progress(&self) -> impl Iterator<Item = (u32, Progress)> {
        self.queues.iter().map(|(id, queue)| (*id, queue.progress))
    }

    /// Counts over all queues ever read and the first `queues`, of which those never read are read from their beginning; `bounds` as of
    /// [`Source::bounds`]. Costs a look at every open row.
    pub fn counts(
        &mut self,
        now_ms: i64,
        queues: u32,
        in_flight_max: usize,
        bounds: impl Fn(u32) -> (u64, u64),
    ) -> Counts {
        let now = self.tick(now_ms);
        let mut counts = Counts::default();
        for (id, queue) in &mut self.queues {
            queue.advance(now);
            let blocked = queue.blocked_rows();
            let waiting =
                queue.iter().filter(|(_, lease)| lease.is_live(now) && lease.is_released()).count();
            let (min, end) = bounds(*id);
            counts.blocked += blocked as u64;
            counts.ready += queue.expired().saturating_sub(blocked) as u64;
            counts.in_flight += (queue.in_flight() - waiting) as u64;
            counts.waiting += waiting as u64;
            let unread = end.saturating_sub(queue.progress.next.max(min));
            counts.lag += queue.open_len() as u64 + unread;
            if queue.open_len() >= in_flight_max {
                let again =
                    if queue.in_flight() >= in_flight_max { queue.available_rows() } else { 0 };
                counts.limited += unread + again as u64;
                counts.ready -= again as u64;
            }
        }
        for queue in (0..queues).filter(|queue| !self.queues.contains_key(queue)) {
            let (min, end) = bounds(queue);
            counts.lag += end.saturating_sub(min);
        }
        counts
    }

    /// The time, in range and never before one that was seen already.
    fn tick(&mut self, now_ms: i64) -> i64 {
        self.clock_ms = self.clock_ms.max(now_ms.clamp(0, MAX_MS));
        self.clock_ms
    }

    fn range(&self, queues: Range<u32>) -> impl Iterator<Item = (&u32, &Queue)> {
        // `BTreeMap::range` does not take a range that ends before it starts.
        let queues = if queues.start <= queues.end { queues } else { 0..0 };
        self.queues.range(queues)
    }
}

/// What a pop could take from the queue now at most, of which `unread` offsets were never considered.
fn takeable(queue: &Queue, unread: u64, in_flight_max: usize) -> u64 {
    let fresh = unread.min(in_flight_max.saturating_sub(queue.open_len()) as u64);
    fresh
        .saturating_add(queue.available_rows() as u64)
        .min(in_flight_max.saturating_sub(queue.in_flight()) as u64)
}

enum Lookup {
    Open(Lease),
    Stale,
    Done,
    Unknown,
}

fn find(queue: &Queue, lease: DeliveryRef) -> Lookup {
    match queue.get(lease.offset) {
        // A deferred row was never given out, whatever pop time a handle claims.
        Some(open) if open.pop_time_ms == lease.pop_time_ms && !open.is_deferred() => {
            Lookup::Open(*open)
        }
        Some(_) => Lookup::Stale,
        None if lease.offset < queue.progress.next => Lookup::Done,
        None => Lookup::Unknown,
    }
}

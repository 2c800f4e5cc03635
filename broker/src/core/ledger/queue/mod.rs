//! The open rows of one queue: by offset, and by deadline.

mod by_holder;
pub(super) mod lanes;
mod order;
pub(super) mod pull_state;
mod released;
mod skipped;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use self::by_holder::ByHolder;
use self::lanes::Lanes;
use self::order::Order;
use self::pull_state::PullState;
use self::released::{Deadline, Released, merge};
use super::census::CachedCensus;
use super::reader::{Arrival, MessageReader};
use super::types::{InFlightLimit, Lease, QueuePosition};

/// Deferred rows do not count towards the in-flight limit, but have this multiple of it.
const DEFERRED_FACTOR: usize = 20;
/// Beyond this many deferred rows, blocked messages wait in lanes.
const DEFERRED_ROWS_MAX: usize = 4_096;
/// Retention takes messages out of lanes up to this many deferred rows, which bounds their memory.
const UNPINNED_ROWS_MAX: usize = 65_536;

/// The rows and lanes of a queue that have changed since the shares last looked.
#[derive(Clone, Debug, Default)]
pub(super) struct QueueChanges {
    pub(super) rows: BTreeSet<u64>,
    pub(super) lanes: BTreeSet<u64>,
    /// The last released row that they have seen fall due.
    pub(super) last_due: Option<Deadline>,
    /// They know the keys of the released rows below this offset, and of all that have changed.
    pub(super) known_below: u64,
}

impl QueueChanges {
    #[inline(never)]
    pub(super) fn note_row(&mut self, offset: u64) {
        self.rows.insert(offset);
    }
}

/// A group's position and open rows in one queue.
#[derive(Clone, Debug)]
pub(in crate::core) struct Queue {
    pub(super) progress: QueuePosition,
    /// Whether `progress` needs to be written.
    pub(super) dirty: bool,
    /// One past the largest readable offset, as the latest pop saw it.
    pub(super) end: u64,
    /// The offset and arrival that were looked up last.
    pub(super) known_arrival: Option<(u64, Arrival)>,
    /// Whether a pop hit the in-flight limit since the last ack.
    pub(super) limited: bool,
    /// The latest pop time in this queue.
    pub(super) last_pop_ms: i64,
    pub(super) pull: PullState,
    /// Of the rows that are not released.
    pub(super) census: CachedCensus,
    /// Offset and pop time of the deliveries whose ack counts even after a redelivery.
    pub(super) late_acks: BTreeSet<(u64, i64)>,
    pub(super) lanes: Lanes,
    /// Unread messages below this offset are read one by one to learn their keys.
    pub(super) no_jump_before: u64,
    /// Kept while the ledger has fair shares.
    pub(super) changed: Option<Box<QueueChanges>>,
    /// The offsets of the rows that ended since a lite group last asked.
    pub(super) ended: Option<Vec<u64>>,
    open: BTreeMap<u64, Lease>,
    pub(super) released: Released,
    /// Number of open rows that were never delivered.
    deferred: usize,
    /// The rows that are not released.
    due: BTreeSet<Deadline>,
    /// The rows whose holder died.
    suspects: BTreeSet<(i64, u64)>,
    /// Open rows by the attempt id of their receive, if it had one.
    by_attempt: BTreeSet<(u32, u64)>,
    by_holder: ByHolder,
    /// Number of rows with a deadline at or before `clock_ms`. The others are live.
    expired: usize,
    clock_ms: i64,
    order: Option<Order>,
}

impl Queue {
    pub(super) fn new(progress: QueuePosition, ordered: bool) -> Self {
        Self {
            progress,
            dirty: false,
            end: progress.next,
            known_arrival: None,
            limited: false,
            last_pop_ms: 0,
            pull: PullState::default(),
            census: CachedCensus::default(),
            late_acks: BTreeSet::new(),
            lanes: Lanes::default(),
            no_jump_before: 0,
            changed: None,
            ended: None,
            open: BTreeMap::new(),
            released: Released::default(),
            deferred: 0,
            due: BTreeSet::new(),
            suspects: BTreeSet::new(),
            by_attempt: BTreeSet::new(),
            by_holder: ByHolder::default(),
            expired: 0,
            clock_ms: 0,
            order: ordered.then(Order::default),
        }
    }

    /// Advances the clock and expires due rows, in time proportional to their number.
    pub(super) fn advance(&mut self, now_ms: i64) {
        if now_ms <= self.clock_ms {
            return;
        }
        if self.released.resting > 0 {
            self.end_delays(now_ms);
        }
        let newly =
            (Bound::Excluded((self.clock_ms, u64::MAX)), Bound::Included((now_ms, u64::MAX)));
        for &(deadline, offset) in self.due.range(newly) {
            self.expired += 1;
            if let Some(changed) = &mut self.changed {
                changed.note_row(offset);
            }
            if let Some(order) = &mut self.order
                && let Some(group) = self.open.get(&offset).and_then(|lease| lease.order_group)
            {
                order.expire(group, deadline);
            }
        }
        self.clock_ms = now_ms;
    }

    pub(in crate::core) fn get(&self, offset: u64) -> Option<&Lease> {
        self.open.get(&offset)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Lease)> {
        self.open.iter().map(|(offset, lease)| (*offset, lease))
    }

    pub(super) fn rows(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, &Lease)> {
        self.open.range(offsets).map(|(offset, lease)| (*offset, lease))
    }

    /// Returns (deadline, offset) of the rows in ascending order, starting at `from`.
    pub(super) fn deadlines(&self, from: (i64, u64)) -> impl Iterator<Item = (i64, u64)> {
        merge(self.due.range(from..), self.released.rows.range(from..))
    }

    /// Returns the offsets of the live rows, in order.
    pub(super) fn live(&self, now_ms: i64) -> impl Iterator<Item = u64> {
        self.iter().filter(move |(_, lease)| lease.is_live(now_ms)).map(|(offset, _)| offset)
    }

    /// Returns the offset below which every message is done.
    pub(super) fn position(&self) -> u64 {
        let first_row = self.open.keys().next().copied().unwrap_or(self.progress.next);
        self.lanes.lowest().map_or(first_row, |(from, _)| from.min(first_row))
    }

    pub(super) fn clock_ms(&self) -> i64 {
        self.clock_ms
    }

    /// Returns the number of messages that consumers are working on.
    pub(super) fn leased(&self) -> usize {
        self.open.len() - self.expired - self.released.resting
    }

    /// Returns the rows that consumers are working on.
    pub(super) fn leased_rows(&self) -> impl Iterator<Item = (u64, &Lease)> {
        let live = self.due.range((self.clock_ms.saturating_add(1), 0)..);
        live.filter_map(|(_, offset)| Some((*offset, self.get(*offset)?)))
    }

    /// Returns the number of messages that were released and wait for their retry.
    pub(super) fn resting(&self) -> usize {
        self.released.resting
    }

    /// Returns whether a blocked message should rather wait in a lane than in a row.
    pub(super) fn has_many_deferred(&self, in_flight_max: usize) -> bool {
        self.deferred >= DEFERRED_ROWS_MAX.min(in_flight_max.saturating_mul(DEFERRED_FACTOR / 2))
    }

    /// Returns whether retention may defer another message. 0 is no limit on leases.
    pub(super) fn has_room_for_lanes(&self, in_flight_max: usize) -> bool {
        // The other half of the deferred rows stays free, so that unread messages can be leased.
        let half = in_flight_max.saturating_mul(DEFERRED_FACTOR / 2);
        self.deferred < UNPINNED_ROWS_MAX && (in_flight_max == 0 || self.deferred < half)
    }

    /// Returns whether a pull consumer has uncommitted messages of this queue.
    pub(super) fn is_claimed(&self) -> bool {
        self.pull.claimed_until_ms > self.clock_ms
    }

    pub(super) fn open_len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn unreleased_len(&self) -> usize {
        self.due.len()
    }

    /// Returns the number of unread messages that may become open rows.
    pub(super) fn unread_allowed(&self, limit: InFlightLimit) -> usize {
        let deferrable = limit.max.saturating_mul(DEFERRED_FACTOR).saturating_sub(self.deferred);
        limit.max.saturating_sub(self.limited_rows(limit) - self.deferred).min(deferrable)
    }

    /// Returns the number of open rows that the in-flight limit bounds.
    fn limited_rows(&self, limit: InFlightLimit) -> usize {
        if limit.counts_released { self.open.len() } else { self.due.len() }
    }

    /// Returns the number of live rows that count towards the in-flight limit.
    pub(super) fn in_flight(&self, limit: InFlightLimit) -> usize {
        if limit.counts_released { self.open.len() - self.expired } else { self.leased() }
    }

    /// Returns whether no unread message may become a row. Pops ask this for every message.
    pub(super) fn is_full(&self, limit: InFlightLimit) -> bool {
        self.limited_rows(limit) >= limit.max && self.unread_allowed(limit) == 0
    }

    pub(in crate::core) fn expired(&self) -> usize {
        self.expired
    }

    /// Returns the number of rows available for redelivery, ignoring the in-flight limit.
    pub(super) fn available_rows(&self) -> usize {
        self.order.as_ref().map_or(self.expired, Order::available_rows)
    }

    /// Counts unleased messages that wait for a lease in their message group.
    ///
    /// Scans every row if some were leased while consumption was unordered, and have no group yet.
    pub(super) fn blocked_rows(&self, has_groupless: bool) -> usize {
        let Some(order) = &self.order else { return 0 };
        let waits = |lease: &&Lease| !lease.is_live(self.clock_ms) && lease.order_group.is_some();
        let rows =
            if has_groupless { self.open.values().filter(waits).count() } else { self.expired };
        let in_lanes = usize::try_from(self.ordered_lane_messages()).unwrap_or(0);
        (rows + in_lanes).saturating_sub(order.available_rows())
    }

    /// Returns whether any message waits for a lease in its message group.
    pub(super) fn has_blocked_rows(&self) -> bool {
        self.expired as u64 + self.ordered_lane_messages() > self.available_rows() as u64
    }

    /// Returns an upper bound on the messages that a pop could lease now.
    pub(super) fn rest(&self, limit: InFlightLimit, has_retry_backlog: bool) -> u64 {
        if self.is_claimed() {
            return 0;
        }
        let mut unread = self.end.saturating_sub(self.progress.next);
        unread = unread.saturating_add(self.unordered_lane_messages());
        if has_retry_backlog {
            unread = 0;
        }
        unread
            .min(self.unread_allowed(limit) as u64)
            .saturating_add(self.available_rows() as u64)
            .min(limit.max.saturating_sub(self.in_flight(limit)) as u64)
    }

    /// Returns whether a message is unread, has an open row or waits in a lane.
    pub(super) fn is_unfinished(
        &self,
        id: u32,
        offset: u64,
        reader: &mut dyn MessageReader,
    ) -> bool {
        offset >= self.progress.next
            || self.open.contains_key(&offset)
            || self.lanes.contains(id, offset, reader)
    }

    /// Moves the progress beyond a message that a lite group has leased out of order.
    pub(in crate::core) fn pass(&mut self, offset: u64) {
        if offset >= self.progress.next {
            self.progress.next = offset.saturating_add(1);
            self.dirty = true;
        }
    }

    /// Returns the rows that are expired or deferred.
    pub(super) fn due_rows(&self) -> impl Iterator<Item = (u64, &Lease)> {
        let rows = self.deadlines((i64::MIN, 0)).take(self.expired);
        rows.filter_map(|(_, offset)| Some((offset, self.get(offset)?)))
    }

    pub(super) fn order(&self) -> Option<&Order> {
        self.order.as_ref()
    }

    pub(super) fn order_mut(&mut self) -> Option<&mut Order> {
        self.order.as_mut()
    }

    pub(super) fn order_and_lanes(&mut self) -> (Option<&mut Order>, &Lanes) {
        (self.order.as_mut(), &self.lanes)
    }

    /// Adds a row, or replaces one in the same order group. Returns whether a group became
    /// available.
    pub(super) fn put(&mut self, offset: u64, lease: Lease) -> bool {
        let deadline = lease.deadline_ms();
        let live = deadline > self.clock_ms;
        let mut was_live = false;
        self.census.valid_until_ms = 0;
        let old = self.open.insert(offset, lease);
        self.deferred += usize::from(lease.is_deferred());
        let mut old_attempt = 0;
        let (is_released, mut is_indexed) = (lease.is_released(), false);
        if let Some(old) = &old {
            let old_deadline = old.deadline_ms();
            old_attempt = old.attempt_id_hash;
            was_live = old_deadline > self.clock_ms;
            self.deferred -= usize::from(old.is_deferred());
            self.expired -= usize::from(!was_live);
            if old.is_suspect() {
                self.suspects.remove(&(old_deadline, offset));
            }
            if old.is_released() {
                self.released.remove(offset, old, self.clock_ms);
            } else if old_deadline != deadline || is_released {
                self.due.remove(&(old_deadline, offset));
            } else {
                is_indexed = true;
            }
        }
        if is_released {
            self.released.add(offset, &lease, self.clock_ms);
        } else if !is_indexed {
            self.due.insert((deadline, offset));
        }
        self.rename(offset, old_attempt, lease.attempt_id_hash);
        self.by_holder.note(lease.holder, offset);
        if lease.is_suspect() {
            self.suspects.insert((deadline, offset));
        }
        self.expired += usize::from(!live);
        if let Some(changed) = &mut self.changed {
            changed.note_row(offset);
        }
        match (&mut self.order, lease.order_group) {
            (Some(order), Some(group)) => order.put(group, offset, was_live, live, self.clock_ms),
            _ => false,
        }
    }

    /// Removes a row. Returns it and whether its group became available.
    pub(super) fn remove(&mut self, offset: u64) -> Option<(Lease, bool)> {
        let lease = self.open.remove(&offset)?;
        self.census.valid_until_ms = 0;
        let deadline = lease.deadline_ms();
        let was_live = deadline > self.clock_ms;
        if !self.due.remove(&(deadline, offset)) {
            self.released.remove(offset, &lease, self.clock_ms);
        }
        if lease.is_suspect() {
            self.suspects.remove(&(deadline, offset));
        }
        self.rename(offset, lease.attempt_id_hash, 0);
        self.deferred -= usize::from(lease.is_deferred());
        while !self.late_acks.is_empty()
            && let Some(&late) = self.late_acks.range((offset, 0)..=(offset, i64::MAX)).next()
        {
            self.late_acks.remove(&late);
        }
        self.expired -= usize::from(!was_live);
        if let Some(changed) = &mut self.changed {
            changed.note_row(offset);
        }
        let available = match (&mut self.order, lease.order_group) {
            (Some(order), Some(group)) => order.remove(group, offset, was_live, self.clock_ms),
            _ => self.ended.as_mut().map(|ended| ended.push(offset)).is_some(),
        };
        Some((lease, available))
    }

    fn rename(&mut self, offset: u64, old: u32, new: u32) {
        if old == new {
            return;
        }
        if old != 0 {
            self.by_attempt.remove(&(old, offset));
        }
        if new != 0 {
            self.by_attempt.insert((new, offset));
        }
    }

    /// Returns the open rows leased under this attempt id, in order.
    pub(super) fn of_attempt(&self, attempt: u32) -> impl Iterator<Item = (u64, &Lease)> {
        let rows = self.by_attempt.range((attempt, 0)..=(attempt, u64::MAX));
        rows.filter_map(|(_, offset)| Some((*offset, self.open.get(offset)?)))
    }

    /// Returns the rows that a holder has not released, in order.
    pub(super) fn of_holder(&mut self, holder: u32) -> impl Iterator<Item = (u64, &Lease)> {
        let open = &self.open;
        let holders = self.due.iter().map(|(_, at)| (open.get(at).map_or(0, |it| it.holder), *at));
        let offsets = self.by_holder.candidates(holder, holders);
        let rows = offsets.into_iter().filter_map(|offset| Some((offset, open.get(&offset)?)));
        rows.filter(move |(_, lease)| lease.holder == holder && !lease.is_released())
    }

    /// Returns the next expired row after `cursor`, oldest deadline first.
    pub(super) fn next_expired(&self, cursor: Option<(i64, u64)>) -> Option<(i64, u64)> {
        let from = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        self.first_row(from).filter(|(deadline, _)| *deadline <= self.clock_ms)
    }

    fn first_row(&self, from: Bound<Deadline>) -> Option<Deadline> {
        let first = self.due.range((from, Bound::Unbounded)).next();
        if self.released.rows.is_empty() {
            return first.copied();
        }
        merge(first.into_iter(), self.released.rows.range((from, Bound::Unbounded))).next()
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Returns the next deliverable suspect after `cursor`, oldest deadline first.
    pub(super) fn next_suspect(&self, cursor: Option<(i64, u64)>) -> Option<(i64, u64)> {
        let from = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let expired = self
            .suspects
            .range((from, Bound::Unbounded))
            .take_while(|(deadline, _)| *deadline <= self.clock_ms);
        let is_next = |offset: &u64| {
            let Some(order) = &self.order else { return true };
            let group = self.open.get(offset).and_then(|lease| lease.order_group);
            group.is_some_and(|group| order.is_next(group, *offset))
        };
        expired.copied().find(|(_, offset)| is_next(offset))
    }

    /// Returns the unreleased rows with a deadline after `after_ms`, earliest first.
    pub(super) fn due_after(&self, after_ms: i64) -> impl Iterator<Item = (i64, u64, &Lease)> {
        self.due
            .range((Bound::Excluded((after_ms, u64::MAX)), Bound::Unbounded))
            .filter_map(|(deadline, offset)| Some((*deadline, *offset, self.open.get(offset)?)))
    }

    /// Returns the earliest deadline after `after_ms`.
    pub(super) fn next_deadline(&self, after_ms: i64) -> Option<i64> {
        if self.pull.claimed_until_ms > after_ms {
            return Some(self.pull.claimed_until_ms);
        }
        self.first_row(Bound::Excluded((after_ms, u64::MAX))).map(|(deadline, _)| deadline)
    }
}

//! The order of a pop's messages on a topic with priorities, and in a group with fair shares.
//!
//! A level is a queue, so a retry keeps its level. Levels come first, and keys within a level.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use waybill_protocol::remoting::{KeyLoad, WaitingKey};

use super::lanes::LANES_MAX;
use super::pop::PopScan;
use super::queue::Queue;
use super::shares::{Shares, Work};
use super::types::{Choice, Fairness, Lane, LaneId, LedgerChange, NO_GROUP, PopArgs, Source};
use super::{Ledger, takeable};

/// A backlog of this many messages is counted by the index instead of being read.
const JUMP_MIN: u64 = 4_096;
/// The rows that lanes of an earlier property may keep available.
const DRAINED_ROWS_MAX: usize = 1_024;
/// The keys that a ledger offers for the comparison with other brokers.
const OFFERED_KEYS_MAX: usize = 64;

/// The load of a key, with queue and offset of one of its messages.
type BusyKey = (KeyLoad, (u32, u64));

/// Decides which pops leave the order of levels, and where they begin.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LevelRotation {
    /// Percent of a pop that the lower levels are owed.
    owed: u32,
    next: u32,
}

impl Ledger {
    /// Sets the group's fair shares. Call it before each pop; ordered consumption has none.
    #[inline]
    pub fn set_fairness(&mut self, settings: Option<&Fairness>) {
        let settings = settings.filter(|_| !self.ordered);
        if self.shares.as_ref().map(|shares| &shares.settings) != settings {
            self.queues.values_mut().for_each(|queue| queue.changed = None);
            self.shares = settings.map(|settings| Box::new(Shares::new(settings.clone())));
        }
    }

    /// Returns the number of messages that consumers are working on.
    pub fn leases(&mut self, now_ms: i64) -> usize {
        let now = self.tick(now_ms);
        let leases = self.queues.values_mut().map(|queue| {
            queue.advance(now);
            queue.leased()
        });
        leases.sum()
    }

    /// Adds the leases of each fairness key to `sums`.
    pub fn add_key_leases(&mut self, now_ms: i64, sums: &mut BTreeMap<u64, u32>) {
        let now = self.tick(now_ms);
        let Some(shares) = &mut self.shares else { return };
        for (id, queue) in &mut self.queues {
            queue.advance(now);
            shares.follow(*id, queue, None);
        }
        for (key, leases) in &shares.leasing {
            let sum = sums.entry(*key).or_default();
            *sum = sum.saturating_add(*leases);
        }
    }

    /// Returns whether a holder has live leases from the receive with this attempt id.
    #[must_use]
    pub fn has_attempt(&self, now_ms: i64, holder: u32, attempt: u32) -> bool {
        let mut leases = self.queues.values().flat_map(|queue| queue.of_attempt(attempt));
        leases.any(|(_, lease)| lease.holder == holder && lease.is_leased(now_ms))
    }

    /// Returns the highest queue that has a message for a pop; with fair shares, the highest level
    /// and its next keys. It shows the state that the latest pop has left.
    #[must_use]
    pub fn offer(
        &self,
        queues: Range<u32>,
        in_flight_max: usize,
    ) -> Option<(u32, Vec<WaitingKey>)> {
        let has_messages = |queue: &Queue| {
            takeable(queue, queue.end.saturating_sub(queue.progress.next), in_flight_max) > 0
        };
        let (top, _) = self.range(queues).filter(|(_, queue)| has_messages(queue)).last()?;
        let Some(shares) = &self.shares else { return Some((*top, Vec::new())) };
        let Some(level) = shares.top_level() else {
            return self.has_unsorted().then_some((0, Vec::new()));
        };
        let keys = shares.ready(level).take(OFFERED_KEYS_MAX).filter_map(|(_, key)| {
            let share = shares.get(key)?;
            Some(WaitingKey { key, weight: share.weight, is_new: share.is_new })
        });
        Some((level, keys.collect()))
    }

    /// Returns the number of fairness keys, and the `max` busiest, each with one of its messages.
    ///
    /// Scans every row and lane.
    #[must_use]
    pub fn busiest_keys(&self, max: usize) -> (usize, Vec<BusyKey>) {
        let Some(shares) = &self.shares else { return (0, Vec::new()) };
        let mut keys = BTreeMap::<u64, BusyKey>::new();
        let mut count = |key: u64, at: (u32, u64), counts: [u64; 3]| {
            let (load, example) = keys.entry(key).or_insert_with(|| (KeyLoad::default(), at));
            load.weight = shares.get(key).map_or(1, |share| share.weight);
            load.leases += counts[0];
            load.waiting += counts[1];
            load.waiting_retry += counts[2];
            *example = at.max(*example);
        };
        for (key, id, offset) in shares.rows() {
            let Some(lease) = self.get(id, offset) else { continue };
            let (is_live, is_released) = (lease.is_live(self.clock_ms), lease.is_released());
            let counts = [is_live && !is_released, !is_live, is_live && is_released];
            count(key, (id, offset), counts.map(u64::from));
        }
        let property = shares.settings.property.as_str();
        for (id, queue) in self.queues.iter().filter(|(_, queue)| queue.lanes.are_by(property)) {
            queue
                .lanes
                .iter()
                .for_each(|(of, lane)| count(of.key, (*id, lane.last), [0, lane.count, 0]));
        }
        let mut keys: Vec<_> = keys.into_values().collect();
        let total = keys.len();
        keys.sort_by_key(|(load, _)| {
            std::cmp::Reverse(load.leases + load.waiting + load.waiting_retry)
        });
        keys.truncate(max);
        (total, keys)
    }

    /// Returns whether fair shares leave a pop nothing: all work belongs to keys at their limit.
    pub(super) fn is_at_key_limits(&mut self, source: &mut dyn Source) -> bool {
        let Some(shares) = &mut self.shares else { return false };
        self.queues
            .iter_mut()
            .for_each(|(id, queue)| shares.follow(*id, queue, Some(&mut *source)));
        shares.top_level().is_none() && !self.has_unsorted()
    }

    /// Returns whether messages have yet to be assigned to their keys, and there is room for that.
    fn has_unsorted(&self) -> bool {
        let Some(shares) = &self.shares else { return false };
        self.queues.values().any(|queue| match is_draining(queue, shares) {
            true => queue.expired() < DRAINED_ROWS_MAX,
            false => queue.progress.next < queue.end && queue.lanes.len() < LANES_MAX,
        })
    }

    /// Fills a pop by level, by key, or both.
    pub(super) fn choose(&mut self, pop: &mut PopScan<'_>, choice: &Choice<'_>) {
        let is_fair = choice.is_fair && self.shares.is_some();
        if is_fair && !self.sort_by_key(pop, choice) {
            return;
        }
        let Some(factor) = choice.priority_factor else {
            self.take_level(pop, choice, 0, pop.args.queues.clone());
            return self.note_key_limits(pop, is_fair);
        };
        let Range { start, end } = pop.args.queues;
        let owed = self.rotation.owed + 100 - factor.min(100);
        let is_in_turn = owed >= 100;
        let split =
            if is_in_turn { self.rotation.next.clamp(start, end.max(start)) } else { start };
        let in_turn = (split..end).chain(start..split).filter(|_| is_in_turn);
        let by_priority = (start.max(choice.level_min)..end).rev().filter(|_| !is_in_turn);
        for level in in_turn.chain(by_priority) {
            let is_first = pop.taken.is_empty();
            self.take_level(pop, choice, level, level..level + 1);
            if is_first && !pop.taken.is_empty() {
                let next = if is_in_turn { level + 1 } else { self.rotation.next };
                self.rotation = LevelRotation { owed: owed % 100, next };
            }
            if !pop.wants_more() {
                break;
            }
        }
        self.note_key_limits(pop, is_fair);
    }

    fn note_key_limits(&self, pop: &mut PopScan<'_>, is_fair: bool) {
        pop.key_limited = is_fair && pop.wants_more() && !pop.more && self.has_keyed_work();
    }

    /// Returns whether messages wait under fair shares, possibly for keys at their limit.
    #[must_use]
    pub fn has_keyed_work(&self) -> bool {
        self.shares.as_ref().is_some_and(|shares| shares.has_work())
    }

    fn take_level(
        &mut self,
        pop: &mut PopScan<'_>,
        choice: &Choice<'_>,
        level: u32,
        ids: Range<u32>,
    ) {
        let mut shares = self.shares.as_deref_mut().filter(|_| choice.is_fair);
        for id in ids {
            let Some(queue) = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed()) else {
                continue;
            };
            let Some(shares) = &mut shares else {
                pop.take_suspects(id, queue);
                pop.take_open(id, queue);
                pop.take_new(id, queue);
                continue;
            };
            let mut cursor = None;
            while let Some(row) = queue.next_suspect(cursor).filter(|_| pop.has_capacity(queue)) {
                cursor = Some(row);
                if shares.allows(id, row.1, choice) && pop.redeliver(id, queue, row.1) {
                    shares.follow(id, queue, Some(&mut *pop.source));
                }
            }
        }
        let Some(shares) = shares else { return };
        let mut passed = BTreeSet::new();
        while pop.wants_more()
            && passed.len() < pop.args.scan_max
            && let Some((share, key)) = shares.pick(level, choice, &passed)
        {
            let is_outdone = choice.rival.is_some_and(|rival| rival.0 == level && rival.1 < share);
            if is_outdone && !pop.taken.is_empty() {
                pop.stopped = true;
            } else if !serve(&mut self.queues, shares, pop, (key, level)) {
                passed.insert(key);
            }
        }
    }

    /// Assigns unread messages to the lanes of their keys. Returns whether the pop can go on.
    fn sort_by_key(&mut self, pop: &mut PopScan<'_>, choice: &Choice<'_>) -> bool {
        let Some(shares) = &mut self.shares else { return true };
        for (id, queue) in &mut self.queues {
            shares.follow(*id, queue, Some(&mut *pop.source));
        }
        if !choice.is_patient && shares.top_level().is_some() {
            return true;
        }
        let mut budget = pop.args.scan_max;
        for id in pop.args.queues.clone().rev() {
            pop.source.index(id, shares.settings.property.as_str());
            let Some(queue) = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed()) else {
                continue;
            };
            sort_queue((id, &mut *queue), shares, (pop.args, &mut budget), pop.source, pop.changes);
            shares.follow(id, queue, Some(&mut *pop.source));
        }
        pop.more |= budget == 0;
        !pop.source.is_waiting() && (budget > 0 || !choice.is_patient)
    }
}

/// Returns whether the queue has lanes of a property that is no longer the fairness key.
fn is_draining(queue: &Queue, shares: &Shares) -> bool {
    queue.lanes.messages > 0 && !queue.lanes.are_by(shares.settings.property.as_str())
}

/// Sorts a queue's unread messages, writing up to `budget` rows.
fn sort_queue(
    (id, queue): (u32, &mut Queue),
    shares: &Shares,
    (args, budget): (&PopArgs, &mut usize),
    source: &mut dyn Source,
    changes: &mut Vec<LedgerChange>,
) {
    while is_draining(queue, shares) {
        if *budget == 0 || queue.expired() >= DRAINED_ROWS_MAX || queue.is_full(args.in_flight_max)
        {
            return;
        }
        *budget -= 1;
        if queue.defer_from_lanes(id, source, changes).is_none() {
            *budget = 0;
        }
    }
    let property = shares.settings.property;
    let lane_of = |key| LaneId { order_group: NO_GROUP, key };
    let (next, end) = (queue.progress.next, queue.end);
    let keys_max = (*budget).min(LANES_MAX.saturating_sub(queue.lanes.len()));
    if end.saturating_sub(next) >= JUMP_MIN && next >= queue.no_jump_before && keys_max > 0 {
        // A second try would most likely meet as many keys, or an index that is still behind.
        queue.no_jump_before = end;
        if let Some((lanes, until)) = source.count_keys(id, property.as_str(), next..end, keys_max)
        {
            *budget -= lanes.len().min(*budget);
            lanes
                .into_iter()
                .for_each(|(key, lane)| queue.extend_lane(property, lane_of(key), lane));
            (queue.progress.next, queue.dirty) = (until.clamp(next, end), true);
        }
    }
    while *budget > 0 && queue.progress.next < end && queue.lanes.len() < LANES_MAX {
        let offset = queue.progress.next;
        let Some(key) = source.key(id, offset, property.as_str()) else { return };
        queue.extend_lane(property, lane_of(key), Lane { from: offset, last: offset, count: 1 });
        (queue.progress.next, queue.dirty) = (offset + 1, true);
        *budget -= 1;
    }
}

/// Delivers or ends one message of a key. Returns `false` if none is possible.
fn serve(
    queues: &mut BTreeMap<u32, Queue>,
    shares: &mut Shares,
    pop: &mut PopScan<'_>,
    (key, level): (u64, u32),
) -> bool {
    // The key's lanes take turns, so that it reads its queues evenly.
    let next_queue = shares.get(key).map_or(0, |share| share.next_queue);
    let (mut cursor, mut has_wrapped) = (None, false);
    while pop.wants_more() {
        cursor = shares.next_work(key, level, cursor);
        let (id, row) = match cursor {
            Some(Work::Row(..)) if has_wrapped => continue,
            Some(Work::Row(offset, id)) => (id, Some(offset)),
            Some(Work::Lane(id)) if (id < next_queue) == has_wrapped => (id, None),
            Some(Work::Lane(_)) => continue,
            None if std::mem::replace(&mut has_wrapped, true) => return false,
            None => continue,
        };
        let is_read = pop.args.queues.contains(&id);
        let Some(queue) = queues.get_mut(&id).filter(|queue| is_read && !queue.is_claimed()) else {
            continue;
        };
        let taken = pop.taken.len();
        let has_changed = match row {
            Some(offset) => pop.has_capacity(queue) && pop.redeliver(id, queue, offset),
            None => pop.take_from_lane(id, queue, LaneId { order_group: NO_GROUP, key }),
        };
        if has_changed {
            if pop.taken.len() > taken {
                shares.record_turn(key, id);
            }
            shares.follow(id, queue, Some(&mut *pop.source));
            return true;
        }
    }
    false
}

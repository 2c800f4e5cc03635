//! Lanes: the unread messages that a ledger has passed over, as one range of offsets per key.
//!
//! A lane costs the same for one message as for a million, because the store's index finds the
//! next message of a key. All lanes of a queue are keyed by the same property: the message group,
//! or a fairness key. After the group's settings change, the old lanes are emptied first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use smallvec::SmallVec;
use waybill_protocol::message::properties::SHARDING_KEY;

use super::Queue;
use super::order::spare_number;
use super::skipped::Skipped;
use crate::core::ledger::Ledger;
use crate::core::ledger::reader::{MessageReader, NextOfKey};
use crate::core::ledger::types::{
    Lane, LaneId, LaneRow, Lease, LedgerChange, NO_GROUP, PropertyName,
};

/// The most lanes of one queue. Further keys wait in the order of their messages.
pub(in crate::core::ledger) const LANES_MAX: usize = 131_072;

/// The most messages of a lane whose offsets are in memory.
const KNOWN_MAX: usize = 12;

/// The first messages of a lane, as far as they are known without a search.
#[derive(Clone, Debug, Default)]
struct KnownOffsets {
    /// The distance of each from the one before. The first one is at the lane's `from`.
    distances: SmallVec<u16, KNOWN_MAX>,
    /// No other key has a message within the lane, as in a job queue without tenants.
    ///
    /// The lane's count cannot tell this, because it may be an estimate.
    is_gapless: bool,
}

impl KnownOffsets {
    fn first() -> Self {
        Self { distances: SmallVec::from([0]), is_gapless: false }
    }

    /// Adds the message that follows `previous` in a lane, if that is the last one known.
    fn push(&mut self, lane_from: u64, previous: u64, next: u64) {
        let end = lane_from + self.distances.iter().copied().map(u64::from).sum::<u64>();
        if (1..KNOWN_MAX).contains(&self.distances.len()) && end == previous && next > previous {
            self.distances.extend(u16::try_from(next - previous).ok());
        }
    }

    /// Forgets the first message, and returns the distance to the next one if that is known.
    fn pass(&mut self) -> Option<u64> {
        match self.distances.len() {
            0 => return None,
            1 if self.is_gapless => return Some(1),
            _ => _ = self.distances.remove(0),
        }
        self.distances.first_mut().map(|distance| u64::from(std::mem::take(distance)))
    }
}

/// A message cannot be read now.
#[derive(Clone, Copy)]
pub(super) struct UnknownKey;

/// The lanes of one queue.
#[derive(Clone, Debug, Default)]
pub(in crate::core::ledger) struct Lanes {
    /// `None` without lanes.
    property: Option<PropertyName>,
    stored_property: Option<PropertyName>,
    by_id: BTreeMap<LaneId, (Lane, KnownOffsets)>,
    by_offset: BTreeSet<(u64, LaneId)>,
    /// The long lanes by [`size_class`], which seldom changes.
    by_size: BTreeSet<(u32, LaneId)>,
    pub(in crate::core::ledger) messages: u64,
    pub(in crate::core::ledger) skipped: Skipped,
    /// The lanes that have changed, and whether they have a row.
    dirty: BTreeMap<LaneId, bool>,
}

impl Lanes {
    pub(in crate::core::ledger) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(in crate::core::ledger) fn get(&self, id: LaneId) -> Option<&Lane> {
        self.by_id.get(&id).map(|(lane, _)| lane)
    }

    pub(in crate::core::ledger) fn iter(&self) -> impl Iterator<Item = (LaneId, &Lane)> {
        self.by_id.iter().map(|(id, (lane, _))| (*id, lane))
    }

    /// Returns the lanes of four messages or more, the longest first to within a factor of two.
    pub(in crate::core::ledger) fn longest(&self) -> impl Iterator<Item = LaneId> {
        self.by_size.iter().rev().map(|(_, id)| *id)
    }

    /// Returns the lane with the lowest `from`.
    pub(in crate::core::ledger) fn lowest(&self) -> Option<(u64, LaneId)> {
        self.by_offset.first().copied()
    }

    /// Returns a lane of an order group. It has several only if their names collide.
    pub(in crate::core::ledger) fn of_group(&self, order_group: u32) -> Option<LaneId> {
        let (id, _) = self.by_id.range(LaneId { order_group, key: 0 }..).next()?;
        Some(*id).filter(|id| id.order_group == order_group)
    }

    /// Returns whether there are lanes, and their property is `name`.
    pub(in crate::core::ledger) fn are_by(&self, name: &str) -> bool {
        self.property.as_ref().is_some_and(|property| property.as_str() == name)
    }

    /// Returns whether a message without an open row waits in a lane.
    pub(in crate::core::ledger) fn contains(
        &self,
        queue: u32,
        offset: u64,
        reader: &mut dyn MessageReader,
    ) -> bool {
        // A message that cannot be read now must not pass for finished.
        !matches!(self.find(queue, offset, reader), Ok(None))
    }

    /// Returns the lane of a message without an open row.
    pub(super) fn find(
        &self,
        queue: u32,
        offset: u64,
        reader: &mut dyn MessageReader,
    ) -> Result<Option<LaneId>, UnknownKey> {
        let Some(property) = &self.property else { return Ok(None) };
        if self.lowest().is_none_or(|(from, _)| offset < from) {
            return Ok(None);
        }
        let key = reader.key(queue, offset, property.as_str()).ok_or(UnknownKey)?;
        let lane_in = |order_group| {
            let id = LaneId { order_group, key };
            self.get(id).is_some_and(|lane| (lane.from..=lane.last).contains(&offset)).then_some(id)
        };
        if !self.are_by(SHARDING_KEY) {
            return Ok(lane_in(NO_GROUP));
        }
        let usual = reader.message_group(queue, offset).unwrap_or(NO_GROUP);
        Ok(lane_in(usual).or_else(|| lane_in(spare_number(key))))
    }

    /// Returns the number of messages that are not skipped.
    pub(in crate::core::ledger) fn jobs(&self) -> u64 {
        self.messages.saturating_sub(self.skipped.messages)
    }

    /// Like [`Lanes::jobs`], in one lane.
    pub(in crate::core::ledger) fn jobs_in(&self, id: LaneId) -> u64 {
        self.get(id).map_or(0, |lane| lane.count.saturating_sub(self.skipped.in_lane(id)))
    }

    /// Reports the rows that have changed.
    #[inline]
    pub(in crate::core::ledger) fn flush(&mut self, queue: u32, changes: &mut Vec<LedgerChange>) {
        if !self.dirty.is_empty() {
            self.flush_dirty(queue, changes);
        }
    }

    fn flush_dirty(&mut self, queue: u32, changes: &mut Vec<LedgerChange>) {
        for (id, has_row) in std::mem::take(&mut self.dirty) {
            let lane = self.get(id).copied();
            if has_row || lane.is_some() {
                changes.push(LedgerChange::Lane(queue, id, lane));
            }
        }
        if std::mem::replace(&mut self.stored_property, self.property) != self.property {
            changes.push(LedgerChange::LaneProperty(queue, self.property));
        }
    }

    /// Reports the deletion of all rows. The first change voids the others.
    pub(in crate::core::ledger) fn delete(&self, queue: u32, changes: &mut Vec<LedgerChange>) {
        changes.extend(self.property.map(|_| LedgerChange::LaneProperty(queue, None)));
        changes.extend(self.iter().map(|(id, _)| LedgerChange::Lane(queue, id, None)));
    }
}

impl Queue {
    /// Returns the messages in lanes that the message groups of [`Queue::order`] account for.
    pub(in crate::core::ledger) fn ordered_lane_messages(&self) -> u64 {
        let lanes = &self.lanes;
        let are_ordered =
            lanes.messages > 0 && self.order().is_some() && lanes.are_by(SHARDING_KEY);
        if are_ordered { lanes.messages } else { 0 }
    }

    /// Returns the other messages in lanes.
    #[inline]
    pub(in crate::core::ledger) fn unordered_lane_messages(&self) -> u64 {
        match self.lanes.messages {
            0 => 0,
            messages => messages - self.ordered_lane_messages(),
        }
    }

    /// Appends exactly counted messages to a lane. The other lanes must have the same property.
    pub(in crate::core::ledger) fn extend_lane(
        &mut self,
        property: PropertyName,
        id: LaneId,
        more: Lane,
    ) {
        self.lanes.property = Some(property);
        let is_gapless = more.from + more.count == more.last + 1;
        let extended = match self.lanes.by_id.get(&id) {
            Some((lane, known)) => {
                let mut known = known.clone();
                known.push(lane.from, lane.last, more.from);
                known.is_gapless &= is_gapless && more.from == lane.last + 1;
                (Lane { last: more.last, count: lane.count + more.count, ..*lane }, known)
            }
            None => (more, KnownOffsets { is_gapless, ..KnownOffsets::first() }),
        };
        self.set_lane(id, Some(extended));
    }

    /// Returns the first message of a lane, or `None` if the index has not found it yet.
    pub(in crate::core::ledger) fn lane_head(
        &mut self,
        queue: u32,
        id: LaneId,
        reader: &mut dyn MessageReader,
    ) -> Option<u64> {
        let (lane, known) = self.lanes.by_id.get(&id)?;
        if !known.distances.is_empty() || lane.from == lane.last {
            return Some(lane.from);
        }
        self.search_lane(queue, (id, *lane), reader)
    }

    /// Sets a lane, moved up to its first message or as far as the index has come.
    fn search_lane(
        &mut self,
        queue: u32,
        (id, lane): (LaneId, Lane),
        reader: &mut dyn MessageReader,
    ) -> Option<u64> {
        let property = self.lanes.property?;
        let offsets = lane.from..lane.last + 1;
        let found = match lane.from == lane.last {
            true => NextOfKey::NotBefore(lane.last),
            false => reader.next_of_key(queue, property.as_str(), id.key, offsets, KNOWN_MAX),
        };
        let (from, known) = match found {
            NextOfKey::At(first, following) => {
                let mut known = KnownOffsets::first();
                following.into_iter().fold(first, |previous, next| {
                    known.push(first, previous, next);
                    next
                });
                (first, known)
            }
            NextOfKey::NotBefore(offset) if offset >= lane.last => {
                (lane.last, KnownOffsets::first())
            }
            NextOfKey::NotBefore(offset) => (offset.max(lane.from), KnownOffsets::default()),
        };
        let head = (!known.distances.is_empty()).then_some(from);
        self.set_lane(id, Some((starting_at(lane, from), known)));
        head
    }

    /// Removes the message that [`Queue::lane_head`] has returned.
    pub(in crate::core::ledger) fn pass_lane_head(
        &mut self,
        queue: u32,
        id: LaneId,
        reader: &mut dyn MessageReader,
    ) {
        let Some((lane, mut known)) = self.lanes.by_id.get(&id).cloned() else { return };
        if lane.from == lane.last {
            return self.set_lane(id, None);
        }
        let rest = Lane { from: lane.from + 1, count: (lane.count - 1).max(1), ..lane };
        match known.pass() {
            Some(distance) => {
                self.set_lane(id, Some((starting_at(rest, lane.from + distance), known)));
            }
            // The group's position should not stay at a message of another key.
            None => _ = self.search_lane(queue, (id, rest), reader),
        }
    }

    /// Turns the lowest message of all lanes into a deferred row, and returns its offset.
    pub(in crate::core::ledger) fn defer_from_lanes(
        &mut self,
        queue: u32,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> Option<u64> {
        loop {
            let (from, id) = self.lanes.lowest()?;
            if self.lane_head(queue, id, reader)? != from {
                continue;
            }
            let is_ordered = self.order().is_some();
            let order_group = is_ordered.then(|| self.order_group_of(queue, from, reader));
            if reader.is_waiting() {
                return None;
            }
            let lease = Lease::DEFERRED.with_order_group(order_group);
            self.put(from, lease);
            changes.push(LedgerChange::Put(queue, from, lease));
            self.pass_lane_head(queue, id, reader);
            return Some(from);
        }
    }

    /// Marks the lanes' messages below `min` as done.
    pub(in crate::core::ledger) fn raise_lanes(
        &mut self,
        queue: u32,
        min: u64,
        changes: &mut Vec<LedgerChange>,
    ) {
        while let Some((_, id)) = self.lanes.lowest().filter(|(from, _)| *from < min) {
            let rest = self.lanes.get(id).filter(|lane| lane.last >= min).map(|lane| {
                let count = share_from(lane, min).max(1);
                (Lane { from: min, count, ..*lane }, KnownOffsets::default())
            });
            self.set_lane(id, rest);
        }
        self.lanes.flush(queue, changes);
    }

    fn set_lane(&mut self, id: LaneId, new: Option<(Lane, KnownOffsets)>) {
        let is_by_group = self.lanes.are_by(SHARDING_KEY);
        let lanes = &mut self.lanes;
        let (new, old) = match new {
            Some(new) => (Some(new.0), lanes.by_id.insert(id, new)),
            None => (None, lanes.by_id.remove(&id)),
        };
        let old = old.map(|(lane, _)| lane);
        lanes.dirty.entry(id).or_insert(old.is_some());
        let [(old_from, old_count), (new_from, new_count)] =
            [old, new].map(|lane| lane.map_or((None, 0), |lane| (Some(lane.from), lane.count)));
        if old_from != new_from {
            lanes.skipped.pass(id, new_from);
            old_from.inspect(|from| _ = lanes.by_offset.remove(&(*from, id)));
            lanes.by_offset.extend(new_from.map(|from| (from, id)));
        }
        if size_class(old_count) != size_class(new_count) {
            if let Some(class) = size_class(old_count) {
                lanes.by_size.remove(&(class, id));
            }
            lanes.by_size.extend(size_class(new_count).map(|class| (class, id)));
        }
        lanes.messages = lanes.messages - old_count + new_count;
        if lanes.by_id.is_empty() {
            lanes.property = None;
        }
        if let Some(changed) = self.changed.as_mut().filter(|_| old.is_some() != new.is_some()) {
            changed.lanes.insert(id.key);
        }
        let now_ms = self.clock_ms();
        if let Some(order) = self.order_mut().filter(|_| is_by_group) {
            order.count_lane(id.order_group, (old_count, new_count), now_ms);
        }
    }
}

fn size_class(messages: u64) -> Option<u32> {
    (messages / 4).checked_ilog2()
}

/// Returns a lane that is known to have no message before `from`.
fn starting_at(lane: Lane, from: u64) -> Lane {
    Lane { from, count: lane.count.min(lane.last - from + 1), ..lane }
}

/// Estimates the messages of a lane from `offset` on, as if they were spread evenly.
fn share_from(lane: &Lane, offset: u64) -> u64 {
    let span = |from: u64| (u128::from(lane.last) + 1).saturating_sub(u128::from(from));
    let share = u128::from(lane.count) * span(offset.max(lane.from)) / span(lane.from).max(1);
    u64::try_from(share).unwrap_or(lane.count)
}

impl Ledger {
    /// Adds (queue, row) pairs in the order of their keys, after [`Ledger::restore`].
    ///
    /// Returns the deletions of the rows that an interrupted reset has left.
    pub fn restore_lanes(
        &mut self,
        rows: impl IntoIterator<Item = (u32, LaneRow)>,
    ) -> Vec<LedgerChange> {
        let mut void = Vec::new();
        for (id, row) in rows {
            match (self.queues.get_mut(&id), row) {
                (Some(queue), LaneRow::Property(name)) => queue.lanes.stored_property = Some(name),
                (Some(queue), LaneRow::Lane(lane_id, lane))
                    if queue.lanes.stored_property.is_some() && lane.last < queue.progress.next =>
                {
                    queue.lanes.property = queue.lanes.stored_property;
                    queue.set_lane(lane_id, Some((lane, KnownOffsets::default())));
                    queue.lanes.dirty.clear();
                }
                (None, LaneRow::Property(_)) => void.push(LedgerChange::LaneProperty(id, None)),
                (_, LaneRow::Lane(lane_id, _)) => void.push(LedgerChange::Lane(id, lane_id, None)),
            }
        }
        void
    }

    /// Returns the rows of all lanes as (queue, row), in the order of their keys.
    pub fn lane_rows(&self) -> impl Iterator<Item = (u32, LaneRow)> {
        self.queues.iter().flat_map(|(id, queue)| {
            let lanes = queue.lanes.iter().map(|(id, lane)| LaneRow::Lane(id, *lane));
            let rows = queue.lanes.property.map(LaneRow::Property).into_iter().chain(lanes);
            rows.map(|row| (*id, row))
        })
    }

    /// Returns the offset below which no message is unread or in a lane; 0 for a new queue.
    #[must_use]
    pub fn first_unread(&self, queue: u32) -> u64 {
        let first = |it: &Queue| it.lanes.lowest().map_or(it.progress.next, |(from, _)| from);
        self.queues.get(&queue).map_or(0, first)
    }

    /// Returns the number of a queue's messages that wait in lanes.
    #[must_use]
    pub fn in_lanes(&self, queue: u32) -> u64 {
        self.queues.get(&queue).map_or(0, |queue| queue.lanes.jobs())
    }

    /// Estimates how many of them lie below `offset`. Scans every lane.
    #[must_use]
    pub fn in_lanes_below(&self, queue: u32, offset: u64) -> u64 {
        let Some(Queue { lanes, .. }) = self.queues.get(&queue) else { return 0 };
        let all: u64 = lanes.iter().map(|(_, lane)| lane.count - share_from(lane, offset)).sum();
        all.saturating_sub(lanes.skipped.below(offset)).min(lanes.jobs())
    }

    /// Returns the property, the hash of its value and the offsets of each lane of a queue.
    pub(in crate::core) fn lane_spans(&self, queue: u32) -> Vec<(PropertyName, u64, Range<u64>)> {
        let Some(Queue { lanes, .. }) = self.queues.get(&queue) else { return Vec::new() };
        let Some(property) = lanes.property else { return Vec::new() };
        lanes.iter().map(|(id, lane)| (property, id.key, lane.from..lane.last + 1)).collect()
    }

    /// Returns the fairness key by which a queue has lanes, if it has any.
    pub(in crate::core) fn fair_lane_property(&self, queue: u32) -> Option<PropertyName> {
        let lanes = &self.queues.get(&queue)?.lanes;
        lanes.lowest()?;
        if lanes.are_by(SHARDING_KEY) { None } else { lanes.property }
    }

    /// Like [`Ledger::is_in_lane`], for a message whose value of that key is known.
    pub(in crate::core) fn is_in_fair_lane(&self, queue: u32, offset: u64, key: u64) -> bool {
        let id = LaneId { order_group: NO_GROUP, key };
        let lane = self.queues.get(&queue).and_then(|queue| queue.lanes.get(id));
        lane.is_some_and(|lane| (lane.from..=lane.last).contains(&offset))
    }

    /// Returns whether a message without an open row waits in a lane, and so is not done.
    pub fn is_in_lane(&self, queue: u32, offset: u64, reader: &mut dyn MessageReader) -> bool {
        self.queues.get(&queue).is_some_and(|it| it.lanes.contains(queue, offset, reader))
    }
}

//! Selects and leases the messages of one pop.

use std::collections::BTreeMap;
use std::ops::Range;

use waybill_protocol::message::properties::SHARDING_KEY;

use super::lanes::LANES_MAX;
use super::queue::Queue;
use super::types::{
    ChangedBy, Choice, HolderLoad, Lane, LaneId, Lease, LeasedBatch, LeasedMessage, LedgerChange,
    MAX_COUNT, MAX_MS, PopArgs, Progress, PropertyName, Source, Verdict,
};
use super::{Ledger, takeable};

/// One in this many pops tries new messages before expired leases.
const NEW_FIRST_EVERY: u64 = 4;
/// Beyond this many open rows, the blocked messages of a message group wait in a lane.
const GROUP_ROWS_MAX: usize = 64;

#[derive(Clone, Copy)]
enum ScanKind {
    Expired = 0,
    New = 1,
}

/// The state of a pop in progress.
pub(super) struct PopScan<'a> {
    pub(super) args: &'a PopArgs,
    pub(super) source: &'a mut dyn Source,
    pub(super) changes: &'a mut Vec<LedgerChange>,
    max: usize,
    number: u64,
    now: i64,
    deadline: i64,
    /// Runs ahead of the clock if a message was already delivered in this millisecond.
    pop_time: i64,
    pub(super) taken: Vec<(u32, u64, Lease)>,
    dead: Vec<LeasedMessage>,
    load: HolderLoad,
    examined: usize,
    pub(super) stopped: bool,
    pub(super) more: bool,
    limited: bool,
    pub(super) key_limited: bool,
}

impl Ledger {
    /// Leases up to `args.max` messages under one pop time.
    pub fn pop(
        &mut self,
        args: &PopArgs,
        source: &mut dyn Source,
        changes: &mut Vec<LedgerChange>,
    ) -> LeasedBatch {
        self.pop_with(args, &Choice::PLAIN, source, changes)
    }

    /// Like [`Ledger::pop`], within limits, by priority or by fair shares.
    pub fn pop_with(
        &mut self,
        args: &PopArgs,
        choice: &Choice<'_>,
        source: &mut dyn Source,
        changes: &mut Vec<LedgerChange>,
    ) -> LeasedBatch {
        let now = self.tick(args.now_ms);
        self.find_groups(source);
        self.refresh_queues(now, args.queues.clone(), source);
        self.pops += 1;
        let mut pop = PopScan {
            args,
            source,
            changes,
            max: args.max,
            number: self.pops,
            now,
            deadline: now + args.invisible_ms.clamp(1, MAX_MS),
            pop_time: now,
            taken: Vec::with_capacity(args.max.min(64)),
            dead: Vec::new(),
            load: HolderLoad::ANY,
            examined: 0,
            stopped: false,
            more: false,
            limited: false,
            key_limited: false,
        };
        if pop.is_repetition(&self.queues) {
            for id in args.queues.clone() {
                if let Some(queue) = self.queues.get_mut(&id) {
                    pop.take_again(id, queue);
                }
            }
        }
        if !pop.taken.is_empty() {
            return self.finish(pop);
        }
        pop.max = args.max.min(choice.max);
        let is_plain =
            choice.priority_factor.is_none() && !(choice.is_fair && self.shares.is_some());
        if self.has_suspects() || args.elsewhere.max < usize::MAX {
            pop.load = args.elsewhere.and(self.load_of(now, args.holder, args.max_attempts));
            if self.is_reserved(now, args, pop.load) {
                return self.finish(pop);
            }
            for id in args.queues.clone().filter(|_| is_plain) {
                if let Some(queue) = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed()) {
                    pop.take_suspects(id, queue);
                }
            }
        }
        if !is_plain {
            self.choose(&mut pop, choice);
            return self.finish(pop);
        }
        // Always end with new messages: dead letters may have freed capacity under the in-flight
        // limit.
        let passes: &[ScanKind] = if self.pops.is_multiple_of(NEW_FIRST_EVERY) {
            &[ScanKind::New, ScanKind::Expired, ScanKind::New]
        } else {
            &[ScanKind::Expired, ScanKind::New]
        };
        for (pass_index, kind) in passes.iter().enumerate() {
            self.pass(pass_index, *kind, &mut pop);
        }
        self.finish(pop)
    }

    /// Looks up the message groups of rows leased while consumption was unordered.
    pub(super) fn find_groups(&mut self, source: &mut dyn Source) {
        if self.groupless.is_empty() {
            return;
        }
        let mut rows = std::mem::take(&mut self.groupless).into_iter();
        while let Some((id, offset)) = rows.next() {
            let Some(queue) = self.queues.get_mut(&id) else { continue };
            if queue.get(offset).is_none_or(|lease| lease.order_group.is_some()) {
                continue;
            }
            let group = queue.order_group_of(id, offset, source);
            if source.is_waiting() {
                self.groupless = std::iter::once((id, offset)).chain(rows).collect();
                return;
            }
            if let Some((mut lease, _)) = queue.remove(offset) {
                lease.order_group = Some(group);
                queue.put(offset, lease);
            }
        }
    }

    /// Adds unknown queues and updates the bounds and clock of each.
    pub(super) fn refresh_queues(&mut self, now: i64, queues: Range<u32>, source: &mut dyn Source) {
        for id in queues {
            let (min, end) = source.bounds(id);
            let ordered = self.ordered;
            let queue = self.queues.entry(id).or_insert_with(|| {
                let mut queue =
                    Queue::new(Progress { next: source.start(id), pop_floor_ms: 0 }, ordered);
                queue.dirty = true;
                queue
            });
            queue.end = end;
            queue.advance(now);
            if queue.progress.next < min {
                queue.progress.next = min;
                queue.dirty = true;
            }
        }
    }

    fn pass(&mut self, pass_index: usize, kind: ScanKind, pop: &mut PopScan<'_>) {
        let Range { start: first, end } = pop.args.queues;
        let count = end.saturating_sub(first);
        let mut start = 0;
        if count > 1
            && let Some(cursor) =
                self.cursors.get_mut(kind as usize).and_then(|cursors| cursors.get_mut(pass_index))
        {
            start = *cursor % count;
            *cursor = start + 1;
        }
        for id in (first + start..end).chain(first..first + start) {
            if !pop.wants_more() {
                return;
            }
            if let Some(queue) = self.queues.get_mut(&id).filter(|queue| !queue.is_claimed()) {
                match kind {
                    ScanKind::New => pop.take_new(id, queue),
                    ScanKind::Expired => pop.take_open(id, queue),
                }
            }
        }
    }

    fn finish(&mut self, pop: PopScan<'_>) -> LeasedBatch {
        let mut popped = LeasedBatch {
            pop_time_ms: pop.pop_time,
            invisible_ms: pop.deadline - pop.pop_time,
            messages: Vec::with_capacity(pop.taken.len()),
            dead: pop.dead,
            rest: 0,
            more: pop.more,
            limited: pop.limited,
            key_limited: pop.key_limited,
            leases_max: Some(pop.load.max).filter(|max| *max < usize::MAX),
        };
        for (id, offset, mut lease) in pop.taken {
            if pop.pop_time != lease.pop_time_ms {
                lease.pop_time_ms = pop.pop_time;
                lease.invisible_ms = popped.invisible_ms;
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.last_pop_ms = queue.last_pop_ms.max(pop.pop_time);
                    queue.put(offset, lease);
                }
            }
            pop.changes.push(LedgerChange::Put(id, offset, lease));
            popped.messages.push(LeasedMessage::new(id, offset, &lease));
        }
        for id in pop.args.queues.clone() {
            if let Some(queue) = self.queues.get_mut(&id) {
                if std::mem::take(&mut queue.dirty) {
                    pop.changes.push(LedgerChange::Progress(id, queue.progress));
                }
                queue.lanes.flush(id, pop.changes);
                popped.rest = popped.rest.saturating_add(takeable(
                    queue,
                    queue.end.saturating_sub(queue.progress.next),
                    pop.args.in_flight_max,
                ));
            }
        }
        popped
    }
}

impl PopScan<'_> {
    pub(super) fn wants_more(&self) -> bool {
        !self.stopped && self.taken.len() + self.dead.len() < self.max && self.may_hold_more()
    }

    /// Returns whether this may be a retry of a receive whose response was lost.
    ///
    /// If the client has changed one of those leases, the response must have arrived.
    fn is_repetition(&self, queues: &BTreeMap<u32, Queue>) -> bool {
        let PopArgs { attempt, holder, .. } = *self.args;
        let by_client = |by: ChangedBy| matches!(by, ChangedBy::Client | ChangedBy::Extension);
        let was_received = |queue: &Queue| {
            queue
                .of_attempt(attempt)
                .any(|(_, lease)| lease.holder == holder && by_client(lease.changed_by))
        };
        attempt != 0
            && holder != 0
            && !self.args.queues.clone().filter_map(|id| queues.get(&id)).any(was_received)
    }

    /// Repeats the result of an earlier receive with the same attempt id and holder.
    ///
    /// The attempt count stays, but handles are new, as requests with the old ones may still
    /// arrive.
    fn take_again(&mut self, id: u32, queue: &mut Queue) {
        let PopArgs { attempt, holder, .. } = *self.args;
        // Retries come quickly. Expired leases count as ordinary redeliveries; otherwise a stuck
        // client would receive them forever.
        let same = |lease: &Lease| lease.holder == holder && lease.is_live(self.now);
        let taken: Vec<(u64, Lease)> = queue
            .of_attempt(attempt)
            .filter(|(_, lease)| same(lease))
            .map(|(at, lease)| (at, *lease))
            .collect();
        for (offset, lease) in taken {
            let blocked = |group| {
                queue.order().is_some_and(|order| order.blocks_row(group, self.number, offset))
            };
            if lease.order_group.is_some_and(blocked) {
                continue;
            }
            if !self.wants_more() {
                return;
            }
            if self.examine(id, offset) == Verdict::Deliver {
                self.take(id, queue, offset, Lease { uncounted: true, ..lease });
            }
        }
    }

    /// Leases the open rows that are available.
    #[inline]
    pub(super) fn take_open(&mut self, id: u32, queue: &mut Queue) {
        match queue.order() {
            Some(_) => self.take_groups(id, queue),
            None => self.take_expired(id, queue),
        }
    }

    /// Redelivers expired leases, oldest deadline first.
    fn take_expired(&mut self, id: u32, queue: &mut Queue) {
        let mut cursor = None;
        while self.has_capacity(queue) {
            let Some(row) = queue.next_expired(cursor) else { return };
            cursor = Some(row);
            self.redeliver(id, queue, row.1);
        }
    }

    /// Leases rows of available message groups, each from its first row onwards.
    fn take_groups(&mut self, id: u32, queue: &mut Queue) {
        let mut cursor = None;
        while self.has_capacity(queue) {
            let Some(group) = queue.order().and_then(|order| order.next_available(cursor)) else {
                return;
            };
            cursor = Some(group);
            let mut row = None;
            while self.has_capacity(queue) {
                row = queue.order().and_then(|order| order.next_row(group.1, row));
                let Some(offset) = row else {
                    self.take_group_lanes(id, queue, group.1);
                    break;
                };
                if !self.redeliver(id, queue, offset) {
                    break;
                }
            }
        }
    }

    /// Leases the messages that follow a group's rows, all of which are in this pop.
    fn take_group_lanes(&mut self, id: u32, queue: &mut Queue, group: u32) {
        if queue.ordered_lane_messages() == 0
            || queue.order().is_some_and(|order| order.retries(group, self.number))
        {
            return;
        }
        while queue.lanes.of_group(group).is_some_and(|lane| self.take_from_lane(id, queue, lane)) {
        }
    }

    /// Leases or ends the first message of a lane. Returns `false` if the lane is unchanged.
    pub(super) fn take_from_lane(&mut self, id: u32, queue: &mut Queue, lane: LaneId) -> bool {
        if !self.wants_more() || self.is_full(queue) {
            return false;
        }
        let Some(offset) = queue.lane_head(id, lane, self.source) else {
            (self.more, self.stopped) = (true, true);
            return false;
        };
        match self.examine(id, offset) {
            Verdict::Stop => return false,
            Verdict::Filtered | Verdict::Gone => {}
            Verdict::Deliver => {
                let order_group = queue.order().map(|_| lane.order_group);
                self.take(id, queue, offset, Lease { order_group, ..Lease::DEFERRED });
            }
        }
        queue.pass_lane_head(id, lane, self.source);
        true
    }

    /// Empties lanes that no longer serve a purpose, oldest message first.
    #[cold]
    fn drain_lanes(&mut self, id: u32, queue: &mut Queue) {
        while queue.lanes.messages > 0 && self.wants_more() && !self.is_full(queue) {
            let is_within_scan = self.examined < self.args.scan_max;
            let next =
                is_within_scan.then(|| queue.defer_from_lanes(id, self.source, self.changes));
            let Some(offset) = next.flatten() else {
                (self.more, self.stopped) = (true, true);
                return;
            };
            let group = queue.get(offset).and_then(|lease| lease.order_group);
            match queue.order().zip(group).is_none_or(|(order, group)| order.is_next(group, offset))
            {
                true => _ = self.redeliver(id, queue, offset),
                false => self.examined += 1,
            }
        }
    }

    /// Returns whether the in-flight limit keeps unread messages back, and records that.
    #[inline(always)]
    fn is_full(&mut self, queue: &mut Queue) -> bool {
        if !queue.is_full(self.args.in_flight_max) {
            return false;
        }
        queue.limited = true;
        self.limited = true;
        true
    }

    /// Leases unread messages.
    pub(super) fn take_new(&mut self, id: u32, queue: &mut Queue) {
        if queue.unordered_lane_messages() > 0 {
            self.drain_lanes(id, queue);
            if queue.lanes.messages > 0 {
                return;
            }
        }
        while self.wants_more() && queue.progress.next < queue.end {
            if self.is_full(queue) {
                return;
            }
            let offset = queue.progress.next;
            match self.examine(id, offset) {
                Verdict::Stop => return,
                Verdict::Filtered | Verdict::Gone => {}
                Verdict::Deliver => self.take_or_defer(id, queue, offset),
            }
            queue.progress.next += 1;
            queue.dirty = true;
        }
    }

    fn take_or_defer(&mut self, id: u32, queue: &mut Queue, offset: u64) {
        let mut lease = Lease::DEFERRED;
        if queue.order().is_some() {
            let group = queue.order_group_of(id, offset, self.source);
            lease.order_group = Some(group);
            if queue.order().is_some_and(|order| order.blocks(group, self.number)) {
                if !self.add_to_lane(id, queue, offset, group) {
                    queue.put(offset, lease);
                    self.changes.push(LedgerChange::Put(id, offset, lease));
                }
                return self.source.discard(id, offset);
            }
        }
        self.take(id, queue, offset, lease);
    }

    /// Leaves a blocked message to its group's lane. Returns `false` if it should get a row.
    fn add_to_lane(&mut self, id: u32, queue: &mut Queue, offset: u64, order_group: u32) -> bool {
        let is_long = queue.order().is_some_and(|order| order.rows(order_group) >= GROUP_ROWS_MAX);
        let may_begin = (is_long || queue.has_many_deferred(self.args.in_flight_max))
            && queue.lanes.len() < LANES_MAX;
        if !may_begin && queue.lanes.of_group(order_group).is_none() {
            return false;
        }
        let key = self.source.key(id, offset, SHARDING_KEY);
        let Some((key, property)) = key.zip(PropertyName::new(SHARDING_KEY)) else { return false };
        let lane = Lane { from: offset, last: offset, count: 1 };
        queue.extend_lane(property, LaneId { order_group, key }, lane);
        true
    }

    /// Redelivers or ends an open row. Returns `false` if the row is unchanged.
    pub(super) fn redeliver(&mut self, id: u32, queue: &mut Queue, offset: u64) -> bool {
        let Some(lease) = queue.get(offset).copied() else { return false };
        let exhausted = lease.is_exhausted(self.args.max_attempts);
        let allowed = if exhausted { self.args.dead_letter } else { self.may_hold(&lease) };
        if !allowed {
            return false;
        }
        // First deliveries in a message group wait until its failed messages are done.
        let is_retrying =
            |group| queue.order().is_some_and(|order| order.retries(group, self.number));
        if !lease.has_failed() && lease.order_group.is_some_and(is_retrying) {
            return false;
        }
        match self.examine(id, offset) {
            Verdict::Stop => return false,
            Verdict::Deliver if !exhausted => {
                self.take(id, queue, offset, lease);
                return true;
            }
            Verdict::Deliver => {
                self.source.failed(self.now, id, offset, &lease);
                self.dead.push(LeasedMessage::dead(id, offset, &lease, self.args.max_attempts));
            }
            Verdict::Filtered | Verdict::Gone => {}
        }
        queue.remove(offset);
        self.changes.push(LedgerChange::Delete(id, offset));
        true
    }

    #[inline(always)]
    fn take(&mut self, id: u32, queue: &mut Queue, offset: u64, before: Lease) {
        if !before.is_deferred() {
            self.source.failed(self.now, id, offset, &before);
        }
        self.pop_time = self.pop_time.max(before.pop_time_ms.max(queue.progress.pop_floor_ms) + 1);
        let lease = Lease {
            pop_time_ms: self.now,
            invisible_ms: self.deadline - self.now,
            first_pop_ms: if before.is_deferred() { self.now } else { before.first_pop_ms },
            attempts: (before.counted() + 1).min(MAX_COUNT),
            changes: 0,
            renewals: 0,
            changed_by: ChangedBy::Unknown,
            holder: self.args.holder,
            order_group: before.order_group,
            uncounted: false,
            attempt_id_hash: self.args.attempt,
            deaths: before.deaths,
            lethal: before.lethal,
            client_chose_duration: self.args.named,
        };
        queue.put(offset, lease);
        queue.last_pop_ms = queue.last_pop_ms.max(self.now);
        if let (Some(order), Some(group)) = (queue.order_mut(), lease.order_group) {
            order.mark_taken(group, self.number, before.has_failed());
        }
        self.limit_load(&before);
        self.taken.push((id, offset, lease));
    }

    pub(super) fn has_capacity(&mut self, queue: &mut Queue) -> bool {
        let has_capacity = queue.in_flight() < self.args.in_flight_max;
        queue.limited |= !has_capacity;
        self.limited |= !has_capacity && queue.available_rows() > 0;
        has_capacity && self.wants_more()
    }

    fn examine(&mut self, id: u32, offset: u64) -> Verdict {
        if self.examined >= self.args.scan_max {
            self.more = true;
            self.stopped = true;
            return Verdict::Stop;
        }
        self.examined += 1;
        let verdict = self.source.examine(id, offset);
        self.stopped |= verdict == Verdict::Stop;
        verdict
    }

    /// Leases suspects. This runs first, while an idle client can still take one alone.
    pub(super) fn take_suspects(&mut self, id: u32, queue: &mut Queue) {
        let mut cursor = None;
        while self.has_capacity(queue) {
            let Some(row) = queue.next_suspect(cursor) else { return };
            cursor = Some(row);
            self.redeliver(id, queue, row.1);
        }
    }

    /// Returns whether the holder's load limit allows one more message.
    fn may_hold_more(&self) -> bool {
        self.load.leased + self.taken.len() < self.load.max
    }

    /// Returns whether this message's own limit allows the holder's load.
    fn may_hold(&self, lease: &Lease) -> bool {
        self.load.leased + self.taken.len()
            < lease.load_limit(lease.counted(), self.args.max_attempts)
    }

    /// Lowers the holder's load limit if the newly leased message is a suspect.
    fn limit_load(&mut self, before: &Lease) {
        if before.is_suspect() {
            let max = before.load_limit(before.counted(), self.args.max_attempts);
            self.load.max = self.load.max.min(max);
        }
    }
}

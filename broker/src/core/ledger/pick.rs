//! The one loop that picks messages: a repeated receive, then by level, suspects first.
//!
//! A level is a queue of a topic with priorities, so a retry keeps its level. Any other topic is
//! one level. Within a level, a [`WorkSource`] offers its candidates in its own order.

use std::ops::Range;

use waybill_protocol::blocked::Blocked;
use waybill_schedule::{LevelOrder, Policy};

use super::Ledger;
use super::admission::Allowance;
use super::picker::{Mode, PickRequest, Picker, Precedence, Refusal};
use super::queue::Queue;
use super::reader::MessageReader;
use super::types::{ChangedBy, LeasedBatch, LedgerChange, MessageRef, QueuePosition};

/// Finds a group's waiting messages, and puts them in order. It decides no limit.
pub(in crate::core) trait WorkSource {
    /// Offers the live rows that an earlier try of this receive has leased.
    fn repeat(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>, rows: &[MessageRef]) {
        for row in rows {
            if let Some(queue) = ledger.queues.get_mut(&row.queue)
                && picker.offer_repeated(row.queue, queue, row.offset) == Err(Refusal::Queue)
            {
                return;
            }
        }
    }

    /// Catches up with the topic, before the first level.
    fn prepare(&mut self, _ledger: &mut Ledger, _picker: &mut Picker<'_>) {}

    /// Returns whether this receive could get a row that is due.
    fn reads(&self, _ledger: &Ledger, _row: MessageRef) -> bool {
        true
    }

    /// Offers a suspect that this receive [reads](WorkSource::reads).
    fn offer_suspect(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        row: MessageRef,
    ) -> Result<(), Refusal>;

    /// Offers the retries and new messages of the level that has these queues.
    fn offer(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>, queues: Range<u32>);

    /// Returns an upper bound on the messages that a further pick could lease.
    fn rest(&mut self, ledger: &Ledger, picker: &Picker<'_>) -> u64 {
        let limit = picker.allowance.facts.in_flight_limit();
        let mut rest = 0_u64;
        for (_, queue) in ledger.range(picker.request.queues.clone()) {
            rest = rest.saturating_add(queue.rest(limit, picker.has_retry_backlog(queue)));
        }
        rest
    }
}

impl Ledger {
    /// Leases up to `request.max` messages of a source under one pop time, or only looks for one.
    pub(in crate::core) fn pick_from(
        &mut self,
        source: &mut dyn WorkSource,
        request: &PickRequest,
        allowance: &Allowance,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> LeasedBatch {
        let now_ms = self.tick(request.now_ms);
        self.find_groups(reader);
        let added = self.refresh_queues(now_ms, request.queues.clone(), reader);
        let mut picker = Picker::new(request, allowance, reader, changes, now_ms, self.pops + 1);
        let repeated = self.lost_in_transit(now_ms, request);
        if !repeated.is_empty() {
            source.repeat(self, &mut picker, &repeated);
        }
        if picker.load.granted == 0 {
            self.pick_new(source, &mut picker);
        }
        let rest = source.rest(self, &picker);
        let mut batch = picker.finish(&mut self.queues);
        batch.rest = rest;
        batch.is_group_limited |= rest > 0 && batch.messages.len() >= allowance.messages;
        match request.mode {
            Mode::Lease => {
                self.pops += 1;
                self.is_popped = true;
                self.flush_queues(request.queues.clone(), changes);
            }
            // A question must not decide where the group starts.
            Mode::Notify => self.forget_queues(&added),
        }
        batch
    }

    fn pick_new(&mut self, source: &mut dyn WorkSource, picker: &mut Picker<'_>) {
        let request = picker.request;
        let has_suspects = self.has_suspects();
        if has_suspects || request.holder_outside.max < usize::MAX {
            let max_attempts = picker.allowance.facts.max_attempts;
            let here = self.load_of(picker.now_ms, request.terms.holder, max_attempts);
            picker.load.holder = request.holder_outside.and(here);
            if self.is_reserved(source, picker) {
                picker.batch.note(Blocked::Suspect);
                return;
            }
        }
        source.prepare(self, picker);
        let levels = Levels::of(self, request);
        for index in 0..levels.count {
            if !picker.wants_more() {
                return;
            }
            let (level, queues) = levels.get(index);
            if levels.order.is_some_and(|order| !picker.allowance.before.reaches(order, level)) {
                return;
            }
            let is_first = picker.load.granted == 0;
            picker.level = level;
            if has_suspects {
                // First, while an idle client can still take one alone.
                self.offer_suspects(source, picker, queues.clone());
            }
            source.offer(self, picker, queues);
            if let Some(order) = levels.order
                && is_first
                && picker.load.granted > 0
            {
                self.rotation.advance();
                self.rotation.record_level(order, level);
            }
        }
    }

    fn offer_suspects(
        &mut self,
        source: &mut dyn WorkSource,
        picker: &mut Picker<'_>,
        queues: Range<u32>,
    ) {
        for id in queues {
            let mut cursor = None;
            while let Some((deadline_ms, offset)) = self.next_suspect(source, id, cursor) {
                cursor = Some((deadline_ms, offset));
                let row = MessageRef { queue: id, offset };
                if source.offer_suspect(self, picker, row) == Err(Refusal::Queue) {
                    break;
                }
            }
        }
    }

    /// Returns deadline and offset of the next suspect after `cursor` that the source reads.
    fn next_suspect(
        &self,
        source: &dyn WorkSource,
        id: u32,
        mut cursor: Option<(i64, u64)>,
    ) -> Option<(i64, u64)> {
        let queue = self.queues.get(&id)?;
        loop {
            let (deadline_ms, offset) = queue.next_suspect(cursor)?;
            cursor = Some((deadline_ms, offset));
            if source.reads(self, MessageRef { queue: id, offset }) {
                return cursor;
            }
        }
    }

    /// Returns whether the holder gets nothing new, so that an overdue suspect comes to fit.
    fn is_reserved(&mut self, source: &dyn WorkSource, picker: &Picker<'_>) -> bool {
        let request = picker.request;
        let first_of = |id| Some((self.next_suspect(source, id, None)?, id));
        let oldest = request.queues.clone().filter_map(first_of).min();
        let Some(suspect) = oldest.and_then(|((_, offset), id)| self.get(id, offset)) else {
            return false;
        };
        let max_attempts = picker.allowance.facts.max_attempts;
        let reservation =
            self.reservation(suspect, request.terms.holder, picker.load.holder, max_attempts);
        if let Some(mut reserved) = reservation
            && request.mode == Mode::Lease
        {
            reserved.has_room = picker.allowance.messages > 0;
            self.reserved_holder = Some(reserved);
        }
        reservation.is_some()
    }

    /// Returns the rows that an earlier try of this receive leased, if its response was lost.
    ///
    /// A try whose caller has hung up goes on waiting here. When it wakes, leases with its id belong
    /// to the later try, whose worker runs them. Taking those would get them released.
    fn lost_in_transit(&self, now_ms: i64, request: &PickRequest) -> Vec<MessageRef> {
        let terms = &request.terms;
        let mut rows = Vec::new();
        if terms.attempt == 0 || terms.holder == 0 || request.has_waited {
            return rows;
        }
        for (id, queue) in self.range(request.queues.clone()) {
            for (offset, lease) in queue.of_attempt(terms.attempt) {
                if lease.holder != terms.holder {
                    continue;
                }
                // If the client has changed one of the leases, the response must have arrived.
                if matches!(lease.changed_by, ChangedBy::Client | ChangedBy::Extension) {
                    return Vec::new();
                }
                // Retries come quickly. A stuck client would receive expired leases forever.
                if lease.is_live(now_ms) {
                    rows.push(MessageRef { queue: *id, offset });
                }
            }
        }
        rows
    }

    /// Looks up the message groups of rows leased while consumption was unordered.
    pub(super) fn find_groups(&mut self, reader: &mut dyn MessageReader) {
        if self.groupless.is_empty() {
            return;
        }
        let mut rows = std::mem::take(&mut self.groupless).into_iter();
        while let Some((id, offset)) = rows.next() {
            let Some(queue) = self.queues.get_mut(&id) else { continue };
            if queue.get(offset).is_none_or(|lease| lease.order_group.is_some()) {
                continue;
            }
            let group = queue.order_group_of(id, offset, reader);
            if reader.is_waiting() {
                self.groupless = std::iter::once((id, offset)).chain(rows).collect();
                return;
            }
            if let Some((lease, _)) = queue.remove(offset) {
                queue.put(offset, lease.with_order_group(Some(group)));
            }
        }
    }

    /// Updates the bounds and clock of each queue. Adds the unknown ones, and returns them.
    pub(super) fn refresh_queues(
        &mut self,
        now_ms: i64,
        queues: Range<u32>,
        reader: &mut dyn MessageReader,
    ) -> Vec<u32> {
        let ordered = self.ordered;
        let mut added = Vec::new();
        self.has_expired = false;
        for id in queues {
            let (min, end) = reader.bounds(id);
            let queue = self.queues.entry(id).or_insert_with(|| {
                added.push(id);
                let mut queue =
                    Queue::new(QueuePosition { next: reader.start(id), pop_floor_ms: 0 }, ordered);
                queue.dirty = true;
                queue
            });
            queue.end = end;
            queue.advance(now_ms);
            self.has_expired |= queue.expired() > 0;
            if queue.progress.next < min {
                queue.progress.next = min;
                queue.dirty = true;
            }
        }
        added
    }

    /// Removes the queues that [`Ledger::refresh_queues`] has added for a question.
    pub(super) fn forget_queues(&mut self, added: &[u32]) {
        for id in added {
            self.queues.remove(id);
        }
    }

    /// Reports the progress and the lanes that have changed.
    pub(super) fn flush_queues(&mut self, queues: Range<u32>, changes: &mut Vec<LedgerChange>) {
        if queues.is_empty() {
            return;
        }
        for (id, queue) in self.queues.range_mut(queues) {
            if std::mem::take(&mut queue.dirty) {
                changes.push(LedgerChange::Progress(*id, queue.progress));
            }
            queue.lanes.flush(*id, changes);
        }
    }
}

/// The levels of one pick, in the order in which it serves them.
struct Levels {
    queues: Range<u32>,
    count: u32,
    /// Absent if all queues are one level.
    order: Option<LevelOrder>,
    /// The first level of a pick that does not follow priority.
    first: u32,
}

impl Levels {
    fn of(ledger: &Ledger, request: &PickRequest) -> Self {
        let Range { start, end } = request.queues;
        let Precedence { priority_factor, levels, .. } = request.precedence;
        if priority_factor.is_none() {
            return Self { queues: start..end, count: 1, order: None, first: 0 };
        }
        let policy = Policy { priority_factor, is_fair: ledger.shares.is_some() };
        let order = levels.unwrap_or_else(|| ledger.rotation.order(policy).levels);
        let first = match order {
            LevelOrder::From(first) => first,
            LevelOrder::HighestFirst | LevelOrder::Separate => ledger.rotation.next_level(),
        };
        let first = first.clamp(start, end.max(start));
        Self { queues: start..end, count: end.saturating_sub(start), order: Some(order), first }
    }

    /// Returns a level and its queues. `index` is below `count`.
    fn get(&self, index: u32) -> (u32, Range<u32>) {
        let Range { start, end } = self.queues;
        let level = match self.order {
            None => return (0, start..end),
            Some(LevelOrder::HighestFirst) => end - 1 - index,
            Some(_) => start + (self.first - start + index) % self.count,
        };
        (level, level..level + 1)
    }
}

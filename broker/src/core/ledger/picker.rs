//! The state of one pick, through which every candidate passes: admit, examine, lease.

use std::collections::BTreeMap;
use std::ops::Range;

use waybill_protocol::blocked::Blocked;
use waybill_schedule::{Age, LevelOrder};

use super::admission::{Allowance, Candidate, Load, Successor, permits_order};
use super::lease::LeaseTerms;
use super::queue::Queue;
use super::reader::{MessageReader, Verdict};
use super::types::{HolderLoad, LaneId, Lease, LeasedBatch, LeasedMessage, LedgerChange, MAX_MS};

/// The purpose of a pick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Lease messages.
    Lease,
    /// Stop at the first admitted candidate. This writes nothing and moves no rotation.
    Notify,
}

/// A request for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PickRequest {
    /// The current time.
    pub now_ms: i64,
    /// Whether to lease, or only to ask.
    pub mode: Mode,
    /// The queues to scan.
    pub queues: Range<u32>,
    /// Maximum number of deliveries and dead letters combined.
    pub max: usize,
    /// Maximum number of messages to examine.
    pub scan_max: usize,
    /// The terms of the new leases.
    pub terms: LeaseTerms,
    /// The holder's load outside this ledger.
    pub holder_outside: HolderLoad,
    /// The order among levels and keys.
    pub precedence: Precedence,
    /// Whether the poll has waited since it arrived, and so repeats no earlier response.
    pub has_waited: bool,
}

/// Orders the messages of a pick. The default suits a topic without levels on one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Precedence {
    /// If queues are levels, the percentage of pops that begin with the highest.
    pub priority_factor: Option<u32>,
    /// The order of those levels, if a sidecar decides it for all brokers.
    pub levels: Option<LevelOrder>,
    /// Whether to deliver although messages have yet to be assigned to their keys.
    pub is_hurried: bool,
    /// Whether unread messages go before due rows, if a sidecar decides that for all brokers.
    pub new_first: Option<bool>,
}

/// Proof that admission has passed a candidate. No lease is made without one.
pub(in crate::core) struct Permit(());

/// The reach of a refusal, which tells a work source where to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Refusal {
    /// Another message of the queue may pass.
    Message,
    /// No message of this kind in this queue will pass.
    Queue,
}

/// A pick in progress.
pub(in crate::core) struct Picker<'a> {
    pub(super) request: &'a PickRequest,
    pub(super) allowance: &'a Allowance,
    pub(in crate::core) reader: &'a mut dyn MessageReader,
    pub(super) changes: &'a mut Vec<LedgerChange>,
    /// The number of this pop in its ledger.
    pub(super) number: u64,
    pub(super) now_ms: i64,
    pub(super) load: Load,
    /// The level that is being served.
    pub(super) level: u32,
    pub(super) batch: LeasedBatch,
    terms: LeaseTerms,
    leases: Vec<(u32, u64, Lease)>,
    /// The deliveries and dead letters that may follow; 0 once the pick has stopped.
    wanted: usize,
    examined: usize,
}

impl<'a> Picker<'a> {
    pub(super) fn new(
        request: &'a PickRequest,
        allowance: &'a Allowance,
        reader: &'a mut dyn MessageReader,
        changes: &'a mut Vec<LedgerChange>,
        now_ms: i64,
        number: u64,
    ) -> Self {
        let invisible_ms = request.terms.invisible_ms.clamp(1, MAX_MS);
        Self {
            request,
            allowance,
            reader,
            changes,
            number,
            now_ms,
            load: Load { granted: 0, holder: HolderLoad::ANY, key: None },
            level: 0,
            batch: LeasedBatch { pop_time_ms: now_ms, ..LeasedBatch::default() },
            terms: LeaseTerms { invisible_ms, ..request.terms },
            leases: Vec::with_capacity(request.max.min(64)),
            wanted: request.max,
            examined: 0,
        }
    }

    pub(in crate::core) fn wants_more(&self) -> bool {
        self.wanted > 0
    }

    /// Returns the number of leases so far.
    pub(in crate::core) fn granted(&self) -> usize {
        self.load.granted
    }

    /// Returns an upper bound on the leases that may follow.
    pub(in crate::core) fn wanted(&self) -> usize {
        self.wanted.min(self.allowance.messages.saturating_sub(self.load.granted))
    }

    pub(in crate::core) fn stop(&mut self) {
        self.wanted = 0;
    }

    /// Returns the next job of a key on the other brokers, at the level that is being served.
    pub(super) fn cutoff(&self, key: u64) -> Option<Age> {
        self.allowance.before.age(self.level, key)
    }

    /// Asks admission about one more delivery to a fairness key.
    pub(super) fn permits_key_delivery(&self, key: u64) -> Result<(), Blocked> {
        let granted = self.batch.keys.iter().filter(|it| **it == key).count();
        self.allowance.permits_key_delivery(key, granted)
    }

    /// Counts a new lease against the rate of its key.
    pub(super) fn charge_key(&mut self, key: u64) {
        if self.allowance.facts.limits.key_rate.is_some() {
            self.batch.keys.push(key);
        }
    }

    /// Returns whether a queue delivers only retries, as it has too many.
    pub(in crate::core) fn has_retry_backlog(&self, queue: &Queue) -> bool {
        self.allowance.facts.retry_backlog_of(queue).is_some()
    }

    /// Asks for another pick even if this one finds nothing.
    pub(in crate::core) fn scan_on(&mut self) {
        self.batch.more = true;
    }

    /// Asks admission about a candidate, and records the answer.
    pub(in crate::core) fn admit(
        &mut self,
        queue: &mut Queue,
        candidate: Candidate<'_>,
    ) -> Result<Permit, Refusal> {
        self.check(queue, candidate)?;
        if matches!(self.request.mode, Mode::Notify) {
            self.batch.available_level = Some(self.level);
            self.stop();
            return Err(Refusal::Queue);
        }
        Ok(Permit(()))
    }

    /// Like [`Picker::admit`], for a source that would rather not look up a candidate in vain.
    pub(in crate::core) fn check(
        &mut self,
        queue: &mut Queue,
        candidate: Candidate<'_>,
    ) -> Result<(), Refusal> {
        if !self.wants_more() {
            return Err(Refusal::Queue);
        }
        match self.allowance.permits(queue, candidate, &self.load) {
            Ok(()) => Ok(()),
            Err(reason) => Err(self.refuse(queue, candidate, reason)),
        }
    }

    #[cold]
    fn refuse(&mut self, queue: &mut Queue, candidate: Candidate<'_>, reason: Blocked) -> Refusal {
        let is_suspect = matches!(candidate, Candidate::Row(lease) if lease.is_suspect());
        let is_in_flight = matches!(reason, Blocked::InFlight { .. });
        let is_about_queue = is_in_flight
            || self.allowance.facts.closed.is_some()
            || matches!(reason, Blocked::Pulled | Blocked::RetryBacklog { .. })
            // Retries may be too many to pass over. Suspects are few, and the next may pass.
            || (reason == Blocked::FailingWorker && !is_suspect);
        queue.limited |= is_in_flight;
        self.batch.note(reason);
        if is_about_queue {
            return Refusal::Queue;
        }
        if self.wanted() == 0 || self.load.holder.leased >= self.load.holder.max {
            self.stop();
            return Refusal::Queue;
        }
        Refusal::Message
    }

    /// Returns whether a message may follow the others of its message group in this pop.
    pub(super) fn is_in_order(
        &self,
        queue: &Queue,
        order_group: Option<u32>,
        successor: Successor,
    ) -> bool {
        permits_order(queue, order_group, successor, self.number).is_ok()
    }

    /// Counts a step of the scan. Returns `false`, and stops the pick, if none is left.
    pub(super) fn spend_step(&mut self) -> bool {
        if self.examined >= self.request.scan_max {
            self.scan_on();
            self.stop();
            return false;
        }
        self.examined += 1;
        true
    }

    /// Reads an admitted candidate.
    #[inline]
    pub(in crate::core) fn examine(&mut self, id: u32, offset: u64) -> Verdict {
        self.read(|reader| reader.examine(id, offset))
    }

    #[inline]
    fn read(&mut self, examine: impl FnOnce(&mut dyn MessageReader) -> Verdict) -> Verdict {
        if !self.spend_step() {
            return Verdict::Stop;
        }
        let verdict = examine(self.reader);
        if matches!(verdict, Verdict::Stop) {
            self.stop();
        }
        verdict
    }

    /// Leases an examined candidate, whose row so far is `before`.
    pub(in crate::core) fn lease(
        &mut self,
        _permit: Permit,
        id: u32,
        queue: &mut Queue,
        offset: u64,
        before: &Lease,
    ) {
        if !before.is_deferred() {
            self.reader.failed(self.now_ms, id, offset, before);
        }
        let lease = Lease::next(before, &self.terms, self.now_ms, queue.progress.pop_floor_ms);
        self.batch.pop_time_ms = self.batch.pop_time_ms.max(lease.pop_time_ms);
        queue.put(offset, lease);
        queue.last_pop_ms = queue.last_pop_ms.max(lease.pop_time_ms);
        if let (Some(order), Some(group)) = (queue.order_mut(), lease.order_group) {
            order.mark_taken(group, self.number, before.has_failed());
        }
        if before.is_suspect() {
            let max = before.next_load_limit(self.allowance.facts.max_attempts);
            self.load.holder.max = self.load.holder.max.min(max);
        }
        self.load.holder.leased += 1;
        self.load.granted += 1;
        self.wanted -= 1;
        self.leases.push((id, offset, lease));
    }

    /// Gives a message that this pick does not deliver the row in which it waits.
    pub(super) fn defer(&mut self, id: u32, queue: &mut Queue, offset: u64, row: Lease) {
        queue.put(offset, row);
        self.changes.push(LedgerChange::Put(id, offset, row));
    }

    /// Redelivers or ends an open row that is due. After a refusal, the row is unchanged.
    pub(in crate::core) fn offer_row(
        &mut self,
        id: u32,
        queue: &mut Queue,
        offset: u64,
    ) -> Result<(), Refusal> {
        let lease = *queue.get(offset).ok_or(Refusal::Message)?;
        if !lease.has_failed()
            && !self.is_in_order(queue, lease.order_group, Successor::FirstDelivery)
        {
            return Err(Refusal::Message);
        }
        let permit = self.admit(queue, Candidate::Row(&lease))?;
        let max_attempts = self.allowance.facts.max_attempts;
        let verdict = self.read(|reader| reader.examine_row(id, offset, &lease));
        if verdict == Verdict::Deliver && lease.order_group.is_some() && lease.has_failed() {
            self.examined += queue.refund_followers(id, offset, self.now_ms, self.changes);
        }
        match verdict {
            Verdict::Stop => return Err(Refusal::Queue),
            Verdict::Left => {
                // The reader bounds these. As steps, they would end every scan at the same row.
                self.examined -= 1;
                return Err(Refusal::Message);
            }
            Verdict::Deliver if lease.is_exhausted(max_attempts) => {
                self.reader.failed(self.now_ms, id, offset, &lease);
                self.batch.dead.push(LeasedMessage::dead(id, offset, &lease, max_attempts));
                self.wanted -= 1;
            }
            Verdict::Deliver => {
                self.lease(permit, id, queue, offset, &lease);
                return Ok(());
            }
            Verdict::Filtered | Verdict::Gone => self.reader.dropped(id, offset, &lease),
        }
        queue.remove(offset);
        self.changes.push(LedgerChange::Delete(id, offset));
        Ok(())
    }

    /// Leases a live row again, as the same attempt.
    ///
    /// Its handle is new, as requests with the old one may still arrive.
    pub(in crate::core) fn offer_repeated(
        &mut self,
        id: u32,
        queue: &mut Queue,
        offset: u64,
    ) -> Result<(), Refusal> {
        let lease = *queue.get(offset).ok_or(Refusal::Message)?;
        if !self.is_in_order(queue, lease.order_group, Successor::Repeated { offset }) {
            return Err(Refusal::Message);
        }
        let permit = self.admit(queue, Candidate::Repeated)?;
        let before = lease.unreceived();
        if self.read(|reader| reader.examine_row(id, offset, &before)) == Verdict::Deliver {
            self.lease(permit, id, queue, offset, &before);
        }
        Ok(())
    }

    /// Leases or ends the first message of a lane. After a refusal, the lane is unchanged.
    pub(super) fn offer_lane(
        &mut self,
        id: u32,
        queue: &mut Queue,
        lane: LaneId,
    ) -> Result<(), Refusal> {
        let permit = self.admit(queue, Candidate::Unread)?;
        let Some(offset) = queue.lane_head(id, lane, self.reader) else {
            self.scan_on();
            self.stop();
            return Err(Refusal::Queue);
        };
        match self.examine(id, offset) {
            Verdict::Stop => return Err(Refusal::Queue),
            Verdict::Filtered | Verdict::Gone => {}
            Verdict::Left if queue.order().is_some() => {
                self.examined -= 1;
                return Err(Refusal::Message);
            }
            Verdict::Left => self.defer(id, queue, offset, Lease::DEFERRED),
            Verdict::Deliver => {
                let order_group = queue.order().map(|_| lane.order_group);
                self.lease(
                    permit,
                    id,
                    queue,
                    offset,
                    &Lease::DEFERRED.with_order_group(order_group),
                );
            }
        }
        queue.pass_lane_head(id, lane, self.reader);
        Ok(())
    }

    /// Gives all leases one pop time, and reports their rows.
    pub(super) fn finish(self, queues: &mut BTreeMap<u32, Queue>) -> LeasedBatch {
        let mut batch = self.batch;
        batch.invisible_ms = self.now_ms + self.terms.invisible_ms - batch.pop_time_ms;
        batch.messages = Vec::with_capacity(self.leases.len());
        if self.load.holder.max < usize::MAX {
            batch.leases_max = Some(self.load.holder.max);
        }
        for (id, offset, mut lease) in self.leases {
            if lease.pop_time_ms != batch.pop_time_ms {
                lease.set_pop_time(batch.pop_time_ms);
                if let Some(queue) = queues.get_mut(&id) {
                    queue.last_pop_ms = queue.last_pop_ms.max(batch.pop_time_ms);
                    queue.put(offset, lease);
                }
            }
            self.changes.push(LedgerChange::Put(id, offset, lease));
            batch.messages.push(LeasedMessage::new(id, offset, &lease));
        }
        batch
    }
}

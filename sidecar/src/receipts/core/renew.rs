//! What is due, what goes to the broker, and what its answers mean.

use std::sync::Arc;

use waybill_protocol::handle::ReceiptHandle;

use super::{
    Core, DropReason, RequestId,
    entry::{DueAction, QueueState},
    schedule::HandleStability,
};
use crate::receipts::{changer::ChangeError, types::DrainPolicy};

/// Times are rounded to this, so that what is due at almost the same moment shares a request. Renewals are rounded
/// down, ends of leases up.
const TICK_MS: i64 = 100;
const RETURN_RETRY_FIRST_MS: i64 = 500;
const RETURN_RETRY_LAST_MS: i64 = 5_000;
/// The last retry of a renewal leaves so much of the lease for the request itself.
const LAST_CALL_MS: i64 = 1_000;
const RETRY_FIRST_MS: i64 = 100;
const DEFAULT_STEP_MS: i64 = 60_000;
/// Leases ended because of the limit on work that are told one by one.
const OUTLIVED_LOGGED_MAX: usize = 256;
/// Entries looked at in one go (or those of one request, if that may have more), so that acks never wait long.
const ENTRIES_PER_STEP: usize = 1_024;

/// What a request wants for one handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangePurpose {
    /// Extend the lease.
    Renew,
    /// The client works on it for longer than `renewMaxTimeMillis`: end it with the group's back-off.
    LetGo,
    /// The client gave the message back: tell the broker, who has not heard of it yet.
    Nack,
    /// Give the message back.
    Return,
}

/// How long the message is to stay invisible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invisibility {
    /// So many milliseconds.
    For(i64),
    /// As the group's retry policy says after so many earlier deliveries.
    Backoff(i32),
}

/// One handle's part of a request.
#[derive(Clone, Debug)]
pub struct BatchItem {
    /// Comes back with the result.
    pub request_id: RequestId,
    /// The newest handle.
    pub handle: ReceiptHandle,
    /// What it is for.
    pub purpose: ChangePurpose,
    /// The new invisible duration.
    pub invisibility: Invisibility,
    /// The client never got the message: do not count the delivery.
    pub suspend: bool,
}

/// One request to one broker. When it has ended, in whatever way, each item must be settled and the lane freed.
#[derive(Clone, Debug)]
pub struct Batch {
    /// Comes back in [`Core::end_request`].
    pub lane: u32,
    /// The consumer group.
    pub group: Arc<str>,
    /// The topic, never a retry topic.
    pub topic: Arc<str>,
    /// The broker.
    pub broker: Arc<str>,
    /// When it was made; leases are counted from here.
    pub sent_at: i64,
    /// At least one, the most urgent first.
    pub items: Vec<BatchItem>,
}

/// A lease that was ended because its client worked on the message for too long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutlivedLease {
    /// The consumer group.
    pub group: Arc<str>,
    /// The topic, never a retry topic.
    pub topic: Arc<str>,
    /// The client.
    pub client: Arc<str>,
    /// The delivery.
    pub handle: ReceiptHandle,
    /// The limit, milliseconds.
    pub limit_ms: i64,
}

/// What [`Core::step`] must look up. Both are asked under the lock.
#[derive(Clone, Copy)]
pub struct Limits<'a> {
    /// How many leases one request to a broker may be about, if that is less than the settings allow.
    pub entries: &'a dyn Fn(&str) -> usize,
    /// The limit on the work of a group, as [`Core::set_work_limit`] takes it; nothing if that is not known at this moment.
    pub work_ms: &'a dyn Fn(&str) -> Option<i64>,
}

/// What [`Core::step`] found.
#[derive(Debug)]
pub enum Step {
    /// A request to be sent. Ask again.
    Send(Batch),
    /// There may be more to do. Ask again.
    Again,
    /// Nothing, until something happens or [`Core::next_wake`].
    Idle,
}

impl Core {
    /// The next request that may be sent now, if any. Ask until there is none.
    pub fn next_batch(&mut self, now: i64) -> Option<Batch> {
        loop {
            match self.step(now, Limits { entries: &|_| usize::MAX, work_ms: &|_| None }) {
                Step::Send(batch) => return Some(batch),
                Step::Again => {}
                Step::Idle => return None,
            }
        }
    }

    /// [`Self::next_batch`] in short steps, so that the lock may be given up in between.
    ///
    /// A request that could hold more waits until all that is due was looked at: what a client held of several topics
    /// lies mixed.
    pub fn step(&mut self, now: i64, limits: Limits<'_>) -> Step {
        self.forget_gone_clients(now);
        let mut again = false;
        for lane in 0..self.schedule.lanes() {
            let more = self.move_due(now, lane);
            while self.schedule.has_capacity(lane, self.policy.max_requests_per_broker) {
                let Some(target) = self.schedule.most_urgent(lane) else { break };
                let max = self.max_entries_of(target, limits);
                if more && self.schedule.ready_of(target) < max {
                    break;
                }
                self.look_up_work_limit(target, limits);
                if let Some(batch) = self.batch(now, lane, target, max) {
                    return Step::Send(batch);
                }
            }
            again |= more && self.schedule.has_capacity(lane, self.policy.max_requests_per_broker);
        }
        if again { Step::Again } else { Step::Idle }
    }

    /// The most entries that a request about a target may have.
    fn max_entries_of(&self, target: u32, limits: Limits<'_>) -> usize {
        let limit =
            self.names.targets.get(target).map_or(1, |target| (limits.entries)(&target.broker));
        self.policy.max_batch.min(limit).max(1)
    }

    /// The limit on work may have changed since the messages were received.
    fn look_up_work_limit(&mut self, target: u32, limits: Limits<'_>) {
        let Some(group) = self.names.targets.get(target).map(|target| target.group.clone()) else {
            return;
        };
        if let Some(limit_ms) = (limits.work_ms)(&group) {
            self.set_work_limit(&group, limit_ms);
        }
    }

    /// When [`Core::next_batch`] has something to do next, if nothing happens before. May be in the past.
    #[must_use]
    pub fn next_wake(&self, now: i64) -> Option<i64> {
        self.schedule.next(now, self.policy.max_requests_per_broker)
    }

    /// For how long the handle that is due for the longest has waited for a request, in milliseconds.
    #[must_use]
    pub fn lag(&self, now: i64) -> i64 {
        self.schedule.oldest().map_or(0, |at| now.saturating_sub(at).max(0))
    }

    /// Requests under way.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.schedule.requests()
    }

    /// A request has ended: another may be sent to that broker.
    pub fn end_request(&mut self, lane: u32) {
        self.schedule.request_ended(lane);
    }

    /// The result for one item of a batch that was sent at `sent_at` asking for `invisible_ms`.
    ///
    /// Answers the newest handle if acks or changes of this message are under way; those that wait may try again.
    pub fn settle(
        &mut self,
        now: i64,
        request_id: RequestId,
        purpose: ChangePurpose,
        (sent_at, invisible_ms): (i64, i64),
        result: Result<ReceiptHandle, ChangeError>,
    ) -> Option<ReceiptHandle> {
        let slot = self.slot_of(request_id.id);
        let current = |slot: &u32| {
            self.entries
                .get(*slot)
                .is_some_and(|entry| entry.in_flight && entry.request_id == request_id.number)
        };
        let Some(slot) = slot.filter(current) else {
            self.counters.stale += 1;
            return None;
        };
        self.clear_in_flight(slot);
        let awaited = self.entries.get(slot).is_some_and(|entry| entry.operations > 0);
        match result.and_then(|handle| self.check(slot, handle)) {
            Ok(handle) => {
                self.adopt(slot, &handle, sent_at.saturating_add(invisible_ms));
                self.changed(now, slot, purpose);
                awaited.then_some(handle)
            }
            Err(error) => {
                self.counters.count_failed(error);
                let newest = awaited.then(|| self.handle_of(slot)).flatten();
                self.failed(now, slot, purpose, error);
                newest
            }
        }
    }

    /// A new handle from the broker is worth something only if it is of the same message and alive.
    pub(super) fn check(
        &self,
        slot: u32,
        handle: ReceiptHandle,
    ) -> Result<ReceiptHandle, ChangeError> {
        // Apache's answer for an ordered message that was acked meanwhile: success, with all numbers zero.
        if handle.pop_time <= 0 {
            return Err(ChangeError::Gone);
        }
        let entry = self.entries.get(slot).ok_or(ChangeError::Gone)?;
        let target = self.names.targets.get(entry.target).ok_or(ChangeError::Gone)?;
        if entry.is_succeeded_by(&handle, target) { Ok(handle) } else { Err(ChangeError::Other) }
    }

    /// Takes over a checked handle, and learns from it how this broker's handles behave.
    pub(super) fn adopt(&mut self, slot: u32, handle: &ReceiptHandle, deadline: i64) {
        let Some(entry) = self.entries.get_mut(slot) else { return };
        let handles =
            if entry.pop_time == handle.pop_time { HandleStability::Stable } else { HandleStability::Replaced };
        let target = entry.target;
        let ordered = entry.is_ordered();
        entry.set_handle(handle);
        entry.deadline = deadline;
        entry.retries = 0;
        if let (false, Some(target)) = (ordered, self.names.targets.get(target)) {
            self.schedule.learn(target.lane, handles);
        }
    }

    /// The request about an entry is over.
    pub(super) fn clear_in_flight(&mut self, slot: u32) {
        let Some(entry) = self.entries.get_mut(slot) else { return };
        if std::mem::replace(&mut entry.in_flight, false) {
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        entry.request_id = entry.request_id.wrapping_add(1);
    }

    fn changed(&mut self, now: i64, slot: u32, purpose: ChangePurpose) {
        let returning = self.entries.get(slot).is_some_and(|entry| entry.action == DueAction::Return);
        match purpose {
            // Whatever has happened to the client meanwhile: the message is not its own any more.
            ChangePurpose::Return => return self.drop_entry(slot, DropReason::Returned),
            ChangePurpose::Nack => self.set_action(slot, DueAction::LetGo),
            ChangePurpose::LetGo => {
                self.note_outlived(slot);
                if returning {
                    return self.drop_entry(slot, DropReason::LetGo);
                }
                self.set_action(slot, DueAction::LetGo);
            }
            ChangePurpose::Renew => {
                self.counters.renewed += 1;
                if let Some(entry) = self.entries.get_mut(slot) {
                    entry.renewals = entry.renewals.saturating_add(1);
                }
            }
        }
        self.schedule(now, slot);
    }

    fn failed(&mut self, now: i64, slot: u32, purpose: ChangePurpose, error: ChangeError) {
        let max = self.policy.max_renew_retry_times;
        let Some(entry) = self.entries.get_mut(slot) else { return };
        // The client left, came back, or gave it back meanwhile: what failed is not what is to be done now.
        let of = |purpose| matches!(purpose, ChangePurpose::Return | ChangePurpose::Nack);
        if error != ChangeError::Gone
            && (of(purpose) || entry.action.is_release())
            && purpose != purpose_of(entry.action)
        {
            return self.schedule(now, slot);
        }
        entry.retries = entry.retries.saturating_add(1);
        let (action, retries, left) =
            (entry.action, u32::from(entry.retries), entry.deadline.saturating_sub(now));
        match (error, action) {
            (ChangeError::Gone, _) => return self.drop_entry(slot, DropReason::Gone),
            (ChangeError::Refused, DueAction::Return | DueAction::Nack) => {
                return self.drop_entry(slot, DropReason::ReturnRefused);
            }
            (_, DueAction::Return | DueAction::Nack) => {
                let delay = RETURN_RETRY_FIRST_MS << (retries - 1).min(8);
                return self.retry_at(
                    now,
                    slot,
                    now.saturating_add(delay.min(RETURN_RETRY_LAST_MS)),
                );
            }
            (ChangeError::Refused, _) => {}
            (_, DueAction::Renew) if retries <= max => {
                return self.retry_at(
                    now,
                    slot,
                    now.saturating_add(retry_delay(left, max - retries)),
                );
            }
            _ => {}
        }
        if action == DueAction::Renew {
            self.set_action(slot, DueAction::GaveUp);
        }
        self.schedule(now, slot);
    }

    /// Not after the lease, and rounded down, so that what failed together is tried again together.
    fn retry_at(&mut self, now: i64, slot: u32, at: i64) {
        let Some(entry) = self.entries.get(slot) else { return };
        let at = round_down(at).max(now.saturating_add(1)).min(entry.deadline);
        if entry.operations == 0 {
            self.wait_until(slot, at);
        }
    }

    /// When an entry with this duty has to be looked at.
    fn due_at(&self, now: i64, slot: u32, action: DueAction, deadline: i64) -> i64 {
        match action {
            DueAction::Return | DueAction::Nack => now,
            // Half of what is left, for leases shorter than the lead.
            DueAction::Renew => {
                let ahead = self.policy.renew_ahead_ms.min(deadline.saturating_sub(now) / 2).max(0);
                let renew_at = round_down(deadline.saturating_sub(ahead));
                self.work_ends_before(slot, renew_at)
                    .map_or(renew_at, |ends| round_up(ends).max(now))
            }
            DueAction::Keep | DueAction::GaveUp | DueAction::LetGo => round_up(deadline),
        }
    }

    /// Puts an entry into the timetable, unless a request or an ack is under way: the end of that will.
    pub(super) fn schedule(&mut self, now: i64, slot: u32) {
        let Some(entry) = self.entries.get(slot) else { return };
        if entry.in_flight || entry.operations > 0 {
            return self.unschedule(slot);
        }
        let (action, deadline) = (entry.action, entry.deadline);
        self.wait_until(slot, self.due_at(now, slot, action, deadline));
    }

    /// What of a lane is due becomes ready, or ends: so much at most that it takes little time. Answers whether there may
    /// be more.
    fn move_due(&mut self, now: i64, lane: u32) -> bool {
        // First all reads that miss the cache, which the processor can do at the same time, then the work.
        let max = ENTRIES_PER_STEP.max(self.policy.max_batch);
        let due = std::iter::from_fn(|| self.schedule.pop_due(lane, now)).take(max);
        let entries = &self.entries;
        let due = due.filter_map(|slot| {
            let entry = entries.get(slot)?;
            entry.prefetch();
            Some((slot, entry.deadline, entry.action))
        });
        let due: Vec<_> = due.collect();
        let more = due.len() >= max;
        for (slot, deadline, action) in due {
            if let Some(entry) = self.entries.get_mut(slot) {
                entry.queue_state = QueueState::Unscheduled;
            }
            match self.due_action(now, slot, deadline, action) {
                None => {}
                Some(DueAction::Renew | DueAction::Return | DueAction::Nack) => self.make_ready(slot),
                Some(DueAction::Keep | DueAction::GaveUp | DueAction::LetGo) => {
                    self.wait_until(slot, round_up(deadline))
                }
            }
        }
        more
    }

    /// What is to be done about an entry whose time has come; nothing if its lease is over, then it is forgotten.
    fn due_action(&mut self, now: i64, slot: u32, deadline: i64, action: DueAction) -> Option<DueAction> {
        if deadline <= now {
            let why = match action {
                DueAction::Renew => DropReason::Late,
                DueAction::Keep => DropReason::Expired,
                DueAction::GaveUp => DropReason::GaveUp,
                DueAction::LetGo => DropReason::LetGo,
                DueAction::Return | DueAction::Nack => DropReason::ReturnExpired,
            };
            self.drop_entry(slot, why);
            return None;
        }
        if action == DueAction::Renew && self.draining == Some(DrainPolicy::LeaveToLease) {
            self.set_action(slot, DueAction::GaveUp);
            return Some(DueAction::GaveUp);
        }
        Some(action)
    }

    fn batch(&mut self, now: i64, lane: u32, target: u32, max: usize) -> Option<Batch> {
        let found = self.names.targets.get(target)?;
        let (group, topic, broker) =
            (found.group.clone(), found.topic.clone(), found.broker.clone());
        let mut items = Vec::new();
        while items.len() < max {
            let Some(slot) = self.schedule.pop_ready(target) else { break };
            let Some(entry) = self.entries.get_mut(slot) else { continue };
            entry.queue_state = QueueState::Unscheduled;
            let (deadline, action, at) = (entry.deadline, entry.action, entry.at);
            self.schedule.no_longer_due(at);
            match self.due_action(now, slot, deadline, action) {
                Some(action @ (DueAction::Renew | DueAction::Return | DueAction::Nack)) => {
                    items.extend(self.item(now, slot, action))
                }
                Some(_) => self.schedule(now, slot),
                None => {}
            }
        }
        if items.is_empty() {
            return None;
        }
        self.schedule.request_began(lane);
        Some(Batch { lane, group, topic, broker, sent_at: now, items })
    }

    fn item(&mut self, now: i64, slot: u32, action: DueAction) -> Option<BatchItem> {
        self.keep_from_shedding(slot);
        let (id, handle) = (self.id_of(slot)?, self.handle_of(slot)?);
        let (purpose, invisibility) = match action {
            DueAction::Return => (ChangePurpose::Return, Invisibility::For(self.policy.clear_invisible_ms.max(0))),
            DueAction::Nack => {
                let visible_at = self.nacks.get(&slot).copied().unwrap_or(now);
                (ChangePurpose::Nack, Invisibility::For(visible_at.saturating_sub(now).max(0)))
            }
            _ => self.renewal(now, slot)?,
        };
        let entry = self.entries.get_mut(slot)?;
        entry.in_flight = true;
        self.in_flight += 1;
        let suspend = action == DueAction::Return && entry.undelivered;
        Some(BatchItem { request_id: RequestId { id, number: entry.request_id }, handle, purpose, invisibility, suspend })
    }

    /// For how long a lease is extended, unless its client has worked for too long.
    ///
    /// The last extension reaches over the limit by the lead of a renewal, so that the lease can be ended at the limit.
    fn renewal(&self, now: i64, slot: u32) -> Option<(ChangePurpose, Invisibility)> {
        let (entry, work) = (self.entries.get(slot)?, self.work(slot)?);
        let left = work.ends().saturating_sub(now);
        if left <= 0 {
            return Some((ChangePurpose::LetGo, Invisibility::Backoff(entry.reconsume_times.into())));
        }
        let steps = &self.policy.renew_steps_ms;
        let step = steps
            .get(usize::from(entry.renewals))
            .or(steps.last())
            .copied()
            .unwrap_or(DEFAULT_STEP_MS);
        let max = left.saturating_add(self.policy.renew_ahead_ms.max(LAST_CALL_MS));
        Some((ChangePurpose::Renew, Invisibility::For(step.min(max).max(1))))
    }

    fn note_outlived(&mut self, slot: u32) {
        self.counters.outlived += 1;
        if self.outlived.len() >= OUTLIVED_LOGGED_MAX {
            return;
        }
        let report = || {
            let entry = self.entries.get(slot)?;
            let (target, owner) =
                (self.names.targets.get(entry.target)?, self.names.owners.get(entry.owner)?);
            Some(OutlivedLease {
                group: owner.group.clone(),
                topic: target.topic.clone(),
                client: self.names.clients.get(owner.client)?.id.clone(),
                handle: entry.handle(target),
                limit_ms: self.work(slot)?.limit_ms,
            })
        };
        let report = report();
        self.outlived.extend(report);
    }

    /// Whether [`Self::take_outlived`] has something to tell.
    #[must_use]
    pub fn has_outlived(&self) -> bool {
        !self.outlived.is_empty()
    }

    /// Leases that were ended because of the limit on work since this was last asked; not more than can be told.
    pub fn take_outlived(&mut self) -> Vec<OutlivedLease> {
        std::mem::take(&mut self.outlived)
    }
}

/// What a request about an entry with this duty is for.
fn purpose_of(action: DueAction) -> ChangePurpose {
    match action {
        DueAction::Return => ChangePurpose::Return,
        DueAction::Nack => ChangePurpose::Nack,
        DueAction::Renew | DueAction::Keep | DueAction::GaveUp | DueAction::LetGo => ChangePurpose::Renew,
    }
}

/// How long after a failure a renewal is tried again, with `left` of the lease left and `more` retries to follow.
///
/// The pauses double, and the last retry is shortly before the lease ends: what hinders it may be over by then, and
/// nothing is lost before.
fn retry_delay(left: i64, more: u32) -> i64 {
    let last = left.saturating_sub(LAST_CALL_MS.min(left / 4));
    let delay = if more == 0 { last } else { left >> (more + 1).min(62) };
    delay.max(RETRY_FIRST_MS).min(last).max(0)
}

fn round_down(at: i64) -> i64 {
    at.saturating_sub(at.rem_euclid(TICK_MS))
}

fn round_up(at: i64) -> i64 {
    round_down(at.saturating_add(TICK_MS - 1))
}

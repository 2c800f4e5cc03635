//! Turns due entries into broker requests and applies the results.

use std::sync::Arc;

use waybill_protocol::handle::ReceiptHandle;

use super::{
    DropReason, NEVER, ReceiptTable, RequestId,
    entry::{DeliveryState, DueAction, QueueState},
    schedule::HandleStability,
};
use crate::batching::Cause;
use crate::receipts::{
    changer::ChangeError,
    types::{DrainPolicy, Mode},
};

/// The granularity of due times, so that nearly simultaneous entries share a request. Renewals are
/// rounded down and expiries up.
const TICK_MS: i64 = 100;
const RELEASE_RETRY_FIRST_MS: i64 = 500;
const RELEASE_RETRY_LAST_MS: i64 = 5_000;
/// The lease time reserved for the request of the last retry.
pub(super) const LAST_CALL_MS: i64 = 1_000;
const RETRY_FIRST_MS: i64 = 100;
const DEFAULT_STEP_MS: i64 = 60_000;
/// The maximum number of outlived leases waiting to be logged individually.
const OUTLIVED_LOGGED_MAX: usize = 256;
/// Entries examined per step (or one batch, if larger), so that acks never wait long for the lock.
const ENTRIES_PER_STEP: usize = 1_024;

/// The invisible duration to request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invisibility {
    /// A fixed number of milliseconds.
    For(i64),
    /// This many milliseconds, unless the lease has more left at its broker.
    AtLeast(i64),
    /// The group's retry delay after this many earlier deliveries.
    Backoff(i32),
    /// The request is an ack.
    Forever,
}

/// One handle's part of a request.
#[derive(Clone, Debug)]
pub struct BatchItem {
    /// Pass this to [`ReceiptTable::settle`] with the result.
    pub request_id: RequestId,
    /// The newest handle.
    pub handle: ReceiptHandle,
    /// The reason for the change.
    pub cause: Cause,
    /// The new invisible duration.
    pub invisibility: Invisibility,
}

/// One request to one broker. However it ends, settle each item and free the lane.
#[derive(Clone, Debug)]
pub struct Batch {
    /// Pass this to [`ReceiptTable::end_request`].
    pub lane: u32,
    /// The consumer group.
    pub group: Arc<str>,
    /// The topic, never a retry topic.
    pub topic: Arc<str>,
    /// The broker.
    pub broker: Arc<str>,
    /// The creation time, from which the new deadlines are counted.
    pub sent_at: i64,
    /// At least one, the most urgent first.
    pub items: Vec<BatchItem>,
}

/// A lease that was ended because its message exceeded the processing time limit.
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
    /// The limit that was exceeded.
    pub limit_ms: i64,
}

/// Lookups that [`ReceiptTable::step`] makes under the lock.
#[derive(Clone, Copy)]
pub struct Limits<'a> {
    /// Returns a broker's batch size limit, which may be below the policy's.
    pub entries: &'a dyn Fn(&str) -> usize,
    /// Returns a group's limit for [`ReceiptTable::set_work_limit`], or `None` if it is unknown.
    pub work_ms: &'a dyn Fn(&str) -> Option<i64>,
    /// Returns whether a broker prolongs leases after an outage.
    pub has_grace: &'a dyn Fn(&str) -> bool,
}

/// The result of [`ReceiptTable::step`].
#[derive(Debug)]
pub enum RenewalStep {
    /// Send this request, then step again.
    Send(Batch),
    /// More work may remain; step again.
    Again,
    /// No work remains until the next event or [`ReceiptTable::next_wake`].
    Idle,
}

impl ReceiptTable {
    /// Returns the next request that may be sent now. Call it until it returns `None`.
    pub fn next_batch(&mut self, now: i64) -> Option<Batch> {
        let limits = Limits { entries: &|_| usize::MAX, work_ms: &|_| None, has_grace: &|_| false };
        loop {
            match self.step(now, limits) {
                RenewalStep::Send(batch) => return Some(batch),
                RenewalStep::Again => {}
                RenewalStep::Idle => return None,
            }
        }
    }

    /// Like [`Self::next_batch`], but in short steps, so that the lock can be released in between.
    ///
    /// A partial batch waits until all due entries are examined, because topics are interleaved.
    pub fn step(&mut self, now: i64, limits: Limits<'_>) -> RenewalStep {
        self.forget_gone_clients(now);
        let mut again = false;
        for lane in 0..self.schedule.lanes() {
            self.schedule.look_up_grace(lane, now, limits.has_grace);
            let more = self.move_due(now, lane);
            while self.schedule.has_capacity(lane, self.policy.max_requests_per_broker) {
                let Some(target) = self.schedule.most_urgent(lane) else { break };
                let max = self.max_entries_of(target, limits);
                if more && self.schedule.ready_of(target) < max {
                    break;
                }
                self.look_up_work_limit(target, limits);
                if let Some(batch) = self.batch(now, lane, target, max) {
                    return RenewalStep::Send(batch);
                }
            }
            again |= more && self.schedule.has_capacity(lane, self.policy.max_requests_per_broker);
        }
        if again { RenewalStep::Again } else { RenewalStep::Idle }
    }

    /// Returns the batch size limit for a target.
    fn max_entries_of(&self, target: u32, limits: Limits<'_>) -> usize {
        let limit =
            self.names.targets.get(target).map_or(1, |target| (limits.entries)(&target.broker));
        self.policy.max_batch.min(limit).max(1)
    }

    /// Refreshes the processing time limit, which may have changed since the receive.
    fn look_up_work_limit(&mut self, target: u32, limits: Limits<'_>) {
        let Some(group) = self.names.targets.get(target).map(|target| target.group.clone()) else {
            return;
        };
        if let Some(limit_ms) = (limits.work_ms)(&group) {
            self.set_work_limit(&group, limit_ms);
        }
    }

    /// Returns when [`Self::next_batch`] next has work, barring other events. May be in the past.
    #[must_use]
    pub fn next_wake(&self, now: i64) -> Option<i64> {
        self.schedule.next(now, self.policy.max_requests_per_broker)
    }

    /// Returns the milliseconds for which the most overdue handle has waited.
    #[must_use]
    pub fn lag(&self, now: i64) -> i64 {
        self.schedule.oldest().map_or(0, |at| now.saturating_sub(at).max(0))
    }

    /// Returns the number of requests in flight.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.schedule.requests()
    }

    /// Records the end of a request, which allows another to the same broker.
    pub fn end_request(&mut self, lane: u32) {
        self.schedule.request_ended(lane);
    }

    /// Applies the result of one item that requested `invisible_ms` at `sent_at`.
    ///
    /// Returns the newest handle if the message has acks or changes in progress, which may now
    /// retry.
    pub fn settle(
        &mut self,
        now: i64,
        request_id: RequestId,
        cause: Cause,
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
                self.store_handle(slot, &handle, sent_at.saturating_add(invisible_ms));
                self.changed(now, slot, cause);
                awaited.then_some(handle)
            }
            Err(error) => {
                self.counters.count_failed(error);
                let newest = awaited.then(|| self.handle_of(slot)).flatten();
                self.failed(now, slot, cause, error);
                newest
            }
        }
    }

    /// Checks that a handle from the broker is live and names the same message.
    pub(super) fn check(
        &self,
        slot: u32,
        handle: ReceiptHandle,
    ) -> Result<ReceiptHandle, ChangeError> {
        // Apache's answer for an ordered message that was acked meanwhile: success, with all
        // numbers zero.
        if handle.pop_time <= 0 {
            return Err(ChangeError::Gone);
        }
        let entry = self.entries.get(slot).ok_or(ChangeError::Gone)?;
        let target = self.names.targets.get(entry.target).ok_or(ChangeError::Gone)?;
        if entry.is_succeeded_by(&handle, target) { Ok(handle) } else { Err(ChangeError::Other) }
    }

    /// Stores a checked handle and records whether this broker's handles are stable.
    pub(super) fn store_handle(&mut self, slot: u32, handle: &ReceiptHandle, deadline: i64) {
        let Some(entry) = self.entries.get_mut(slot) else { return };
        let handles = if entry.pop_time == handle.pop_time {
            HandleStability::Stable
        } else {
            HandleStability::Replaced
        };
        let target = entry.target;
        let ordered = entry.is_ordered();
        entry.set_handle(handle);
        entry.deadline = deadline;
        entry.retries = 0;
        if let (false, Some(target)) = (ordered, self.names.targets.get(target)) {
            self.schedule.learn(target.lane, handles);
        }
    }

    /// Marks an entry's request as finished, so that a later result is stale.
    pub(super) fn clear_in_flight(&mut self, slot: u32) {
        let Some(entry) = self.entries.get_mut(slot) else { return };
        if std::mem::replace(&mut entry.in_flight, false) {
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        entry.request_id = entry.request_id.wrapping_add(1);
    }

    fn changed(&mut self, now: i64, slot: u32, cause: Cause) {
        let releasing =
            self.entries.get(slot).is_some_and(|entry| entry.action == DueAction::Release);
        match (cause, action_of(cause)) {
            (Cause::WorkLimit, _) => {
                self.note_outlived(slot);
                if releasing {
                    return self.drop_entry(slot, DropReason::Relinquished);
                }
                self.set_action(slot, DueAction::Relinquished);
            }
            // The lease is released, even if the client has returned meanwhile.
            (_, DueAction::Release) => return self.drop_entry(slot, DropReason::Released),
            (_, DueAction::Nack) if self.nacks.get(&slot) == Some(&NEVER) => {
                return self.drop_entry(slot, DropReason::Done);
            }
            (_, DueAction::Nack) => self.set_action(slot, DueAction::Relinquished),
            _ => {
                self.counters.renewed += 1;
                if let Some(entry) = self.entries.get_mut(slot) {
                    entry.renewals = entry.renewals.saturating_add(1);
                    if entry.action == DueAction::Renew && entry.mode != Mode::Renew {
                        self.set_action(slot, DueAction::Keep);
                    }
                }
            }
        }
        self.schedule(now, slot);
    }

    fn failed(&mut self, now: i64, slot: u32, cause: Cause, error: ChangeError) {
        let max = self.policy.max_renew_retry_times;
        let Some(entry) = self.entries.get(slot) else { return };
        // If the client left, returned or nacked meanwhile, the failed action is obsolete.
        let tried = action_of(cause);
        if error != ChangeError::Gone
            && (tried.is_release() || entry.action.is_release())
            && tried != entry.action
        {
            return self.schedule(now, slot);
        }
        if self.retry_in_outage(now, slot, error) {
            return;
        }
        let Some(entry) = self.entries.get_mut(slot) else { return };
        entry.retries = entry.retries.saturating_add(1);
        let (action, retries, left) =
            (entry.action, u32::from(entry.retries), entry.deadline.saturating_sub(now));
        match (error, action) {
            (ChangeError::Gone, _) => return self.drop_entry(slot, DropReason::Gone),
            (ChangeError::Refused, DueAction::Release | DueAction::Nack) => {
                return self.drop_entry(slot, DropReason::ReleaseRefused);
            }
            // Apache's broker gives a repeated receive the same handle, which must stay valid.
            _ if cause == Cause::Unwanted && !self.has_grace(slot) => {
                return self.drop_entry(slot, DropReason::ReleaseRefused);
            }
            (_, DueAction::Release | DueAction::Nack) => {
                let delay = RELEASE_RETRY_FIRST_MS << (retries - 1).min(8);
                return self.retry_at(
                    now,
                    slot,
                    now.saturating_add(delay.min(RELEASE_RETRY_LAST_MS)),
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
            self.set_action(slot, DueAction::RenewalFailed);
        }
        self.schedule(now, slot);
    }

    /// Schedules a retry by the deadline, rounded down so that a failed batch is retried as one.
    fn retry_at(&mut self, now: i64, slot: u32, at: i64) {
        let Some(entry) = self.entries.get(slot) else { return };
        let at = round_down(at).max(now.saturating_add(1)).min(entry.deadline);
        if entry.operations == 0 {
            self.wait_until(slot, at);
        }
    }

    /// Returns the time at which an entry with this action is due.
    fn due_at(&self, now: i64, slot: u32, action: DueAction, deadline: i64) -> i64 {
        match action {
            DueAction::Release | DueAction::Nack => now,
            // A short lease is renewed halfway through its remaining time.
            DueAction::Renew => {
                let ahead = self.policy.renew_ahead_ms.min(deadline.saturating_sub(now) / 2).max(0);
                let renew_at = round_down(deadline.saturating_sub(ahead));
                self.work_ends_before(slot, renew_at)
                    .map_or(renew_at, |ends| round_up(ends).max(now))
            }
            DueAction::Keep => self.next_extension_check(now, deadline),
            DueAction::RenewalFailed | DueAction::Relinquished => round_up(deadline),
        }
    }

    /// Schedules an entry, unless a request or ack is in flight, whose end will schedule it.
    pub(super) fn schedule(&mut self, now: i64, slot: u32) {
        let Some(entry) = self.entries.get(slot) else { return };
        if entry.in_flight || entry.operations > 0 {
            return self.unschedule(slot);
        }
        let (action, deadline) = (entry.action, entry.deadline);
        self.wait_until(slot, self.due_at(now, slot, action, deadline));
    }

    /// Readies or expires a bounded number of a lane's due entries. Returns whether more may be
    /// due.
    fn move_due(&mut self, now: i64, lane: u32) -> bool {
        // Do all cache-missing reads first, so that the processor can overlap them.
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
                Some(DueAction::Renew | DueAction::Release | DueAction::Nack) => {
                    self.make_ready(slot)
                }
                Some(idle) => self.wait_until(slot, self.due_at(now, slot, idle, deadline)),
            }
        }
        more
    }

    /// Returns a due entry's action, or drops the entry and returns `None` if its lease has
    /// expired.
    fn due_action(
        &mut self,
        now: i64,
        slot: u32,
        deadline: i64,
        action: DueAction,
    ) -> Option<DueAction> {
        let action = self.choose_extension(now, slot, action);
        if deadline <= now && !self.outlasts_outage(now, slot) {
            let why = match action {
                DueAction::Renew => DropReason::Late,
                DueAction::Keep => DropReason::Expired,
                DueAction::RenewalFailed => DropReason::RenewalFailed,
                DueAction::Relinquished => DropReason::Relinquished,
                DueAction::Release | DueAction::Nack => DropReason::ReleaseExpired,
            };
            self.drop_entry(slot, why);
            return None;
        }
        if action == DueAction::Renew && self.draining == Some(DrainPolicy::LeaveToLease) {
            self.set_action(slot, DueAction::RenewalFailed);
            return Some(DueAction::RenewalFailed);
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
                Some(action @ (DueAction::Renew | DueAction::Release | DueAction::Nack)) => {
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
        let delivery = self.entries.get(slot)?.delivery;
        let undelivered = delivery != DeliveryState::Delivered;
        let (cause, invisibility) = match action {
            DueAction::Release if delivery == DeliveryState::Unwanted => {
                (Cause::Unwanted, Invisibility::For(0))
            }
            DueAction::Release => {
                let cause = if undelivered { Cause::Undelivered } else { self.release_cause(slot) };
                (cause, Invisibility::For(self.release_delay_ms(slot)))
            }
            DueAction::Nack => {
                let visible_at = self.nacks.get(&slot).copied().unwrap_or(now);
                let usual = if undelivered { Cause::Rejected } else { Cause::NACK };
                let cause = self.nack_causes.get(&slot).copied().unwrap_or(usual);
                match visible_at {
                    NEVER => (cause, Invisibility::Forever),
                    _ => (cause, Invisibility::For(visible_at.saturating_sub(now).max(0))),
                }
            }
            _ => self.renewal(now, slot)?,
        };
        let entry = self.entries.get_mut(slot)?;
        entry.in_flight = true;
        self.in_flight += 1;
        let request_id = RequestId { id, number: entry.request_id };
        Some(BatchItem { request_id, handle, cause, invisibility })
    }

    /// Returns the next extension, or the backoff if the processing time limit has passed.
    ///
    /// The last extension overshoots the limit by the renewal lead, so that the lease is still live
    /// when it must be ended.
    fn renewal(&mut self, now: i64, slot: u32) -> Option<(Cause, Invisibility)> {
        if self.entries.get(slot)?.mode != Mode::Renew {
            let (cause, invisible_ms) = self.begin_extension(now, slot)?;
            return Some((cause, Invisibility::AtLeast(invisible_ms)));
        }
        let (entry, work) = (self.entries.get(slot)?, self.work(slot)?);
        let left = work.ends().saturating_sub(now);
        if left <= 0 {
            return Some((Cause::WorkLimit, Invisibility::Backoff(entry.reconsume_times.into())));
        }
        let steps = &self.policy.renew_steps_ms;
        let step = steps
            .get(usize::from(entry.renewals))
            .or(steps.last())
            .copied()
            .unwrap_or(DEFAULT_STEP_MS);
        let max = left.saturating_add(self.policy.renew_ahead_ms.max(LAST_CALL_MS));
        Some((Cause::Renewal, Invisibility::For(step.min(max).max(1))))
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

    /// Returns whether [`Self::take_outlived`] would return any.
    #[must_use]
    pub fn has_outlived(&self) -> bool {
        !self.outlived.is_empty()
    }

    /// Returns a bounded number of the leases ended by the processing time limit since the last
    /// call.
    pub fn take_outlived(&mut self) -> Vec<OutlivedLease> {
        std::mem::take(&mut self.outlived)
    }
}

/// Returns the action for which a request with this cause was made.
fn action_of(cause: Cause) -> DueAction {
    match cause {
        Cause::Renewal | Cause::BufferTime { .. } | Cause::Extension { .. } | Cause::WorkLimit => {
            DueAction::Renew
        }
        Cause::Nack { .. } | Cause::Interrupted | Cause::HandlerDied | Cause::Rejected => {
            DueAction::Nack
        }
        Cause::Release
        | Cause::Stopped
        | Cause::HolderDied { .. }
        | Cause::Undelivered
        | Cause::Unwanted => DueAction::Release,
    }
}

/// Returns the delay before retrying a renewal, with `left` lease time and `more` further retries.
///
/// Delays double, and the last retry comes just before the deadline. That gives an outage the most
/// time to end without losing the lease.
fn retry_delay(left: i64, more: u32) -> i64 {
    let last = left.saturating_sub(LAST_CALL_MS.min(left / 4));
    let delay = if more == 0 { last } else { left >> (more + 1).min(62) };
    delay.max(RETRY_FIRST_MS).min(last).max(0)
}

pub(super) fn round_down(at: i64) -> i64 {
    at.saturating_sub(at.rem_euclid(TICK_MS))
}

pub(super) fn round_up(at: i64) -> i64 {
    round_down(at.saturating_add(TICK_MS - 1))
}

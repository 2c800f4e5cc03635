//! Wakes the parents whose children have ended, passes cancels on, and forgets ended parents.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::joins::{PARENT, child_id};
use waybill_protocol::message::{peek_properties, properties};
use waybill_store::{Admit, Batch, Keyspace};

use crate::core::inspect::query::{MessageSelector, Query};
use crate::core::ledger::{DeliveryRef, LeaseChange, LeaseEvent};
use crate::core::manage::Manager;
use crate::core::manage::cancel_many::moving;
use crate::core::settle::outcome::{ForcedEnd, Outcome};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::joins::CancelPass;
use crate::error::BrokerError;
use crate::rows::join::ParentRow;

/// The parents that are checked under one lock.
const PARENTS_AT_ONCE: usize = 256;
/// The least pause before a check or a cancel is repeated.
const RETRY_MS: i64 = 1_000;
/// A sidecar that was sending children when their parent was cancelled is done after this time.
const SENDS_OVER_MS: i64 = 60_000;
/// Joins arrive from another broker before their job. It has this long to follow.
const ARRIVAL_MS: i64 = 600_000;
/// The ended parents whose dead letters one review looks for.
const LOOKUPS_MAX: usize = 512;

/// A cancelled parent whose children may still run.
#[derive(Debug)]
pub(crate) struct CancelledParent {
    pub(crate) number: u64,
    pass: CancelPass,
}

impl CancelledParent {
    /// Notes that some broker has not confirmed a cancel, so that another try follows this one.
    pub(crate) fn note_failure(&mut self) {
        self.pass.has_failed = true;
    }
}

/// Jobs to cancel, if they name this parent. So a join reaches no job that was not sent for it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CancelledChildren {
    pub(crate) queue: String,
    parent: String,
    ids: Vec<String>,
}

impl Manager {
    /// Ends the snoozes whose condition holds. Returns the milliseconds until the next check.
    pub(crate) async fn wake_parents(&self) -> Result<Option<i64>, BrokerError> {
        if self.state.joins.lock().checks.is_empty() {
            return Ok(None);
        }
        self.state.store.admit(Admit::State)?;
        let now_ms = self.state.now();
        let mut by_ledger: BTreeMap<(u32, u32), Vec<u64>> = BTreeMap::new();
        {
            let mut table = self.state.joins.lock();
            let due = table.checks.range(..=(now_ms, u64::MAX)).take(PARENTS_AT_ONCE);
            for check @ (_, number) in Vec::from_iter(due.copied()) {
                table.checks.remove(&check);
                if let Some(parent) = table.parents.get(&number) {
                    by_ledger.entry((parent.row.group, parent.row.topic)).or_default().push(number);
                }
            }
        }
        for ((group, topic), mut numbers) in by_ledger {
            numbers.sort_unstable();
            numbers.dedup();
            if let Some(of) = self.state.find_group_topic(group, topic) {
                self.wake_among(&of, &numbers).await?;
            }
        }
        let next = self.state.joins.lock().checks.first().copied();
        Ok(next.map(|(at_ms, _)| at_ms.saturating_sub(self.state.now()).max(0)))
    }

    async fn wake_among(&self, of: &GroupTopic, numbers: &[u64]) -> Result<(), BrokerError> {
        let mut settlement = {
            let Some(ledger) = of.open_ledger() else { return Ok(()) };
            let now_ms = self.state.now();
            let mut table = self.state.joins.lock();
            let mut changes = Vec::new();
            for &number in numbers {
                let row = table.parents.get(&number).map(|parent| &parent.row);
                let Some(ParentRow { job: Some((queue, offset)), wait: Some(wait), .. }) = row
                else {
                    continue;
                };
                let delivery =
                    DeliveryRef { queue: *queue, offset: *offset, pop_time_ms: wait.pop };
                let lease = ledger.get(*queue, *offset);
                let lease =
                    lease.filter(|lease| lease.pop_time_ms == wait.pop && lease.is_live(now_ms));
                let (Some(lease), Some(wake_ms)) = (lease, table.wake_ms(number, &wait.until))
                else {
                    continue;
                };
                if lease.may_still_succeed() || ledger.is_leaving(*queue, *offset) {
                    // The condition has come before its snooze, or during a transfer that may fail.
                    table.checks.insert((now_ms + RETRY_MS, number));
                } else if wake_ms > now_ms {
                    table.checks.insert((wake_ms, number));
                } else {
                    changes.push(LeaseChange::new(delivery, 0, LeaseEvent::Reschedule));
                }
            }
            drop(table);
            if changes.is_empty() {
                return Ok(());
            }
            self.settle.apply(of, ledger, now_ms, changes.into_iter().map(Outcome::Change))
        };
        self.state.metrics.parents_woken(&of.group_name, settlement.applied as u64);
        Ok(self.settle.complete(of, &mut settlement).await?)
    }

    /// Returns the cancelled parents of the next round, and the milliseconds until more are due.
    ///
    /// `busy` has the numbers of the parents whose rounds have not ended.
    pub(crate) fn cancelled_parents(
        &self,
        busy: &BTreeSet<u64>,
    ) -> (Vec<CancelledParent>, Option<i64>) {
        let now_ms = self.state.now();
        let table = self.state.joins.lock();
        let mut parents = Vec::new();
        for number in table.next_cancels(now_ms, busy) {
            let fresh = CancelPass { began_ms: now_ms, ..CancelPass::default() };
            let pass = table.cancel_passes.get(&number).cloned().unwrap_or(fresh);
            parents.push(CancelledParent { number, pass });
        }
        let next_ms = table.cancels.values().filter(|next_ms| **next_ms > now_ms).min();
        (parents, next_ms.map(|next_ms| next_ms - now_ms))
    }

    /// Returns the next children of such a parent, up to `max` and of one join.
    pub(crate) fn children_to_cancel(
        &self,
        cancelled: &mut CancelledParent,
        max: usize,
    ) -> Option<CancelledChildren> {
        let number = cancelled.number;
        let pass = &mut cancelled.pass;
        let table = self.state.joins.lock();
        let parent = table.parents.get(&number)?.row.cancelled_as.clone()?;
        let rest = (number, pass.join.clone())..(number + 1, String::new());
        for ((_, name), open) in table.joins.range(rest) {
            if open.row.is_unclaimed || (!open.has_begun() && open.row.sent == 0) {
                continue;
            }
            let from = if *name == pass.join { pass.from } else { 0 };
            let indexes = (from..open.row.count).filter(|index| !open.has_succeeded(*index));
            let indexes = Vec::from_iter(indexes.take(max));
            let Some(last) = indexes.last() else { continue };
            pass.join.clone_from(name);
            pass.from = last + 1;
            let ids = indexes.iter().map(|index| child_id(&open.row.prefix, *index)).collect();
            return Some(CancelledChildren { queue: open.row.queue.clone(), parent, ids });
        }
        None
    }

    /// Lets the other cancelled parents have their turns before this one goes on.
    pub(crate) fn pause_cancel(&self, parent: CancelledParent) {
        let mut table = self.state.joins.lock();
        if let Some(next_ms) = table.cancels.get_mut(&parent.number) {
            *next_ms = self.state.now();
            table.cancel_passes.insert(parent.number, parent.pass);
        }
    }

    /// Forgets a cancelled parent once all brokers have confirmed, unless more children may come.
    pub(crate) fn finish_cancel(&self, parent: &CancelledParent) {
        let mut table = self.state.joins.lock();
        table.cancel_passes.remove(&parent.number);
        let Some(cancelled) = table.parents.get(&parent.number) else { return };
        let age_ms = parent.pass.began_ms - cancelled.since_ms;
        let were_all_sent =
            table.joins_of(parent.number).all(|(_, open)| open.row.sent == open.row.count);
        if !parent.pass.has_failed
            && (were_all_sent || age_ms > SENDS_OVER_MS)
            && self.state.store.admit(Admit::State).is_ok()
        {
            let mut batch = Batch::new();
            table.remove_parent(parent.number, &mut batch);
            self.state.store.submit_lazily(batch);
        } else {
            table
                .cancels
                .insert(parent.number, self.state.now() + age_ms.clamp(RETRY_MS, SENDS_OVER_MS));
        }
    }

    /// Durably cancels those of the children that this broker has.
    pub(crate) async fn cancel_children(
        &self,
        children: &CancelledChildren,
    ) -> Result<(), BrokerError> {
        let CancelledChildren { queue, parent, ids } = children;
        let catalog = &self.state.catalog;
        let Some((group, topic)) = catalog.group(queue).zip(catalog.topic(queue)) else {
            return Ok(());
        };
        let is_child = |payload: &[u8]| {
            properties::get(peek_properties(payload).unwrap_or_default(), PARENT) == Some(parent)
        };
        let mut queued = Vec::new();
        let mut delayed = Vec::new();
        for id in ids {
            let wanted = MessageSelector::Id(id.clone());
            let query = Query {
                topic: queue.clone(),
                wanted,
                since_ms: 0,
                until_ms: i64::MAX - 1,
                max: usize::MAX,
            };
            let found = self.inspect.query(&query).await?;
            let own = found.matches.iter().filter(|job| is_child(&job.payload));
            queued.extend(own.map(|job| (job.queue, job.entry.offset)));
            let own = found
                .parked
                .into_iter()
                .filter(|job| job.due_ms.is_some() && is_child(&job.payload));
            delayed.extend(own.map(|job| (job.row, job.payload)));
            tokio::task::coop::consume_budget().await;
        }
        queued.retain(|job| self.inspect.is_open(group.id, topic.id, *job));
        if queued.is_empty() && delayed.is_empty() {
            return Ok(());
        }
        self.state.store.admit(Admit::State)?;
        let of = self.state.open_group_topic(&group, &topic)?;
        self.settle.end_jobs(&of, &queued, ForcedEnd::Cancel).await?;
        if self.cancel_delayed(&of, &delayed).await? < delayed.len() {
            return Err(moving());
        }
        Ok(())
    }

    /// Waits until the ends that the table has seen are durable.
    pub(crate) async fn await_settlements(&self) -> Result<(), BrokerError> {
        // An end is submitted before its ledger is unlocked.
        let ledgers = Vec::from_iter(self.state.ledgers.read().values().cloned());
        for of in ledgers {
            drop(of.open_ledger());
        }
        self.state.store.barrier().await?;
        Ok(())
    }

    /// Removes the joins of jobs that can no longer run, among the parents from the number `from`.
    ///
    /// Returns the number at which the next review goes on.
    pub(crate) async fn forget_parents(&self, from: u64) -> Result<u64, BrokerError> {
        let void = std::mem::take(&mut self.state.joins.lock().void);
        self.await_settlements().await?;
        self.state.store.clean_up(Keyspace::Meta, void);
        let mut lookups = 0;
        let mut next = from;
        while let Some((number, row)) = self.next_parent(next) {
            tokio::task::coop::consume_budget().await;
            let of = self.state.find_group_topic(row.group, row.topic);
            let has_lease = |(queue, offset)| {
                let ledger = of.as_ref().and_then(|of| of.open_ledger());
                ledger.is_some_and(|ledger| ledger.get(queue, offset).is_some())
            };
            next = number + 1;
            if row.job.is_some_and(has_lease) {
                continue;
            }
            if lookups == LOOKUPS_MAX {
                return Ok(number);
            }
            lookups += 1;
            if let Some(of) = &of
                && self.inspect.may_run_again(of, &row.id).await?
            {
                continue;
            }
            self.state.store.admit(Admit::State)?;
            let mut table = self.state.joins.lock();
            let now = table.parents.get(&number).map(|parent| &parent.row);
            if now.is_some_and(|now| now.job == row.job && now.cancelled_as.is_none()) {
                let mut batch = Batch::new();
                table.remove_parent(number, &mut batch);
                self.state.store.submit_lazily(batch);
            }
        }
        Ok(0)
    }

    /// Returns the first parent from a number on that is neither cancelled nor about to arrive.
    fn next_parent(&self, from: u64) -> Option<(u64, ParentRow)> {
        let arrived_ms = self.state.now() - ARRIVAL_MS;
        let table = self.state.joins.lock();
        let (number, parent) = table.parents.range(from..).find(|(_, parent)| {
            parent.row.cancelled_as.is_none()
                && (parent.row.job.is_some() || parent.since_ms < arrived_ms)
        })?;
        Some((*number, parent.row.clone()))
    }
}

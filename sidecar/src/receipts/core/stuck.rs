//! Finds the jobs that may be stuck in a client's buffer, behind one that outlasts its lease.
//!
//! A client begins jobs in the order of delivery, and a finished job frees a thread for the next.
//! So every job has begun, up to the first open one after the latest that has finished. Of the rest
//! nobody knows: they may hang side by side, or wait. They expire in time, and their broker is
//! told that they may not have begun.

use std::{collections::HashMap, sync::Arc};

use super::{DropReason, ReceiptTable, completions::DeliveryOrder, entry::DueAction};

/// The time before a deadline from which a job counts as stuck. Until then, the one in front of it
/// may end within its lease.
const STUCK_WITHIN_MS: i64 = 3_000;
/// The most clients whose overdue job is remembered.
const CLIENTS_MAX: usize = 10_000;

/// A job whose lease has ended, and that its client has neither finished nor overtaken.
pub(super) struct OverdueJob {
    group: Arc<str>,
    order: DeliveryOrder,
    /// Queue and offset.
    message: (i32, i64),
    pub(super) pop_time: i64,
}

/// Each client's latest overdue job in each of its groups.
#[derive(Default)]
pub(super) struct OverdueJobs(HashMap<Arc<str>, Vec<OverdueJob>>);

impl OverdueJobs {
    fn get(&self, client: &str, group: &str) -> Option<&OverdueJob> {
        self.0.get(client)?.iter().find(|job| *job.group == *group)
    }

    fn insert(&mut self, client: &Arc<str>, job: OverdueJob) {
        if self.get(client, &job.group).is_some_and(|known| known.order > job.order) {
            return;
        }
        // A client that has left sends no end.
        if self.0.len() >= CLIENTS_MAX {
            self.0.clear();
        }
        let jobs = self.0.entry(Arc::clone(client)).or_default();
        jobs.retain(|known| known.group != job.group);
        jobs.push(job);
    }

    /// Forgets the job that an ack or nack has ended or overtaken.
    pub(super) fn record_end(
        &mut self,
        client: &str,
        group: &str,
        is_passed: impl Fn(&OverdueJob) -> bool,
    ) {
        let Some(jobs) = self.0.get_mut(client) else { return };
        jobs.retain(|job| *job.group != *group || !is_passed(job));
        if jobs.is_empty() {
            self.0.remove(client);
        }
    }
}

impl ReceiptTable {
    /// Records that a client has finished the delivery at `order`.
    pub(super) fn record_progress(&mut self, owner: u32, order: DeliveryOrder) {
        let Some(owner) = self.names.owners.get_mut(owner) else { return };
        owner.finished = owner.finished.max(order);
        if !self.overdue.0.is_empty()
            && let Some(client) = self.names.clients.get(owner.client)
        {
            self.overdue.record_end(&client.id, &owner.group, |job| job.order <= order);
        }
    }

    /// Remembers the job of an entry that is about to be dropped, if it still occupies its client.
    pub(super) fn record_overdue(&mut self, slot: u32, why: DropReason) {
        if matches!(why, DropReason::Expired | DropReason::Replaced)
            && let Some(entry) = self.entries.get(slot)
            && entry.action == DueAction::Keep
            && let Some(owner) = self.names.owners.get(entry.owner)
            && entry.order > owner.finished
            && let Some(client) = self.names.clients.get(owner.client)
        {
            let job = OverdueJob {
                group: Arc::clone(&owner.group),
                order: entry.order,
                message: (entry.queue_id, entry.offset),
                pop_time: entry.pop_time,
            };
            self.overdue.insert(&client.id, job);
        }
    }

    /// Returns whether a lease is about to expire although its job may not have begun.
    pub(super) fn may_be_stuck(&self, now: i64, slot: u32) -> bool {
        let Some(entry) = self.entries.get(slot) else { return false };
        let Some(owner) = self.names.owners.get(entry.owner) else { return false };
        // Only a Waybill broker knows what such a report means.
        if entry.deadline - now > STUCK_WITHIN_MS || !self.has_grace(slot) {
            return false;
        }
        if self.entries.get(entry.next).is_some_and(|older| older.order > owner.finished) {
            return true;
        }
        let client = self.names.clients.get(owner.client);
        let overdue = client.and_then(|client| self.overdue.get(&client.id, &owner.group));
        // A job that hangs at each attempt must use up its attempts.
        overdue.is_some_and(|job| {
            job.order < entry.order && job.message != (entry.queue_id, entry.offset)
        })
    }
}

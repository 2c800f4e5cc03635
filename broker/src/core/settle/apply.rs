//! The one function that ends or changes leases, and the wake-ups that follow.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MappedMutexGuard;

use super::Settler;
use super::dead_letters::DeadLetter;
use super::outcome::{Effect, Effects, Outcome};
use crate::core::ledger::{AckOutcome, ChangedBy, DeliveryRef, LeaseChange, Ledger, LedgerChange};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::journal::EndCause;
use crate::core::state::queues::TopicQueues;
use crate::core::state::record::record_changes;
use waybill_store::{Batch, Commit, QueueKey, StoreError};

/// Outcomes that are in effect in memory, and on their way into the log.
pub(in crate::core) struct Settlement {
    pub(in crate::core) effects: Effects,
    /// The number of leases that have ended or changed.
    pub(in crate::core) applied: usize,
    /// The last write, which succeeds only if all earlier ones do.
    pub(super) commit: Option<Commit>,
    /// Queues in which an end has unblocked a message group or freed in-flight capacity.
    unblocked: Vec<u32>,
    dead_letter_topic: Option<Arc<TopicQueues>>,
    has_ends: bool,
}

/// The changes under one lock of a ledger.
struct Edit<'a> {
    settler: &'a Settler,
    group_topic: &'a GroupTopic,
    ledger: &'a mut Ledger,
    now_ms: i64,
    changes: &'a mut Vec<LedgerChange>,
    unblocked: &'a mut Vec<u32>,
    has_ends: bool,
    has_releases: bool,
    has_deaths: bool,
    /// The earliest of the new deadlines.
    earliest_ms: Option<i64>,
}

impl Settler {
    /// Applies outcomes in order, submits their rows and unlocks the ledger.
    ///
    /// The caller locks the ledger, so that it can choose the outcomes under the same lock. New
    /// deadlines wake polls at once. Ends do so in [`Settler::complete`], which must follow them.
    ///
    /// Each caller gets its own copy, without the arms that it cannot reach.
    #[inline(always)]
    pub(in crate::core) fn apply<'a, 'log: 'a>(
        &self,
        group_topic: &GroupTopic,
        mut ledger: MappedMutexGuard<'_, Ledger>,
        now_ms: i64,
        outcomes: impl ExactSizeIterator<Item = Outcome<'a, 'log>>,
    ) -> Settlement {
        let mut effects = Effects::with_capacity(outcomes.len());
        let mut changes = Vec::with_capacity(outcomes.len());
        let mut unblocked = Vec::new();
        let mut dead = Vec::new();
        let mut cancellations = None;
        let mut commit = None;
        let mut edit = Edit {
            settler: self,
            group_topic,
            ledger: &mut ledger,
            now_ms,
            changes: &mut changes,
            unblocked: &mut unblocked,
            has_ends: false,
            has_releases: false,
            has_deaths: false,
            earliest_ms: None,
        };
        for outcome in outcomes {
            match outcome {
                Outcome::Done(delivery) => {
                    let effect = edit.end(delivery, Some(EndCause::Acked));
                    if matches!(effect, Effect::AlreadyDone) && self.state.notes.len() > 0 {
                        commit = self.withdraw_dead_letter(group_topic, delivery).or(commit);
                    }
                    effects.push(effect);
                }
                Outcome::Extend(change) => effects.push(edit.move_deadline(change)),
                Outcome::Retry(change) => effects.push(edit.retry(change)),
                Outcome::Fail { delivery, position, payload } => {
                    let DeliveryRef { queue, offset, .. } = delivery;
                    let attempts = edit.ledger.get(queue, offset).map_or(0, |it| it.attempts);
                    let effect = edit.end(delivery, Some(EndCause::Forwarded));
                    if effect == Effect::Ended {
                        let job = Some(group_topic.job(queue, offset));
                        let payload = payload.clone();
                        dead.push(DeadLetter { payload, position, attempts, deaths: 0, job });
                    }
                    effects.push(effect);
                }
                Outcome::Cancel { queue, offset } => {
                    let batch = cancellations.get_or_insert_with(Batch::new);
                    effects.extend(edit.cancel(queue, offset, batch));
                }
                Outcome::Transferred(delivery) => effects.push(edit.end(delivery, None)),
                Outcome::Exhausted(source) => {
                    let letters =
                        self.end_exhausted(group_topic, edit.ledger, now_ms, source, edit.changes);
                    edit.has_ends |= !edit.changes.is_empty();
                    effects.extend(letters.iter().map(|_| Effect::Ended));
                    dead.extend(letters);
                }
            }
        }
        let Edit { has_ends, has_releases, has_deaths, earliest_ms, .. } = edit;

        if let Some(batch) = cancellations {
            commit = Some(self.state.store.submit(batch));
        }
        let mut dead_letter_topic = None;
        if dead.is_empty() {
            commit = self.submit_if_any(group_topic, &changes).or(commit);
        } else {
            let mut batch = Batch::new();
            record_changes(&mut batch, group_topic.group, group_topic.topic, &changes);
            self.note_last_attempts(group_topic, &changes);
            let pending = self.submit_with_dead_letters(&group_topic.group_name, dead, batch);
            commit = Some(pending.commit);
            dead_letter_topic = pending.dead_letters;
        }
        drop(ledger);

        if has_deaths {
            self.state.suspects.add(group_topic.group);
        }
        let has_woken_all = has_releases && self.wake_for_lower_load(group_topic.group);
        if !has_woken_all && let Some(deadline_ms) = earliest_ms {
            if deadline_ms < group_topic.armed_ms.load(Ordering::Relaxed) {
                group_topic.waiters.wake_each_queue();
            } else {
                group_topic.waiters.notify_observers();
            }
        }
        Settlement {
            effects,
            applied: changes.len(),
            commit,
            unblocked,
            dead_letter_topic,
            has_ends,
        }
    }

    /// Waits until a settlement is durable, and wakes the polls that its ends let go on.
    pub(in crate::core) async fn complete(
        &self,
        group_topic: &GroupTopic,
        settlement: &mut Settlement,
    ) -> Result<(), StoreError> {
        if let Some(commit) = settlement.commit.take() {
            commit.await?;
        } else if self.state.store.has_objects() {
            // The handle may come from a broker that has taken over the log.
            self.state.prove_ownership().await?;
        } else if settlement.effects.contains(&Effect::AlreadyDone) {
            // A repeated request writes nothing but reports success, so it waits for the original.
            self.state.store.barrier().await?;
        }
        if !settlement.has_ends {
            return Ok(());
        }
        if let Some(topic) = &settlement.dead_letter_topic {
            topic.arrived(0);
        }
        if !self.wake_for_lower_load(group_topic.group) {
            for queue in &settlement.unblocked {
                group_topic.waiters.wake_queue(*queue);
            }
        }
        Ok(())
    }

    /// Wakes the polls that wait for fewer leases. Returns true if that woke all of the group's.
    #[inline]
    fn wake_for_lower_load(&self, group: u32) -> bool {
        self.state.limit_waiters.lease_ended(group);
        let has_suspects = self.state.suspects.has(group);
        if has_suspects {
            self.state.wake_group(group);
        }
        has_suspects
    }

    /// Submits independent changes, split into several batches if they do not fit into one.
    ///
    /// Returns the last commit, which succeeds only if all earlier ones do.
    pub(in crate::core) fn submit_if_any(
        &self,
        group_topic: &GroupTopic,
        changes: &[LedgerChange],
    ) -> Option<Commit> {
        self.note_last_attempts(group_topic, changes);
        let parts = changes.chunks(self.state.rows_at_once());
        let submit = |part| {
            let mut batch = Batch::new();
            record_changes(&mut batch, group_topic.group, group_topic.topic, part);
            self.state.store.submit(batch)
        };
        parts.map(submit).last()
    }
}

impl Edit<'_> {
    /// Ends a lease. With a `cause`, the delivery appears in the message's history.
    #[inline(always)]
    fn end(&mut self, delivery: DeliveryRef, cause: Option<EndCause>) -> Effect {
        let Self { settler, group_topic, now_ms, .. } = *self;
        let outcome = self.ledger.ack_and(
            now_ms,
            delivery,
            self.changes,
            #[inline(always)]
            |lease| {
                group_topic.waiters.line.add_leases(lease.holder, -1);
                let Some(cause) = cause else { return };
                let journal = &settler.state.journal;
                let ring = if matches!(cause, EndCause::Acked) {
                    &journal.acks
                } else {
                    &journal.failures
                };
                let queue = QueueKey { topic: group_topic.topic, queue: delivery.queue };
                ring.lock().record(
                    group_topic.group,
                    (queue, delivery.offset),
                    lease,
                    now_ms,
                    cause,
                );
            },
        );
        if let AckOutcome::Acked { wake } = outcome {
            self.has_ends = true;
            if wake && !self.unblocked.contains(&delivery.queue) {
                self.unblocked.push(delivery.queue);
            }
        }
        outcome.into()
    }

    /// Adds the note that makes scans skip a job, and ends its lease if it has one.
    fn cancel(&mut self, queue: u32, offset: u64, batch: &mut Batch) -> Option<Effect> {
        self.settler.state.notes.change(self.group_topic.job(queue, offset), batch, |note| {
            note.cancelled_ms.get_or_insert(self.now_ms);
        });
        let pop_time_ms = self.ledger.get(queue, offset)?.pop_time_ms;
        Some(self.end(DeliveryRef { queue, offset, pop_time_ms }, Some(EndCause::Acked)))
    }

    #[inline(always)]
    fn retry(&mut self, change: LeaseChange) -> Effect {
        self.has_releases = true;
        let max_attempts = self.group_topic.max_attempts.load(Ordering::Relaxed);
        self.move_deadline(adapt(self.ledger, change, max_attempts))
    }

    #[inline(always)]
    fn move_deadline(&mut self, change: LeaseChange) -> Effect {
        if change.works_on {
            self.settler.allow_late_ack(self.group_topic, self.ledger, change.lease);
        }
        self.has_deaths |= change.died_with.is_some();
        let effect = self.ledger.change(self.now_ms, change, self.changes).into();
        if let Effect::Changed { pop_time_ms, invisible_ms } = effect {
            let deadline_ms = pop_time_ms.saturating_add(invisible_ms);
            self.earliest_ms = Some(self.earliest_ms.unwrap_or(i64::MAX).min(deadline_ms));
        }
        effect
    }
}

/// Adapts a requested change to the state of its lease.
#[inline]
fn adapt(ledger: &Ledger, change: LeaseChange, max_attempts: u32) -> LeaseChange {
    let LeaseChange { lease, count, by, died_with, .. } = change;
    if !matches!(by, ChangedBy::Client | ChangedBy::Return) || !count || died_with.is_some() {
        return change;
    }
    match ledger.get(lease.queue, lease.offset) {
        // A sidecar without the client's settings cannot tell an extension from a nack.
        Some(lease) if lease.client_chose_duration && by == ChangedBy::Client => {
            LeaseChange { by: ChangedBy::Extension, ..change }
        }
        // A message is not redelivered after its last failure, so the retry delay is skipped.
        Some(lease) if lease.is_exhausted(max_attempts) => {
            LeaseChange { invisible_ms: 0, ..change }
        }
        _ => change,
    }
}

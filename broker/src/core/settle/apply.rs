//! The one function that ends or changes leases, and the wake-ups that follow.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MappedMutexGuard;

use super::Settler;
use super::dead_letters::{DeadLetter, PendingCommit};
use super::ends::Ends;
use super::outcome::{Effect, Effects, Outcome};
use crate::core::ledger::{
    AckOutcome, DeliveryRef, Ending, LeaseChange, LeaseEvent, LeaseState, Ledger, LedgerChange,
    Transition,
};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::journal::EndCause;
use crate::core::state::notes::TimeLimit;
use crate::core::state::queues::TopicQueues;
use crate::core::state::record::record_changes;
use crate::core::workers::DeliveryKey;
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
    /// The deliveries that were taken from holders that may work on. Few requests have any.
    revoked: Option<Vec<DeliveryKey>>,
    aftermath: Option<Box<Aftermath>>,
    has_ends: bool,
}

/// The work that follows the commit of [`Ends`].
struct Aftermath {
    /// The topics that have got dead letters or results.
    topics: Box<[Arc<TopicQueues>]>,
    note_writes: u64,
}

/// The changes under one lock of a ledger.
pub(super) struct Edit<'a> {
    pub(super) settler: &'a Settler,
    pub(super) group_topic: &'a GroupTopic,
    pub(super) ledger: &'a mut Ledger,
    pub(super) now_ms: i64,
    changes: &'a mut Vec<LedgerChange>,
    unblocked: &'a mut Vec<u32>,
    revoked: Option<Vec<DeliveryKey>>,
    pub(super) ends: Option<Box<Ends>>,
    pub(super) has_ends: bool,
    has_releases: bool,
    has_deaths: bool,
    /// The earliest of the new deadlines.
    earliest_ms: Option<i64>,
}

#[cold]
fn deleted_jobs(changes: &[LedgerChange]) -> Vec<(u32, u64)> {
    let deleted = changes.iter().filter_map(|change| match change {
        LedgerChange::Delete(queue, offset) => Some((*queue, *offset)),
        _ => None,
    });
    deleted.collect()
}

impl Settler {
    /// Applies outcomes in order, submits their rows and unlocks the ledger.
    ///
    /// The caller locks the ledger, so that it can choose the outcomes under the same lock. New
    /// deadlines wake polls at once. Ends do so in [`Settler::complete`], which must follow them.
    ///
    /// Each caller gets its own copy, without the arms that it cannot reach.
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
        let has_notes = group_topic.notes.is_used();
        let mut edit = Edit {
            settler: self,
            group_topic,
            ledger: &mut ledger,
            now_ms,
            changes: &mut changes,
            unblocked: &mut unblocked,
            revoked: None,
            ends: None,
            has_ends: false,
            has_releases: false,
            has_deaths: false,
            earliest_ms: None,
        };
        for outcome in outcomes {
            match outcome {
                Outcome::Done(delivery) if has_notes => effects.push(edit.ack(delivery)),
                // Without a note, no delivery has reported or is late, and the lease alone decides.
                Outcome::Done(delivery) => {
                    effects.push(edit.end(
                        delivery,
                        Some(EndCause::Acked),
                        Some(Ending::Succeeded),
                    ));
                }
                Outcome::Change(mut change) => {
                    if matches!(change.event, LeaseEvent::Nack | LeaseEvent::Timeout)
                        && (has_notes || group_topic.has_jitter.load(Ordering::Relaxed))
                    {
                        change = edit.with_backoff(change);
                    }
                    if group_topic.health.has_streaks() {
                        edit.note_named_delay(&change);
                    }
                    let effect =
                        if has_notes { edit.judge_change(change) } else { edit.change(change) };
                    effects.push(effect);
                    if change.event == LeaseEvent::Timeout
                        || (edit.has_releases
                            && (has_notes || group_topic.expires.load(Ordering::Relaxed)))
                    {
                        edit.note_release(&change, TimeLimit::Job);
                    }
                }
                Outcome::Stall(change) => {
                    effects.push(edit.change(change));
                    edit.note_release(&change, TimeLimit::Stall);
                }
                Outcome::OwnTimeout(change) => {
                    effects.push(edit.change(change));
                    edit.note_release(&change, TimeLimit::Own);
                }
                Outcome::Fail { delivery, position, payload } => {
                    let letter =
                        DeadLetter { payload: payload.clone(), position, ..DeadLetter::default() };
                    effects.push(edit.forward(delivery, letter));
                }
                Outcome::Report(statement) => effects.push(edit.report(statement)),
                Outcome::Hold(delivery, handle_ms) => effects.push(edit.hold(delivery, handle_ms)),
                Outcome::Force { job, message, end } => effects.push(edit.force(job, message, end)),
                Outcome::Transferred(delivery) => effects.push(edit.hand_over(delivery)),
                Outcome::Exhausted(source) => {
                    let letters =
                        self.end_exhausted(group_topic, edit.ledger, now_ms, source, edit.changes);
                    edit.has_ends |= !edit.changes.is_empty();
                    effects.extend(letters.iter().map(|_| Effect::Ended));
                    edit.ends().dead.extend(letters);
                }
            }
        }
        // With results, the record of the end replaces a skip.
        if group_topic.notes.has_skips() && !group_topic.notes.keeps_results() {
            let ended = deleted_jobs(edit.changes);
            group_topic.notes.withdraw_skips(&ended, &mut edit.ends().rows);
        }
        let Edit { revoked, ends, has_ends, has_releases, has_deaths, earliest_ms, .. } = edit;

        let (commit, aftermath) = match ends {
            None => (self.submit_if_any(group_topic, &changes), None),
            Some(ends) => self.submit_with_ends(group_topic, &changes, *ends),
        };
        drop(ledger);

        if has_deaths && self.state.suspects.add(group_topic.group) {
            self.state.workers.lock().announce_to_all();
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
            revoked,
            aftermath,
            has_ends,
        }
    }

    #[cold]
    fn submit_with_ends(
        &self,
        of: &GroupTopic,
        changes: &[LedgerChange],
        Ends { mut rows, dead, results, mut succeeded }: Ends,
    ) -> (Option<Commit>, Option<Box<Aftermath>>) {
        of.notes.mark_succeeded(&mut succeeded, &mut rows);
        let has_messages = !dead.is_empty() || !results.is_empty();
        if !has_messages && rows.is_empty() {
            return (self.submit_if_any(of, changes), None);
        }
        if has_messages || changes.len() <= self.state.rows_at_once() {
            record_changes(&mut rows, of.group, of.topic, changes);
            self.note_last_attempts(of, changes);
        } else {
            // Only acks come in such numbers, and a start removes the notes that they leave.
            drop(self.submit_if_any(of, changes));
        }
        let PendingCommit { commit, topics } = if has_messages {
            self.submit_ends(&of.group_name, rows, dead, results)
        } else {
            PendingCommit { commit: self.state.store.submit(rows), topics: None }
        };
        let aftermath =
            Aftermath { topics: topics.unwrap_or_default(), note_writes: of.notes.writes() };
        (Some(commit), Some(Box::new(aftermath)))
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
        } else if settlement.effects.iter().any(Effect::was_settled) {
            // A repeated request writes nothing but reports success, so it waits for the original.
            self.state.store.barrier().await?;
        }
        if let Some(aftermath) = &settlement.aftermath {
            group_topic.notes.settle(aftermath.note_writes);
            aftermath.topics.iter().for_each(|topic| topic.arrived(0));
        }
        // Only now can the reason of each stop be read.
        if let Some(revoked) = &settlement.revoked {
            for key in revoked {
                self.state.workers.lock().announce_stop(*key);
            }
        }
        if !settlement.has_ends {
            return Ok(());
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
        self.state.wake_siblings(group);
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
    pub(super) fn ends(&mut self) -> &mut Ends {
        self.ends.get_or_insert_default()
    }

    pub(super) fn max_attempts(&self) -> u32 {
        self.group_topic.max_attempts.load(Ordering::Relaxed)
    }

    /// Ends a lease. With a `cause`, the delivery appears in the message's history.
    pub(super) fn end(
        &mut self,
        delivery: DeliveryRef,
        cause: Option<EndCause>,
        ending: Option<Ending>,
    ) -> Effect {
        let Self { settler, group_topic, now_ms, .. } = *self;
        let outcome = self.ledger.ack_and(now_ms, delivery, self.changes, |lease| {
            group_topic.waiters.line.add_leases(lease.holder, -1);
            if let Some(ending) = ending {
                group_topic.stats.count_attempt(ending, lease, now_ms);
                if group_topic.stats.functions.is_some() {
                    let job = (delivery.queue, delivery.offset);
                    let run_ms = Some(now_ms - lease.pop_time_ms);
                    settler.state.count_function_ending(group_topic, job, ending, run_ms);
                }
                if group_topic.health.has_streaks() && ending == Ending::Succeeded {
                    group_topic.health.record_success(lease.holder);
                }
            }
            let Some(cause) = cause else { return };
            let journal = &settler.state.journal;
            let ring =
                if matches!(cause, EndCause::Acked) { &journal.acks } else { &journal.failures };
            let queue = QueueKey { topic: group_topic.topic, queue: delivery.queue };
            ring.lock().record(group_topic.group, (queue, delivery.offset), lease, now_ms, cause);
        });
        if let AckOutcome::Acked { wake } = outcome {
            self.has_ends = true;
            if wake && !self.unblocked.contains(&delivery.queue) {
                self.unblocked.push(delivery.queue);
            }
        }
        outcome.into()
    }

    /// Ends a job that waits in a row behind its message group.
    pub(super) fn end_deferred(&mut self, queue: u32, offset: u64) {
        self.ledger.end_deferred(queue, offset, self.changes);
        if !self.unblocked.contains(&queue) {
            self.unblocked.push(queue);
        }
    }

    /// Records that a lease is about to be taken from a holder that may work on.
    #[cold]
    pub(super) fn note_revoked(&mut self, DeliveryRef { queue, offset, pop_time_ms }: DeliveryRef) {
        let Self { settler, group_topic: of, now_ms, .. } = *self;
        self.revoked.get_or_insert_default().push((of.job(queue, offset), pop_time_ms));
        let lease = self.ledger.get(queue, offset).filter(|it| it.pop_time_ms == pop_time_ms);
        if let Some(lease) = lease.filter(|it| it.is_leased(now_ms) && it.is_managed()) {
            let (at, cause) =
                ((of.job(queue, offset).queue, offset), EndCause::Deadline(lease.changed_by));
            settler.state.journal.revoked.lock().record(of.group, at, lease, now_ms, cause);
        }
    }

    #[cold]
    fn is_holder_evicted(&self, delivery: DeliveryRef) -> bool {
        let state = &self.settler.state;
        let lease = self.ledger.get(delivery.queue, delivery.offset);
        let holder = lease.and_then(|lease| state.holders.name(lease.holder));
        holder.is_some_and(|client| state.drains.is_evicted(self.group_topic.group, &client))
    }

    /// Applies an event to a lease, and notes what to count and to wake.
    pub(super) fn change(&mut self, mut change: LeaseChange) -> Effect {
        if matches!(change.event, LeaseEvent::HolderDeath { .. })
            && self.is_holder_evicted(change.lease)
        {
            change.event = LeaseEvent::Stop;
        } else if change.event == LeaseEvent::Timeout {
            self.note_revoked(change.lease);
        }
        let (now_ms, max_attempts) = (self.now_ms, self.max_attempts());
        let observe = |Transition { lease, ending, may_free_slot }: &Transition| {
            if let Some(ending) = *ending {
                self.group_topic.stats.count_release(ending, lease, now_ms);
                if self.group_topic.stats.functions.is_some() {
                    let job = (change.lease.queue, change.lease.offset);
                    let run_ms = (ending == Ending::Failed).then(|| now_ms - lease.pop_time_ms);
                    self.settler.state.count_function_ending(self.group_topic, job, ending, run_ms);
                }
                if matches!(change.event, LeaseEvent::Nack | LeaseEvent::Fail) {
                    self.group_topic.health.record_failure(now_ms, lease);
                }
            }
            self.has_releases |= may_free_slot;
            self.has_deaths |= matches!(lease.state, LeaseState::PresumedDead(_));
            self.earliest_ms = Some(self.earliest_ms.unwrap_or(i64::MAX).min(lease.deadline_ms()));
        };
        let outcome = self.ledger.change_and(now_ms, &change, max_attempts, self.changes, observe);
        if self.has_releases {
            self.group_topic.has_released.store(true, Ordering::Relaxed);
            if self.ledger.take_limited(change.lease.queue) {
                // The polls that the in-flight limit has stopped need not wait for any deadline.
                self.earliest_ms = Some(i64::MIN);
            }
        }
        outcome.into()
    }
}

//! Acks and changes of the invisible duration. One request is one batch in the log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;

use crate::core::Core;
use crate::core::ledger::{
    AckOutcome, ChangeOutcome, ChangedBy, DeliveryRef, LeaseChange, Ledger, LedgerChange,
};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::journal::Outcome;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use waybill_store::{Admit, Batch, Commit, QueueKey};

impl Core {
    /// Acknowledges deliveries durably. Returns one outcome per handle, in order.
    ///
    /// # Errors
    /// The topic does not exist or the store rejects writes. The request then changes nothing.
    pub async fn ack(
        &self,
        group: &str,
        topic: &str,
        handles: &[DeliveryRef],
    ) -> Result<Vec<AckOutcome>, BrokerError> {
        let Some(group_topic) = self.group_topic_by_name(group, topic)? else {
            self.prove_ownership().await?;
            return Ok(vec![AckOutcome::Unknown; handles.len()]);
        };
        self.store.admit(Admit::State)?;
        let (outcomes, commit) = {
            let mut changes = Vec::with_capacity(handles.len());
            let Some(mut ledger) = group_topic.open_ledger() else {
                return Ok(vec![AckOutcome::Unknown; handles.len()]);
            };
            let (now, mut outcomes) = (self.now(), Vec::with_capacity(handles.len()));
            for handle in handles {
                let at =
                    (QueueKey { topic: group_topic.topic, queue: handle.queue }, handle.offset);
                outcomes.push(ledger.ack_and(now, *handle, &mut changes, |lease| {
                    group_topic.waiters.line.add_leases(lease.holder, -1);
                    self.journal.acks.lock().record(
                        group_topic.group,
                        at,
                        lease,
                        now,
                        Outcome::Acked,
                    );
                }));
            }
            let mut commit = self.submit_if_any(&group_topic, &changes);
            if self.notes.len() > 0 && outcomes.contains(&AckOutcome::AlreadyDone) {
                commit = self.withdraw_dead_letters(&group_topic, handles).or(commit);
            }
            (outcomes, commit)
        };
        self.wait_durable(commit, outcomes.contains(&AckOutcome::AlreadyDone)).await?;
        let woken: BTreeSet<u32> = outcomes
            .iter()
            .zip(handles)
            .filter(|(outcome, _)| matches!(outcome, AckOutcome::Acked { wake: true }))
            .map(|(_, handle)| handle.queue)
            .collect();
        if self.suspects.has(group_topic.group) {
            self.wake_group(group_topic.group);
        } else {
            woken.into_iter().for_each(|queue| group_topic.waiters.wake_queue(queue));
        }
        self.lease_ended(group_topic.group);
        let acked =
            outcomes.iter().filter(|outcome| matches!(outcome, AckOutcome::Acked { .. })).count();
        self.metrics.acked(acked as u64, (outcomes.len() - acked) as u64);
        Ok(outcomes)
    }

    /// Changes invisible durations durably. Returns one outcome per entry, in order.
    ///
    /// # Errors
    /// See [`Core::ack`].
    pub async fn change(
        &self,
        group: &str,
        topic: &str,
        entries: &[LeaseChange],
    ) -> Result<Vec<ChangeOutcome>, BrokerError> {
        let Some(group_topic) = self.group_topic_by_name(group, topic)? else {
            self.prove_ownership().await?;
            return Ok(vec![ChangeOutcome::Unknown; entries.len()]);
        };
        self.store.admit(Admit::State)?;
        let (outcomes, commit) = self.submit_changes(&group_topic, entries);
        self.wait_durable(commit, outcomes.contains(&ChangeOutcome::AlreadyDone)).await?;
        let changed = outcomes
            .iter()
            .filter(|outcome| matches!(outcome, ChangeOutcome::Changed { .. }))
            .count();
        self.metrics.changed(changed as u64, (outcomes.len() - changed) as u64);
        Ok(outcomes)
    }

    /// Waits until the outcome is durable.
    ///
    /// A repeated request writes nothing but still reports success, so it waits for the original.
    pub(in crate::core) async fn wait_durable(
        &self,
        commit: Option<Commit>,
        repeats: bool,
    ) -> Result<(), BrokerError> {
        match commit {
            Some(commit) => drop(commit.await?),
            // The handle may come from a broker that has taken over the log.
            None if self.store.has_objects() => self.prove_ownership().await?,
            None if repeats => drop(self.store.barrier().await?),
            None => {}
        }
        Ok(())
    }

    /// Changes leases in memory, submits the batch, and wakes polls whose timers are now too late.
    pub(in crate::core) fn submit_changes(
        &self,
        group_topic: &Arc<GroupTopic>,
        entries: &[LeaseChange],
    ) -> (Vec<ChangeOutcome>, Option<Commit>) {
        let Some(mut ledger) = group_topic.open_ledger() else {
            return (vec![ChangeOutcome::Unknown; entries.len()], None);
        };
        let max_attempts = group_topic.max_attempts.load(Ordering::Relaxed);
        let args: SmallVec<[LeaseChange; 1]> =
            entries.iter().map(|entry| adapt(&ledger, *entry, max_attempts)).collect();
        for entry in entries.iter().filter(|entry| entry.works_on) {
            self.allow_late_ack(group_topic, &mut ledger, entry.lease);
        }
        let mut changes = Vec::with_capacity(args.len());
        let outcomes = ledger.change_many(self.now(), &args, &mut changes);
        let commit = self.submit_if_any(group_topic, &changes);
        let earliest = outcomes.iter().filter_map(deadline).min();
        drop(ledger);
        if entries.iter().any(|entry| entry.died_with.is_some()) {
            self.suspects.add(group_topic.group);
        }
        let releases =
            |entry: &LeaseChange| !matches!(entry.by, ChangedBy::Renewal | ChangedBy::Extension);
        let has_released = entries.iter().any(releases);
        if has_released {
            self.lease_ended(group_topic.group);
        }
        if has_released && self.suspects.has(group_topic.group) {
            self.wake_group(group_topic.group);
        } else if earliest
            .is_some_and(|deadline| deadline < group_topic.armed_ms.load(Ordering::Relaxed))
        {
            group_topic.waiters.wake_each_queue();
        } else if earliest.is_some() {
            group_topic.waiters.notify_observers();
        }
        (outcomes, commit)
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
        let parts = changes.chunks(self.rows_at_once());
        let submit = |part| {
            let mut batch = Batch::new();
            record_changes(&mut batch, group_topic.group, group_topic.topic, part);
            self.store.submit(batch)
        };
        parts.map(submit).last()
    }

    /// Looks up a group's state on a topic. Returns `None` if the group never read the topic.
    pub(in crate::core) fn group_topic_by_name(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<Option<Arc<GroupTopic>>, BrokerError> {
        let topic = self.topic(topic)?;
        let Some(group) = self.catalog.group(group) else { return Ok(None) };
        Ok(self.find_group_topic(group.id, topic.id))
    }
}

/// Adapts a requested change to the state of its lease.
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

fn deadline(outcome: &ChangeOutcome) -> Option<i64> {
    match outcome {
        ChangeOutcome::Changed { pop_time_ms, invisible_ms } => {
            Some(pop_time_ms.saturating_add(*invisible_ms))
        }
        _ => None,
    }
}

//! Acknowledging messages and changing their invisible duration, one or many: one batch in the log either way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::group_topic::GroupTopic;
use super::ledger::{AckOutcome, ChangeArgs, ChangeOutcome, ChangedBy, DeliveryRef, LedgerChange};
use super::record::record_changes;
use crate::core::Core;
use crate::error::BrokerError;
use crate::store::{Admit, Batch, Commit};

/// A change of one message's invisible duration.
#[derive(Debug, Clone, Copy)]
pub struct ChangeEntry {
    /// Which delivery.
    pub handle: DeliveryRef,
    /// New invisible duration from now, milliseconds; 0 or less = visible at once.
    pub invisible_ms: i64,
    /// Whether the next delivery counts as one more attempt.
    pub count: bool,
    /// On whose behalf.
    pub by: ChangedBy,
    /// Whether the client itself named the duration; `None`: the request does not say.
    pub named: Option<bool>,
    /// The holder died, and held so many messages in all.
    pub died_with: Option<u32>,
}

impl Core {
    /// Acknowledges deliveries; what is answered is durable. One outcome per handle, in order.
    ///
    /// # Errors
    /// The whole request fails if the topic does not exist or the store takes no writes; nothing was changed then.
    pub async fn ack(
        &self,
        group: &str,
        topic: &str,
        handles: &[DeliveryRef],
    ) -> Result<Vec<AckOutcome>, BrokerError> {
        let Some(group_topic) = self.group_topic_by_name(group, topic)? else {
            return Ok(vec![AckOutcome::Unknown; handles.len()]);
        };
        self.store.admit(Admit::State)?;
        let (outcomes, commit) = {
            let mut changes = Vec::with_capacity(handles.len());
            let Some(mut ledger) = group_topic.open_ledger() else {
                return Ok(vec![AckOutcome::Unknown; handles.len()]);
            };
            let outcomes = ledger.ack_many(self.now(), handles, &mut changes);
            (outcomes, self.submit_if_any(&group_topic, &changes))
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
        let acked =
            outcomes.iter().filter(|outcome| matches!(outcome, AckOutcome::Acked { .. })).count();
        self.metrics.acked(acked as u64, (outcomes.len() - acked) as u64);
        Ok(outcomes)
    }

    /// Changes invisible durations; what is answered is durable. One outcome per entry, in order.
    ///
    /// # Errors
    /// As [`Core::ack`].
    pub async fn change(
        &self,
        group: &str,
        topic: &str,
        entries: &[ChangeEntry],
    ) -> Result<Vec<ChangeOutcome>, BrokerError> {
        let Some(group_topic) = self.group_topic_by_name(group, topic)? else {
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

    /// Waits for what was submitted, and for what it repeats: a repetition hears that it is done, so the first must be on disk, too.
    async fn wait_durable(&self, commit: Option<Commit>, repeats: bool) -> Result<(), BrokerError> {
        match commit {
            Some(commit) => drop(commit.await?),
            None if repeats => drop(self.store.barrier().await?),
            None => {}
        }
        Ok(())
    }

    /// Changes leases in memory and hands the batch to the store. A poll whose timer would now be too late looks again.
    pub(in crate::core) fn submit_changes(
        &self,
        group_topic: &Arc<GroupTopic>,
        entries: &[ChangeEntry],
    ) -> (Vec<ChangeOutcome>, Option<Commit>) {
        let Some(mut ledger) = group_topic.open_ledger() else {
            return (vec![ChangeOutcome::Unknown; entries.len()], None);
        };
        let max_attempts = group_topic.max_attempts.load(Ordering::Relaxed);
        // After its last failure a message does not come again, so there is nothing to wait for.
        let is_last = |entry: &ChangeEntry| {
            let releases = entry.by == ChangedBy::Client && entry.count;
            let lease = || ledger.get(entry.handle.queue, entry.handle.offset);
            releases && lease().is_some_and(|lease| lease.is_exhausted(max_attempts))
        };
        let args: Vec<ChangeArgs> = entries
            .iter()
            .map(|entry| ChangeArgs {
                lease: entry.handle,
                invisible_ms: if is_last(entry) { 0 } else { entry.invisible_ms },
                count: entry.count,
                by: entry.by,
                named: entry.named,
                died_with: entry.died_with,
            })
            .collect();
        let mut changes = Vec::with_capacity(args.len());
        let outcomes = ledger.change_many(self.now(), &args, &mut changes);
        let commit = self.submit_if_any(group_topic, &changes);
        let earliest = outcomes.iter().filter_map(deadline).min();
        drop(ledger);
        if entries.iter().any(|entry| entry.died_with.is_some()) {
            self.suspects.add(group_topic.group);
        }
        let releases =
            |entry: &ChangeEntry| !matches!(entry.by, ChangedBy::Renewal | ChangedBy::Extension);
        if entries.iter().any(releases) && self.suspects.has(group_topic.group) {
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

    /// Submits changes of which each counts by itself: as one batch, unless they are too many for one. What is answered is the last of
    /// them; it is committed only if all are.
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

    /// The ledger that handles of this group and topic belong to; `None` if the group never read the topic.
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

fn deadline(outcome: &ChangeOutcome) -> Option<i64> {
    match outcome {
        ChangeOutcome::Changed { pop_time_ms, invisible_ms } => {
            Some(pop_time_ms.saturating_add(*invisible_ms))
        }
        _ => None,
    }
}

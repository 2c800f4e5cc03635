//! Applies the [rule about failing workers](crate::core::ledger::health) to a group's members.

use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::State;
use super::group_topic::GroupTopic;
use super::health::HealthTable;
use crate::core::ledger::health::Backoff;
use crate::core::ledger::{DeliveryRef, LeasedBatch};

/// The time for which the result of a walk over all members, or all streaks, stands.
const REVIEW_MS: i64 = 100;

/// A worker that keeps failing.
#[derive(Clone, Copy)]
pub(in crate::core) struct FailingWorker {
    /// The jobs that it has failed in a row.
    pub(in crate::core) jobs: u32,
    /// Whether another member of the topic is not failing.
    pub(in crate::core) backs_off: bool,
}

impl State {
    /// Returns the facts about a client if it keeps failing on this topic. Locks the ledger.
    pub(in crate::core) fn failing_worker(
        &self,
        of: &GroupTopic,
        client: &str,
    ) -> Option<FailingWorker> {
        let (now_ms, holder) = (self.now(), self.holders.find(Some(client)));
        let topic = self.catalog.topic_by_id(of.topic)?;
        let reviewed_ms = of.health.table.lock().reviewed_ms;
        if now_ms - reviewed_ms >= REVIEW_MS {
            let ledger = of.open_ledger()?;
            let is_draining =
                |holder| self.holders.name(holder).is_some_and(|id| self.is_draining(of, &id));
            of.health.update(|table| {
                (table.reviewed_ms, table.soundest_holder) = (now_ms, None);
                table.streaks.review(now_ms, ledger.leased(now_ms));
                table.has_sound_member = table
                    .streaks
                    .has_sound_holder(ledger.leased(now_ms), is_draining)
                    .then_some(true);
            });
        }
        of.health.update(|HealthTable { streaks, has_sound_member, .. }| {
            let jobs = streaks.failed_jobs(holder)?;
            // The other members of a lite group may subscribe to other lite topics.
            let backs_off = of.lite.get().is_none()
                && *has_sound_member.get_or_insert_with(|| {
                    let mut readers = self.staying_readers(of, &topic.config.topic_name);
                    readers.any(|it| streaks.failed_jobs(it).is_none())
                });
            if !backs_off {
                streaks.record_common_failure(holder);
            }
            Some(FailingWorker { jobs, backs_off })
        })
    }

    /// Returns the limit on a client's receive, with any lock to keep until the end of its pick.
    #[cold]
    pub(in crate::core) fn backoff<'a>(
        &self,
        of: &'a GroupTopic,
        client: Option<&str>,
    ) -> Option<(Backoff, Option<MutexGuard<'a, ()>>)> {
        let holder = self.holders.find(client);
        match self.failing_worker(of, client?) {
            Some(worker) if worker.backs_off => {}
            None if self.needs_caution(of, holder) => return Some((Backoff::Caution, None)),
            _ => return None,
        }
        let trial = of.health.trial.lock();
        let mut ledger = of.open_ledger()?;
        let now_ms = self.now();
        let leases = ledger.of_holder(holder).map(|(.., lease)| lease);
        let running = leases.filter(|lease| lease.is_leased(now_ms));
        let backoff = of.health.table.lock().streaks.backoff(now_ms, holder, running)?;
        Some((backoff, Some(trial)))
    }

    /// Records whether the queue moves, from a pick that was made under `backoff`.
    #[cold]
    pub(in crate::core) fn record_pick(
        &self,
        of: &GroupTopic,
        client: Option<&str>,
        backoff: Option<Backoff>,
        batch: &LeasedBatch,
    ) {
        // Without retries, each failed first attempt is a dead letter. So the worker keeps to its
        // growing pauses, however long the queue waits.
        let has_retries = of.max_attempts.load(Ordering::Relaxed) > 1;
        match backoff {
            None | Some(Backoff::Caution) if !batch.messages.is_empty() => {
                of.health.table.lock().streaks.record_delivery(self.now());
            }
            Some(Backoff::Wait) if batch.is_left_to_others && has_retries => {
                let holder = self.holders.find(client);
                of.health.table.lock().streaks.record_refusal(self.now(), holder);
            }
            Some(Backoff::FirstAttempts) => {
                let holder = self.holders.find(client);
                of.health.table.lock().streaks.record_credit(holder, batch.deliveries());
            }
            _ => {}
        }
    }

    /// Takes up to `max` attempts to refund for a receive that has found nothing. Locks the ledger.
    ///
    /// A sidecar's watch names no client, and may be the only sign of an idle member.
    pub(in crate::core) fn take_refunds(
        &self,
        of: &GroupTopic,
        client: Option<&str>,
        max: usize,
    ) -> Vec<DeliveryRef> {
        let holder = self.holders.find(client);
        let Some(ledger) = of.open_ledger() else { return Vec::new() };
        let streaks = &mut of.health.table.lock().streaks;
        if streaks.failed_jobs(holder).is_some() {
            return Vec::new();
        }
        streaks.take_refunds(self.now(), max, |queue, offset| ledger.get(queue, offset))
    }

    /// Returns whether a retry is due, and another member has failed fewer jobs in a row.
    fn needs_caution(&self, of: &GroupTopic, holder: u32) -> bool {
        let own = of.health.table.lock().streaks.length(holder);
        if own == 0
            || of.lite.get().is_some()
            || !of.open_ledger().is_some_and(|mut ledger| ledger.has_due_retries(self.now()))
        {
            return false;
        }
        let Some(topic) = self.catalog.topic_by_id(of.topic) else { return false };
        of.health.update(|HealthTable { streaks, soundest_holder, .. }| {
            let soundest = *soundest_holder.get_or_insert_with(|| {
                let readers = self.staying_readers(of, &topic.config.topic_name);
                readers.min_by_key(|it| streaks.length(*it)).unwrap_or(holder)
            });
            streaks.length(soundest) < own
        })
    }

    /// Returns the holders that take a topic's jobs, and are not draining.
    fn staying_readers(&self, of: &GroupTopic, topic: &str) -> impl Iterator<Item = u32> {
        let now_ms = self.now();
        let readers = self.members.lock().readers(now_ms, &of.group_name, topic);
        readers
            .into_iter()
            .filter(move |id| !self.is_draining(of, id))
            .map(move |id| self.holders.find(Some(id.as_str())))
    }

    /// Returns whether a worker takes no more jobs, as the operator or the worker itself has said.
    ///
    /// In a deploy, the old workers may run their last jobs for hours, and would take no retry.
    fn is_draining(&self, of: &GroupTopic, client: &str) -> bool {
        self.drains.find(of.group, Some(client)).is_some()
            || self.members.lock().has_announced_drain(&of.group_name, client)
    }
}

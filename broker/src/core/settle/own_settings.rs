//! Gives a delivered job its own retries and timeout, and ends the attempts that reach the latter.
//!
//! The message states them. Each delivery copies them into the job's note, and the number of
//! attempts into its lease, so that nothing else has to read the message. Sidecars still apply the
//! queue's job timeout, so a job's own can only be shorter.

use std::collections::BTreeMap;
use std::iter::once;

use bytes::Bytes;
use waybill_protocol::internal::job_queue::OwnSettings;
use waybill_protocol::message::peek_properties;
use waybill_store::{Admit, Batch, Entry};

use super::Settler;
use super::outcome::Outcome;
use super::stalls::buffer_of;
use crate::core::ledger::{
    DeliveryRef, Lease, LeaseChange, LeaseEvent, LeasedBatch, Ledger, LedgerChange,
};
use crate::core::state::group_topic::GroupTopic;
use crate::rows::note::JobKey;

/// After a restart, a worker has this long to report a job that has ended meanwhile.
const RESTART_GRACE_MS: i64 = 15_000;

/// The running attempts with a timeout of their own.
pub(super) type TimedAttempts = BTreeMap<JobKey, TimedAttempt>;

#[derive(Clone, Copy, Debug)]
pub(super) struct TimedAttempt {
    pop_time_ms: i64,
    timeout_ms: i64,
    ends_ms: i64,
    /// The jobs that its worker may have had to finish first, as of the last sweep.
    ahead: usize,
}

impl TimedAttempt {
    fn new(pop_time_ms: i64, timeout_ms: i64) -> Self {
        Self { pop_time_ms, timeout_ms, ends_ms: pop_time_ms + timeout_ms, ahead: usize::MAX }
    }
}

impl Settler {
    /// Applies the settings in the messages of a job queue's pick, before its rows are written.
    pub(in crate::core) fn apply_own_settings(
        &self,
        of: &GroupTopic,
        ledger: &mut Ledger,
        (batch, payloads): (&LeasedBatch, &[(Entry, Bytes)]),
        changes: &mut Vec<LedgerChange>,
        rows: &mut Batch,
    ) {
        for (message, (_, payload)) in batch.messages.iter().zip(payloads) {
            let own = OwnSettings::of(peek_properties(payload).unwrap_or_default());
            if own.is_empty() {
                continue;
            }
            let job @ (queue, offset) = (message.queue, message.offset);
            of.notes.update(&self.state.store, job, rows, |note| note.own = own);
            if let Some(lease) = ledger.set_own_attempts(queue, offset, own.max_attempts()) {
                changes.push(LedgerChange::Put(queue, offset, lease));
            }
            if let Some(timeout_ms) = own.job_timeout_ms {
                let attempt = TimedAttempt::new(batch.pop_time_ms, timeout_ms);
                self.timed_attempts.lock().insert(of.job(queue, offset), attempt);
            }
        }
    }

    /// Finds the running jobs with a timeout of their own, at the broker's start.
    pub(in crate::core) fn restore_timed_attempts(&self) {
        let all: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        for of in all.iter().filter(|of| of.notes.is_used()) {
            let Some(ledger) = of.open_ledger() else { continue };
            for (queue, offset, lease) in ledger.iter().filter(|row| !row.2.is_released()) {
                let own = of.notes.get(&self.state.store, (queue, offset)).own;
                let Some(timeout_ms) = own.job_timeout_ms else { continue };
                let mut attempt = TimedAttempt::new(lease.pop_time_ms, timeout_ms);
                attempt.ends_ms = attempt.ends_ms.max(self.state.now() + RESTART_GRACE_MS);
                self.timed_attempts.lock().insert(of.job(queue, offset), attempt);
            }
        }
    }

    /// Ends the attempts that have reached their job's own timeout. Call it once a second.
    pub fn end_timed_out_attempts(&self) {
        if self.state.store.admit(Admit::State).is_err() {
            return;
        }
        // A pick locks the table under its ledger, so no ledger is locked under the table.
        let attempts = std::mem::take(&mut *self.timed_attempts.lock());
        let mut pop_times = BTreeMap::new();
        for (job, mut attempt) in attempts {
            if self.watch_attempt(job, &mut attempt, &mut pop_times).is_some() {
                self.timed_attempts.lock().entry(job).or_insert(attempt);
            }
        }
    }

    /// Returns `None` once the attempt is over. `pop_times` has those of each holder's jobs.
    fn watch_attempt(
        &self,
        job: JobKey,
        attempt: &mut TimedAttempt,
        pop_times: &mut BTreeMap<(u32, u32, u32), Vec<i64>>,
    ) -> Option<()> {
        let of = self.state.find_group_topic(job.group, job.queue.topic)?;
        let mut ledger = of.open_ledger()?;
        let now_ms = self.state.now();
        let pop_time_ms = attempt.pop_time_ms;
        let delivery = DeliveryRef { queue: job.queue.queue, offset: job.offset, pop_time_ms };
        let lease = *ledger.get(delivery.queue, delivery.offset)?;
        if lease.pop_time_ms != pop_time_ms || !lease.may_still_succeed() {
            return None;
        }
        // A worker that seems to be gone may come back, and go on.
        if !lease.is_leased(now_ms) {
            return Some(());
        }
        if self.may_buffer(&lease) {
            let times = pop_times.entry((of.group, of.topic, lease.holder)).or_insert_with(|| {
                let mut times: Vec<_> =
                    ledger.of_holder(lease.holder).map(|row| row.2.pop_time_ms).collect();
                times.sort_unstable();
                times
            });
            // The job may have begun only now, if one ahead of it has just ended.
            let ahead = times.partition_point(|ms| *ms <= pop_time_ms);
            if ahead < std::mem::replace(&mut attempt.ahead, ahead) {
                attempt.ends_ms = attempt.ends_ms.max(now_ms + attempt.timeout_ms);
            }
        }
        if now_ms < attempt.ends_ms {
            return Some(());
        }
        let delay_ms = self.retry_delay_ms(&of, delivery, &lease);
        let change = LeaseChange {
            client_chose_duration: Some(lease.client_chose_duration),
            ..LeaseChange::new(delivery, delay_ms, LeaseEvent::Timeout)
        };
        // No need to wait: without this row, the job times out again after a restart.
        drop(self.apply(&of, ledger, now_ms, once(Outcome::OwnTimeout(change))));
        None
    }

    fn may_buffer(&self, lease: &Lease) -> bool {
        let client = self.state.holders.name(lease.holder);
        buffer_of(client.as_deref().unwrap_or_default(), lease).is_some()
    }
}

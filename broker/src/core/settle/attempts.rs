//! Notes the deliveries that end without a report, where a group's settings need them.

use std::sync::atomic::Ordering;

use waybill_store::Batch;

use super::Settler;
use super::apply::Edit;
use crate::core::ends::Job;
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent, Ledger};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::notes::TimeLimit;
use crate::rows::lease_state::{LeaseState, ReleaseCause};

impl Settler {
    /// In a group with results, records the deliveries that a pick has replaced with new ones.
    #[cold]
    pub(in crate::core) fn note_redeliveries(
        &self,
        of: &GroupTopic,
        ledger: &mut Ledger,
        replaced: &[(Job, Lease)],
        rows: &mut Batch,
    ) {
        for &(job @ (queue, offset), before) in replaced {
            if !of.notes.keeps_results() || ledger.get(queue, offset).is_none() {
                continue;
            }
            of.notes.update(&self.state.store, job, rows, |note| {
                self.state.note_unacknowledged(note, &before);
            });
            if before.may_still_succeed() {
                ledger.allow_late_ack(DeliveryRef {
                    queue,
                    offset,
                    pop_time_ms: before.pop_time_ms,
                });
            }
        }
    }
}

impl Edit<'_> {
    /// Records what a lease's row forgets of a release: its time, and its cause.
    ///
    /// `limit` is the one to name if the release is a timeout.
    #[cold]
    pub(super) fn note_release(&mut self, change: &LeaseChange, limit: TimeLimit) {
        use ReleaseCause::{Failed, Snoozed, TimedOut};
        let Self { settler: Settler { state, .. }, group_topic: of, now_ms, .. } = *self;
        let DeliveryRef { queue, offset, pop_time_ms } = change.lease;
        let lease = self.ledger.get(queue, offset).filter(|it| it.pop_time_ms == pop_time_ms);
        let Some(&lease) = lease else { return };
        if lease.state == LeaseState::Released(TimedOut)
            && let Some(job) =
                state.workers.lock().session_job((of.job(queue, offset), pop_time_ms))
        {
            job.is_timed_out = true;
        }
        let mut batch = Batch::new();
        of.notes.update(&state.store, (queue, offset), &mut batch, |note| {
            if change.event == LeaseEvent::Timeout {
                self.ledger.allow_late_ack(change.lease);
                note.allow_late_ack(pop_time_ms);
            }
            match lease.state {
                LeaseState::Released(TimedOut) => {
                    state.note_attempt(note, &lease, Some(now_ms));
                    note.set_timed_out(pop_time_ms, limit);
                }
                LeaseState::Released(Failed)
                    if of.notes.keeps_results() || note.error.is_some() =>
                {
                    state.note_attempt(note, &lease, Some(now_ms));
                }
                LeaseState::Released(Snoozed) if note.snoozed_at(pop_time_ms).is_none() => {
                    note.interrupted = None;
                }
                _ if lease.is_interrupted() && of.expires.load(Ordering::Relaxed) => {
                    note.interrupted = Some(lease.attempts);
                }
                _ => {}
            }
        });
        // One request may release more jobs than a batch has space for notes. The change of the
        // lease follows in the log, and is awaited.
        drop(state.submit_if_changed(batch));
    }
}

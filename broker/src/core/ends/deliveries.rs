//! The deliveries of a job that may still speak, each named by its pop time.
//!
//! A note lists those whose outcomes were accepted, and the late ones, which have ended without
//! their workers. The job's end passes these lists on to its row and to its result.

use std::ops::Range;

use waybill_protocol::job::results;
use waybill_protocol::message::{peek_properties, properties};
use waybill_store::Store;

use super::Job;
use super::facts::{DeliveryFacts, End, JobFacts};
use super::notes::JobNotes;
use crate::core::ledger::{DeliveryRef, Lease, LeaseState, Ledger};
use crate::rows::note::JobNote;

/// The deliveries of a job that are remembered as late, and as reported.
const LATE_POPS_MAX: usize = 32;
const PUT_OFF_MAX: usize = 16;

/// The property of a result that has [`JobNote::outcomes_json`].
pub(in crate::core) const OUTCOMES_PROPERTY: &str = results::REPORTED;

impl JobNote {
    /// Records that a delivery's worker has said its outcome.
    pub(in crate::core) fn add_outcome(&mut self, pop_time_ms: i64) {
        self.late_pops.retain(|late| *late != pop_time_ms);
        push_latest(&mut self.put_off_pops, pop_time_ms, PUT_OFF_MAX);
    }

    /// Records that a delivery has ended without its worker, unless that has said its outcome.
    pub(in crate::core) fn allow_late_ack(&mut self, pop_time_ms: i64) {
        if !self.put_off_pops.contains(&pop_time_ms) {
            push_latest(&mut self.late_pops, pop_time_ms, LATE_POPS_MAX);
        }
    }

    /// Tells a ledger of the late deliveries, which it keeps only in memory.
    pub(in crate::core) fn restore_late_acks(&self, (queue, offset): Job, ledger: &mut Ledger) {
        for &pop_time_ms in &self.late_pops {
            ledger.allow_late_ack(DeliveryRef { queue, offset, pop_time_ms });
        }
    }

    /// Returns the deliveries whose outcomes were accepted, for the job's result.
    pub(in crate::core) fn outcomes_json(&self) -> String {
        serde_json::to_string(&self.put_off_pops).unwrap_or_default()
    }

    /// Returns whether the loss of this delivery has produced a result before.
    ///
    /// An outage has failed the job, and the worker's return has withdrawn that failure. If the
    /// worker then says nothing, it only seemed to return, and the first result stands.
    pub(in crate::core) fn has_failed_before(&self, pop_time_ms: i64) -> bool {
        self.withdrawn_pop == Some(pop_time_ms) && self.late_pops.contains(&pop_time_ms)
    }

    /// Turns the note of a failure into that of its last delivery, which goes on.
    pub(in crate::core) fn resume(&mut self, pop_time_ms: i64) {
        self.dead_letter = None;
        self.withdrawn_pop = Some(pop_time_ms);
        self.history.pop();
        self.late_pops.retain(|late| *late != pop_time_ms);
    }

    pub(super) fn has_timed_out(&self, pop_time_ms: i64) -> bool {
        self.history.iter().any(|attempt| attempt.pop == pop_time_ms && attempt.is_timed_out)
    }

    fn has_stalled(&self, pop_time_ms: i64) -> bool {
        self.history.iter().any(|attempt| attempt.pop == pop_time_ms && attempt.is_stalled)
    }
}

fn push_latest(pops: &mut Vec<i64>, pop_time_ms: i64, max: usize) {
    pops.retain(|earlier| *earlier != pop_time_ms);
    pops.insert(0, pop_time_ms);
    pops.truncate(max);
}

/// Returns the range in which the pop times of the deliveries before a lease lie.
pub(super) fn earlier_pops(lease: &Lease) -> Range<i64> {
    lease.first_pop_ms..lease.pop_time_ms
}

/// Reads the accepted deliveries from a result. That of an older version names none.
pub(super) fn outcomes_in_result(payload: &[u8]) -> Option<Vec<i64>> {
    let json = properties::get(peek_properties(payload).ok()?, OUTCOMES_PROPERTY)?;
    serde_json::from_str(json).ok()
}

impl JobNotes {
    /// Returns what the ledger and the job's note say about a delivery.
    #[inline]
    pub(in crate::core) fn delivery_facts(
        &self,
        store: &Store,
        ledger: &Ledger,
        delivery: DeliveryRef,
    ) -> DeliveryFacts {
        let lease = ledger.get(delivery.queue, delivery.offset);
        let mut facts = DeliveryFacts {
            job: JobFacts::unfinished(lease),
            keeps_results: self.keeps_results(),
            has_tokens: self.has_tokens(),
            // A deferred row was never delivered, whatever pop time the handle claims.
            is_latest: lease.is_some_and(|lease| {
                lease.pop_time_ms == delivery.pop_time_ms && !lease.is_deferred()
            }),
            ..DeliveryFacts::default()
        };
        // Nearly all requests come from the worker that has the job, and must cost no read.
        let is_held = facts.is_latest && lease.is_some_and(|lease| !lease.is_released());
        if !is_held || self.has_outcomes((delivery.queue, delivery.offset)) {
            self.add_past(&mut facts, store, ledger, delivery);
        }
        facts
    }

    #[cold]
    fn add_past(
        &self,
        facts: &mut DeliveryFacts,
        store: &Store,
        ledger: &Ledger,
        delivery: DeliveryRef,
    ) {
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        let note = self.get(store, (queue, offset));
        facts.job.end = End::noted(&note);
        facts.has_reported = note.put_off_pops.contains(&pop_time_ms);
        facts.is_timed_out = note.has_timed_out(pop_time_ms);
        facts.is_stalled = note.has_stalled(pop_time_ms);
        let Some(lease) = facts.job.lease else {
            facts.job.is_passed = ledger.next(queue).is_some_and(|next| offset < next);
            return;
        };
        facts.is_late = ledger.allows_late_ack(delivery);
        // Another broker may have stored the copy already, and would run the job all the same.
        let is_leaving = lease.state == LeaseState::Transferring;
        facts.is_earlier =
            !facts.keeps_results && !is_leaving && earlier_pops(&lease).contains(&pop_time_ms);
    }
}

//! Acks of holders that worked on after the limit on work had ended their lease.

use super::Settler;
use crate::core::ledger::{DeliveryRef, Ledger};
use crate::core::state::group_topic::GroupTopic;
use waybill_store::{Batch, QueueKey};

/// The most late deliveries of a job.
const LATE_POPS_MAX: usize = 32;

impl Settler {
    /// Lets the ack of a current delivery finish its message later, even after a restart.
    #[cold]
    pub(in crate::core) fn allow_late_ack(
        &self,
        of: &GroupTopic,
        ledger: &mut Ledger,
        delivery: DeliveryRef,
    ) {
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        if ledger.get(queue, offset).is_none_or(|lease| lease.pop_time_ms != pop_time_ms) {
            return;
        }
        ledger.allow_late_ack(delivery);
        let mut batch = Batch::new();
        let mut note = of.notes.get(&self.state.store, (queue, offset));
        note.late_pops.retain(|earlier| *earlier != pop_time_ms);
        note.late_pops.insert(0, pop_time_ms);
        note.late_pops.truncate(LATE_POPS_MAX);
        of.notes.put((queue, offset), note, &mut batch);
        // The change of the lease follows in the log, and is awaited.
        drop(self.state.store.submit(batch));
    }

    /// Withdraws the dead letter of a late ack, as a redrive would. Returns whether it has one.
    ///
    /// The caller has locked the ledger, and awaits the removal of the note, which follows.
    #[cold]
    pub(super) fn withdraw_dead_letter(&self, of: &GroupTopic, delivery: DeliveryRef) -> bool {
        let note = of.notes.get(&self.state.store, (delivery.queue, delivery.offset));
        let letter = note.dead_letter.filter(|_| note.late_pops.contains(&delivery.pop_time_ms));
        let Some((topic, offset)) = letter else { return false };
        let queue = QueueKey { topic, queue: 0 };
        let mut batch = Batch::new();
        let mut marks = self.state.redrive_marks.0.lock();
        marks.mark(queue, self.state.store.bounds(queue).0, &[offset], &mut batch);
        tracing::info!(group = of.group_name, offset, "a late ack has withdrawn a dead letter");
        drop(self.state.store.submit(batch));
        true
    }
}

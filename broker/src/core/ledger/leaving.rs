//! The rows whose copies are on their way to another broker, or may have arrived there.
//!
//! Such a row accepts neither an ack nor a change, and is never due, however long the other broker
//! takes to say what it has stored.

use super::Ledger;
use super::types::DeliveryRef;

/// The time that a leaving row gets whenever its deadline passes.
const PROLONG_MS: i64 = 30_000;

#[derive(Clone, Debug)]
pub(super) struct Leaving {
    pub(super) rows: Vec<DeliveryRef>,
    /// None of their deadlines is earlier.
    pub(super) due_ms: i64,
}

impl Leaving {
    pub(super) const NONE: Self = Self { rows: Vec::new(), due_ms: i64::MAX };
}

impl Ledger {
    /// Marks the rows of a shipment.
    pub(in crate::core) fn add_leaving(&mut self, rows: &[DeliveryRef]) {
        self.leaving.rows.extend_from_slice(rows);
        self.prolong_leaving();
    }

    /// Unmarks the rows of a shipment whose outcome is known.
    pub(in crate::core) fn remove_leaving(&mut self, rows: &[DeliveryRef]) {
        self.leaving.rows.retain(|row| !rows.contains(row));
    }

    /// Returns the marked rows of all shipments.
    pub(in crate::core) fn leaving(&self) -> &[DeliveryRef] {
        &self.leaving.rows
    }

    /// Returns whether another broker may have a job's copy, which no change here would reach.
    #[inline]
    pub(in crate::core) fn is_leaving(&self, queue: u32, offset: u64) -> bool {
        let rows = &self.leaving.rows;
        !rows.is_empty()
            && self.get(queue, offset).is_some_and(|row| {
                rows.contains(&DeliveryRef { queue, offset, pop_time_ms: row.pop_time_ms })
            })
    }

    /// The new deadlines need no write, because a start marks the rows again.
    #[cold]
    pub(super) fn prolong_leaving(&mut self) {
        let mut due_ms = i64::MAX;
        for row in &self.leaving.rows {
            let Some(queue) = self.queues.get_mut(&row.queue) else { continue };
            let lease = queue.get(row.offset).filter(|lease| lease.pop_time_ms == row.pop_time_ms);
            let Some(mut lease) = lease.copied() else { continue };
            if !lease.is_live(self.clock_ms) {
                lease = lease.with_deadline(self.clock_ms + PROLONG_MS);
                queue.put(row.offset, lease);
            }
            due_ms = due_ms.min(lease.deadline_ms());
        }
        self.leaving.due_ms = due_ms;
    }
}

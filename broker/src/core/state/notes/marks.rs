//! Tells the marks of a group which offsets it skips or replays.

use std::ops::Range;

use waybill_store::{Admit, QueueKey, StoreError};

use crate::core::ends::{Job, JobNotes};
use crate::core::ledger::{Ledger, LedgerChange};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::mark::{MARKS, MARKS_END, Scope};

/// Rows that are read at a time.
const PAGE: usize = 256;

impl State {
    /// Records that a group passes these offsets without a worker's outcome.
    pub(in crate::core) fn mark_skipped(&self, of: &GroupTopic, scope: Scope, offsets: Range<u64>) {
        of.notes.skip(scope, offsets);
        self.submit_marks(&of.notes);
    }

    /// Does the same for single jobs.
    #[cold]
    pub(in crate::core) fn mark_each_skipped(&self, of: &GroupTopic, jobs: &[Job]) {
        of.notes.skip_each(jobs);
        self.submit_marks(&of.notes);
    }

    /// Does the same for the jobs whose rows `changes` delete.
    pub(in crate::core) fn mark_rows_skipped(&self, of: &GroupTopic, changes: &[LedgerChange]) {
        let deleted = changes.iter().filter_map(|change| match change {
            LedgerChange::Delete(queue, offset) => Some((*queue, *offset)),
            _ => None,
        });
        self.mark_each_skipped(of, &Vec::from_iter(deleted));
    }

    /// Does the same for the jobs below `end` that have no row yet, before the ledger passes them.
    pub(in crate::core) fn mark_unread_skipped(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        (queue, end): Job,
    ) {
        let (mut first, next) = (ledger.first_unread(queue), ledger.next(queue).unwrap_or(0));
        // The jobs of lanes lie among ended ones, whose own records win if results were on.
        if first < next
            && let Some(ms) = self.catalog.group(&of.group_name).and_then(|it| it.results_since_ms)
        {
            let recorded = self.offset_at(QueueKey { topic: of.topic, queue }, ms);
            first = recorded.unwrap_or(next).clamp(first, next);
        }
        self.mark_skipped(of, Scope::queue(queue), first..end);
    }

    /// Withdraws the skips from `first` on, whose jobs are unfinished again.
    pub(in crate::core) fn mark_replayed(&self, of: &GroupTopic, scope: Scope, first: u64) {
        of.notes.replay(scope, first);
        self.submit_marks(&of.notes);
    }

    fn submit_marks(&self, notes: &JobNotes) {
        notes.submit_marks(&self.store, self.rows_at_once());
    }

    pub(in crate::core) fn restore_marks(&self) -> Result<(), StoreError> {
        self.for_each_page(MARKS..MARKS_END, PAGE, |page| {
            for (key, value) in page {
                self.notes.restore_marks(key, value);
            }
        })
    }

    /// Removes the runs whose messages or group are gone.
    pub(crate) async fn forget_marks(&self) -> Result<(), StoreError> {
        let all = self.notes.with_marks();
        let groups = self.catalog.groups();
        for notes in all {
            let exists = groups.iter().any(|group| group.id == notes.group)
                && self.catalog.topic_by_id(notes.topic).is_some();
            let has_messages = |queue: QueueKey, offsets: Range<u64>| -> Result<bool, StoreError> {
                if !exists {
                    return Ok(false);
                }
                let first = self.entry(queue, offsets.start)?;
                Ok(first.is_some_and(|entry| entry.offset < offsets.end))
            };
            let mut next = Some((Scope::queue(0), 0));
            while let Some(from) = next.filter(|_| self.store.admit(Admit::State).is_ok()) {
                next = self.with_ledger(&notes, |_| {
                    let next = notes.forget_runs(&self.store, from, has_messages);
                    self.submit_marks(&notes);
                    next
                })?;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

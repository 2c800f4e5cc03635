//! Tells the marks of a group which offsets it skips or replays.

use std::ops::Range;

use waybill_store::{Admit, KeyHash, QueueKey, StoreError};

use crate::core::ends::{Job, JobNotes};
use crate::core::ledger::{Ledger, LedgerChange};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::mark::{MARKS, MARKS_END, Scope};

/// Rows that are read at a time.
const PAGE: usize = 256;
/// The most searches for the jobs of lanes that one skip makes under the lock of its ledger.
const SEARCHES_MAX: usize = 512;
/// The jobs that one such search finds.
const SEARCH_JOBS: usize = 1_024;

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
        let first = ledger.first_unread(queue);
        let next = ledger.next(queue).unwrap_or(0);
        // The jobs of lanes lie among ended ones, whose own records win from this offset on.
        let mut recorded = first;
        if first < next && !of.notes.keeps_results() {
            recorded = next;
        } else if first < next
            && let Some(ms) = self.catalog.group(&of.group_name).and_then(|it| it.results_since_ms)
        {
            let since = self.offset_at(QueueKey { topic: of.topic, queue }, ms);
            recorded = since.unwrap_or(next).clamp(first, next);
        }
        if first < recorded.min(end) {
            self.skip_lanes(of, ledger, (queue, recorded.min(end)));
        }
        self.mark_skipped(of, Scope::queue(queue), recorded..end);
    }

    /// Marks the jobs below `end` that wait in lanes, but not the ended ones among them.
    ///
    /// What the index cannot search is marked whole, since no skipped job may pass for a success.
    fn skip_lanes(&self, of: &GroupTopic, ledger: &Ledger, (queue, end): Job) {
        let key = QueueKey { topic: of.topic, queue };
        let mut jobs: Vec<Job> = Vec::new();
        let mut searches = 0;
        for (property, value, offsets) in ledger.lane_spans(queue) {
            let name = property.as_str();
            let mut rest = offsets.start..offsets.end.min(end);
            // A lane ends with a job of its own, so the last offset needs no search.
            while rest.start + 1 < offsets.end && !rest.is_empty() && searches < SEARCHES_MAX {
                searches += 1;
                let page =
                    self.store.key_offsets(key, name, KeyHash(value), rest.clone(), SEARCH_JOBS);
                let Ok((found, searched)) = page else { break };
                jobs.extend(found.into_iter().map(|offset| (queue, offset)));
                rest.start = searched;
            }
            of.notes.skip(Scope::queue(queue), rest);
        }
        jobs.retain(|(_, offset)| ledger.get(queue, *offset).is_none());
        jobs.sort_unstable();
        of.notes.skip_each(&jobs);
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

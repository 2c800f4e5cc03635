//! Records the successes and skips of a group with results, for as long as their messages last.
//!
//! Marks change under the lock of their ledger. They count only once the group is past the job, so
//! a skip may enter the log ahead of the batch that moves the group.

use std::ops::Range;

use waybill_protocol::message::{peek_properties, properties};
use waybill_store::{Admit, Batch, Keyspace, QueueKey, StoreError};

use super::mark_table::{MarkEvent, Marks};
use super::{Job, JobNotes};
use crate::core::ledger::{Ledger, LedgerChange};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::mark::{self, MARKS, MARKS_END, Run, RunStart, Scope};

/// Rows that are read or examined at a time.
const PAGE: usize = 256;

impl JobNotes {
    /// Returns the marks of a job whose message is `payload`.
    pub(in crate::core) fn marks(&self, (queue, offset): Job, payload: &[u8]) -> Marks {
        let raw = peek_properties(payload).unwrap_or_default();
        let table = self.marks.lock();
        let mut marks = table.get(Scope::queue(queue), offset);
        if let Some(name) = properties::get(raw, properties::LITE_TOPIC) {
            marks.was_skipped |= table.get(Scope::lite_topic(queue, name), offset).was_skipped;
        }
        marks
    }

    /// Changes the marks of a job in the batch that ends it.
    pub(in crate::core) fn mark(&self, event: MarkEvent, (queue, offset): Job, batch: &mut Batch) {
        let mut table = self.marks.lock();
        if event == MarkEvent::Success || !table.is_empty() {
            table.apply(event, Scope::queue(queue), offset..offset + 1);
            self.record_marks(&table.take_changes(), batch);
        }
    }

    /// Marks jobs in the batch that ends them. Neighbours share their rows.
    pub(in crate::core) fn mark_succeeded(&self, jobs: &mut [Job], batch: &mut Batch) {
        if jobs.is_empty() {
            return;
        }
        jobs.sort_unstable();
        let mut table = self.marks.lock();
        for (scope, offsets) in ranges(jobs) {
            table.apply(MarkEvent::Success, scope, offsets);
        }
        self.record_marks(&table.take_changes(), batch);
    }

    fn record_marks(&self, changes: &[(RunStart, Option<Run>)], batch: &mut Batch) {
        for (start, run) in changes {
            let key = mark::key(self.group, self.topic, *start);
            match run {
                Some(run) => batch.put(Keyspace::Meta, &key, &mark::value(*run)),
                None => batch.delete(Keyspace::Meta, &key),
            }
        }
    }
}

/// Joins the jobs that follow each other in a queue.
fn ranges(jobs: &[Job]) -> impl Iterator<Item = (Scope, Range<u64>)> {
    jobs.chunk_by(|(queue, offset), next| (*queue, offset + 1) == *next).filter_map(|neighbours| {
        let &(queue, first) = neighbours.first()?;
        Some((Scope::queue(queue), first..first + neighbours.len() as u64))
    })
}

impl State {
    /// Records that a group passes these offsets without a worker's outcome.
    pub(in crate::core) fn mark_skipped(&self, of: &GroupTopic, scope: Scope, offsets: Range<u64>) {
        if of.notes.keeps_results() {
            of.notes.marks.lock().apply(MarkEvent::Skip, scope, offsets);
            self.submit_marks(&of.notes);
        }
    }

    /// Does the same for single jobs.
    #[cold]
    pub(in crate::core) fn mark_each_skipped(&self, of: &GroupTopic, jobs: &[Job]) {
        if !of.notes.keeps_results() {
            return;
        }
        for (scope, offsets) in ranges(jobs) {
            of.notes.marks.lock().apply(MarkEvent::Skip, scope, offsets);
        }
        self.submit_marks(&of.notes);
    }

    /// Does the same for the jobs whose rows `changes` delete.
    pub(in crate::core) fn mark_rows_skipped(&self, of: &GroupTopic, changes: &[LedgerChange]) {
        let deleted = changes.iter().filter_map(|change| match change {
            LedgerChange::Delete(queue, offset) => Some((*queue, *offset)),
            _ => None,
        });
        if of.notes.keeps_results() {
            self.mark_each_skipped(of, &Vec::from_iter(deleted));
        }
    }

    /// Does the same for the jobs below `end` that have no row yet, before the ledger passes them.
    pub(in crate::core) fn mark_unread_skipped(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        (queue, end): Job,
    ) {
        if !of.notes.keeps_results() {
            return;
        }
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
        of.notes.marks.lock().apply(MarkEvent::Replay, scope, first..u64::MAX);
        self.submit_marks(&of.notes);
    }

    fn submit_marks(&self, notes: &JobNotes) {
        let changes = notes.marks.lock().take_changes();
        for part in changes.chunks(self.rows_at_once()) {
            let mut batch = Batch::new();
            notes.record_marks(part, &mut batch);
            self.store.submit_lazily(batch);
        }
    }

    pub(in crate::core) fn restore_marks(&self) -> Result<(), StoreError> {
        self.for_each_page(MARKS..MARKS_END, PAGE, |page| {
            for (key, value) in page {
                if let Some((group, topic, start, run)) = mark::read(key, value) {
                    self.notes.open(group, topic).marks.lock().restore(start, run);
                }
            }
        })
    }

    /// Removes the runs whose messages or group are gone.
    pub(crate) async fn forget_marks(&self) -> Result<(), StoreError> {
        let mut all: Vec<_> = self.notes.by_ledger.read().values().cloned().collect();
        all.retain(|notes| !notes.marks.lock().is_empty());
        let groups = self.catalog.groups();
        for notes in all {
            let exists = groups.iter().any(|group| group.id == notes.group)
                && self.catalog.topic_by_id(notes.topic).is_some();
            let mut next = Some((Scope::queue(0), 0));
            while let Some(from) = next.filter(|_| self.store.admit(Admit::State).is_ok()) {
                next = self.with_ledger(&notes, |_| {
                    let next = self.forget_runs(&notes, exists, from);
                    self.submit_marks(&notes);
                    next
                })?;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Examines one page of runs, and returns the start of the next.
    fn forget_runs(
        &self,
        notes: &JobNotes,
        exists: bool,
        mut from: RunStart,
    ) -> Result<Option<RunStart>, StoreError> {
        for _ in 0..PAGE {
            let run = notes.marks.lock().next_run(from);
            let Some((start @ (scope, first), offsets)) = run else { return Ok(None) };
            let queue = QueueKey { topic: notes.topic, queue: scope.queue };
            from = (scope, first + 1);
            if !exists
                || self.entry(queue, offsets.start)?.is_none_or(|it| it.offset >= offsets.end)
            {
                notes.marks.lock().remove(start);
            } else if offsets.start >= self.store.bounds(queue).0 {
                // The later messages are stored too.
                from = (scope, u64::MAX);
            }
        }
        Ok(Some(from))
    }
}

//! Records a group's skips, and with results its successes, for as long as their messages last.
//!
//! Marks change under the lock of their ledger. They count only once the group is past the job, so
//! a skip may enter the log ahead of the batch that moves the group.

use std::ops::Range;
use std::sync::atomic::Ordering;

use waybill_protocol::message::{peek_properties, properties};
use waybill_store::{Batch, Keyspace, QueueKey, Store, StoreError};

use super::Job;
use super::mark_table::{MarkEvent, Marks};
use super::notes::{AllNotes, JobNotes};
use crate::rows::mark::{self, Run, RunStart, Scope};

/// Runs that are examined at a time.
const PAGE: usize = 256;

impl AllNotes {
    /// Adds a stored row of marks.
    pub(in crate::core) fn restore_marks(&self, key: &[u8], value: &[u8]) {
        if let Some((group, topic, start, run)) = mark::read(key, value) {
            let notes = self.open(group, topic);
            notes.has_skips.fetch_or(run.word.skipped != 0, Ordering::Relaxed);
            notes.marks.lock().restore(start, run);
        }
    }
}

impl JobNotes {
    /// Returns the marks of a job whose message is `payload`.
    pub(super) fn marks(&self, (queue, offset): Job, payload: &[u8]) -> Marks {
        let raw = peek_properties(payload).unwrap_or_default();
        let table = self.marks.lock();
        let mut marks = table.get(Scope::queue(queue), offset);
        if let Some(name) = properties::get(raw, properties::LITE_TOPIC) {
            marks.was_skipped |= table.get(Scope::lite_topic(queue, name), offset).was_skipped;
        }
        marks
    }

    /// Removes the marks of a job in the batch that fails it.
    pub(super) fn unmark(&self, (queue, offset): Job, batch: &mut Batch) {
        let mut table = self.marks.lock();
        if !table.is_empty() {
            table.apply(MarkEvent::Failure, Scope::queue(queue), offset..offset + 1);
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

    /// Marks offsets as passed without a worker's outcome. [`Self::submit_marks`] must follow.
    pub(in crate::core) fn skip(&self, scope: Scope, offsets: Range<u64>) {
        self.has_skips.fetch_or(!offsets.is_empty(), Ordering::Relaxed);
        self.marks.lock().apply(MarkEvent::Skip, scope, offsets);
    }

    /// Does the same for single jobs.
    pub(in crate::core) fn skip_each(&self, jobs: &[Job]) {
        for (scope, offsets) in ranges(jobs) {
            self.skip(scope, offsets);
        }
    }

    pub(in crate::core) fn has_skips(&self) -> bool {
        self.has_skips.load(Ordering::Relaxed)
    }

    /// Withdraws the skips of jobs that a member has got after all.
    ///
    /// A pull marks what it passes before it commits, since the commit may follow a restart. If
    /// none follows, the jobs go to the next member, whose filter may be wider.
    #[cold]
    pub(in crate::core) fn withdraw_skips(&self, jobs: &[Job], batch: &mut Batch) {
        let mut table = self.marks.lock();
        for &(queue, offset) in jobs {
            if table.get(Scope::queue(queue), offset).was_skipped {
                table.apply(MarkEvent::Replay, Scope::queue(queue), offset..offset + 1);
            }
        }
        self.record_marks(&table.take_changes(), batch);
    }

    /// Withdraws the skips from `first` on. [`Self::submit_marks`] must follow.
    pub(in crate::core) fn replay(&self, scope: Scope, first: u64) {
        self.marks.lock().apply(MarkEvent::Replay, scope, first..u64::MAX);
    }

    /// Writes the changed marks, with up to `rows_max` rows in a batch.
    pub(in crate::core) fn submit_marks(&self, store: &Store, rows_max: usize) {
        let changes = self.marks.lock().take_changes();
        for part in changes.chunks(rows_max) {
            let mut batch = Batch::new();
            self.record_marks(part, &mut batch);
            store.submit_lazily(batch);
        }
    }

    /// Removes the runs without messages from one page, and returns the start of the next page.
    pub(in crate::core) fn forget_runs(
        &self,
        store: &Store,
        mut from: RunStart,
        has_messages: impl Fn(QueueKey, Range<u64>) -> Result<bool, StoreError>,
    ) -> Result<Option<RunStart>, StoreError> {
        for _ in 0..PAGE {
            let run = self.marks.lock().next_run(from);
            let Some((start @ (scope, first), offsets)) = run else { return Ok(None) };
            let queue = QueueKey { topic: self.topic, queue: scope.queue };
            from = (scope, first + 1);
            if !has_messages(queue, offsets.clone())? {
                self.marks.lock().remove(start);
            } else if offsets.start >= store.bounds(queue).0 {
                // The later messages are stored too.
                from = (scope, u64::MAX);
            }
        }
        Ok(Some(from))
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

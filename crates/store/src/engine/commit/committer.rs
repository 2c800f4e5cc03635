//! Group commit: take all queued batches, write them, sync once, apply them, report the results.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::Committed;
use super::queue::{DeferredBatch, QueuedWork, Submission};
use crate::engine::Shared;
use crate::error::StoreError;
use crate::log::batch::Batch;
use crate::log::record::{Operation, Operations, Record};
use crate::log::writer::Writer;
use crate::options::Flush;
use crate::rows::{Entry, QueueKey};

/// The state of the committer thread.
pub(crate) struct Committer {
    shared: Arc<Shared>,
    writer: Writer,
    /// The end of the log when the store was opened.
    opened_at: u64,
    /// The next free offset of each queue, counting the group being committed.
    next: HashMap<QueueKey, u64>,
    /// The group being committed. It is a field so that its allocation is reused.
    group: Vec<Submission>,
}

impl Committer {
    pub(crate) fn new(shared: Arc<Shared>, writer: Writer) -> Self {
        let next = shared.state.read().queues.next_offsets().collect();
        Self { opened_at: writer.end(), shared, writer, next, group: Vec::new() }
    }

    /// Commits until the queue is closed and empty, or the store fails.
    pub(crate) fn run(mut self) {
        let mut arrived = QueuedWork::default();
        while let Some(found) = self.shared.commit_queue.take(arrived) {
            arrived = found;
            self.process(&mut arrived);
        }
        self.end();
    }

    /// Commits the submissions as one group. A rejected batch splits the group.
    pub(crate) fn process(
        &mut self,
        QueuedWork { submissions: arrived, barriers }: &mut QueuedWork,
    ) {
        while !arrived.is_empty() {
            let rejected = self.accept(arrived);
            match self.commit() {
                Ok(unwritten) => self.reject(unwritten, &StoreError::DiskFull),
                Err(error) => self.fail(&error),
            }
            if let Some((error, submission)) = rejected {
                self.reject(vec![submission], &error);
            }
            if self.has_failed() {
                self.reject(
                    std::mem::take(arrived),
                    &StoreError::Failed("an earlier change was rejected".into()),
                );
            }
        }
        if !barriers.is_empty() {
            let answer = match self.shared.commit_queue.rejection() {
                Some(error @ StoreError::Failed(_)) => Err(error),
                _ => Ok(Committed::default()),
            };
            for barrier in barriers.drain(..) {
                // The caller may have stopped waiting.
                let _ = barrier.send(answer.clone());
            }
        }
        if let Err(error) = self.commit_deferred() {
            self.fail(&error);
        }
    }

    fn has_failed(&self) -> bool {
        matches!(self.shared.commit_queue.rejection(), Some(StoreError::Failed(_)))
    }

    /// Completes batches with `error`, after failing the store if rejections are fatal.
    fn reject(&mut self, rejected: Vec<Submission>, error: &StoreError) {
        if !rejected.is_empty() && !self.has_failed() {
            self.shared.on_rejected(error);
        }
        for submission in rejected {
            answer(&self.shared, submission, |_| Err(error.clone()));
        }
    }

    /// Builds the next deferred batch, if any, and commits it as a group of its own.
    fn commit_deferred(&mut self) -> io::Result<()> {
        let shared = self.shared.clone();
        let Some(deferred) = shared.commit_queue.take_deferred() else { return Ok(()) };
        self.group.extend(build_deferred(&shared, deferred));
        for submission in self.commit()? {
            // Never fatal: no state in memory depends on a deferred batch.
            answer(&shared, submission, |_| Err(StoreError::DiskFull));
        }
        Ok(())
    }

    /// Records at shutdown that the whole log is durable, unless the log has failed.
    pub(crate) fn end(&mut self) {
        if self.has_failed() {
            return;
        }
        let finished = if self.writer.end() > self.opened_at { self.finish() } else { Ok(()) };
        if let Err(error) = finished.and_then(|()| self.shared.flusher.confirm_end()) {
            self.fail(&error);
        }
    }

    /// Moves submissions into the group up to the first invalid one, returning it with its error.
    fn accept(&mut self, arrived: &mut Vec<Submission>) -> Option<(StoreError, Submission)> {
        let (shared, mut rejection) = (&*self.shared, None);
        let log_start = shared.log_start();
        let is_valid = |submission: &&Submission| {
            rejection = claim(&mut self.next, shared, log_start, &submission.record).err();
            rejection.is_none()
        };
        let valid = arrived.iter().take_while(is_valid).count();
        self.group.extend(arrived.drain(..valid));
        rejection.map(|error| (error, arrived.remove(0)))
    }

    /// Commits the group and reports the results. Returns the batches that found no space.
    fn commit(&mut self) -> io::Result<Vec<Submission>> {
        if self.group.is_empty() {
            return Ok(Vec::new());
        }
        let shared = self.shared.clone();
        let (started, start) = (Instant::now(), self.writer.end());
        let records = self.group.iter_mut().map(|submission| &mut submission.record);
        let written =
            self.writer.write(records, &shared.space, &shared.segments, &shared.flusher)?;
        if shared.options.flush == Flush::Sync {
            self.writer.zero_ahead(start)?;
            shared.flusher.sync()?;
        } else {
            shared.flusher.confirm()?;
        }
        shared.counters.log_nanos.add(started.elapsed().as_nanos() as u64);
        let unwritten = self.group.split_off(written);
        apply(&shared, &self.group, self.writer.end(), self.writer.segment_end());
        complete(&shared, &mut self.group);
        if !unwritten.is_empty() {
            // Free the offsets that these batches had claimed.
            self.next = shared.state.read().queues.next_offsets().collect();
        }
        Ok(unwritten)
    }

    /// Writes an empty record whose header marks everything before it as durable.
    fn finish(&mut self) -> io::Result<()> {
        let shared = self.shared.clone();
        shared.flusher.sync()?;
        let free = self.writer.segment_end().saturating_sub(self.writer.end());
        if let Ok(mut last) = Batch::new().finish(free) {
            self.writer.write(
                [&mut last].into_iter(),
                &shared.space,
                &shared.segments,
                &shared.flusher,
            )?;
            shared.flusher.sync()?;
            shared.segments.set_committed(self.writer.end());
            let base = shared.segments.base_of(last.position());
            shared.state.write().apply(base, last.position(), last.len(), last.body());
        }
        Ok(())
    }

    /// Fails the store and the current group: the log can no longer be trusted.
    fn fail(&mut self, error: &io::Error) {
        let reason = error.to_string();
        self.shared.fail(&reason);
        for submission in self.group.drain(..) {
            answer(&self.shared, submission, |_| Err(StoreError::Failed(reason.as_str().into())));
        }
    }
}

/// Builds a deferred batch. Completes it at once, and returns `None`, if it is empty or invalid.
pub(crate) fn build_deferred(shared: &Shared, deferred: DeferredBatch) -> Option<Submission> {
    let max = shared.record_max();
    let result = match (deferred.make)(shared) {
        Ok(batch) if batch.is_empty() => Ok(Committed::default()),
        Ok(batch) => match batch.finish(max) {
            Ok(record) => {
                shared.commit_queue.add_pending(record.len());
                return Some(Submission { record, answer: deferred.answer });
            }
            Err(bytes) => Err(StoreError::TooLarge { bytes, max }),
        },
        Err(error) => Err(error),
    };
    // The caller may have stopped waiting.
    let _ = deferred.answer.send(result);
    None
}

/// Makes a written group, which ends at `end`, visible to readers.
pub(crate) fn apply(shared: &Shared, group: &[Submission], end: u64, segment_end: u64) {
    let no_pause = shared.pause.wait();
    // This comes first, so that a reader that finds an entry can read its payload.
    shared.segments.set_committed(end);
    shared.segment_end.set(segment_end);
    let mut state = shared.state.write();
    for Submission { record, .. } in group {
        let base = shared.segments.base_of(record.position());
        state.apply(base, record.position(), record.len(), record.body());
    }
    shared.set_applied(&state);
    drop(state);
    drop(no_pause);
    if shared.checkpoint_is_due() {
        shared.alarm.ring_due();
    }
}

/// Counts an applied group and reports its success.
pub(crate) fn complete(shared: &Shared, group: &mut Vec<Submission>) {
    let bytes = group.iter().map(|submission| submission.record.len()).sum();
    shared.counters.records.add(group.len() as u64);
    shared.counters.bytes.add(bytes);
    shared.counters.groups.add(1);
    shared.counters.largest_group.raise(group.len() as u64);
    for submission in group.drain(..) {
        answer(shared, submission, |record| Ok(Committed { positions: record.into_positions() }));
    }
}

/// Reserves a batch's offsets, checking that they ascend and that linked payloads still exist.
pub(crate) fn claim(
    next: &mut HashMap<QueueKey, u64>,
    shared: &Shared,
    log_start: u64,
    record: &Record,
) -> Result<(), StoreError> {
    let mut claimed = Vec::new();
    for located in Operations::new(record.body()) {
        match located.operation {
            Operation::Append { queue, offset, .. }
            | Operation::Link { queue, entry: Entry { offset, .. } } => {
                let before = next.get(&queue).copied();
                let free = before.unwrap_or(0);
                let gone = match located.operation {
                    Operation::Link { entry, .. }
                        if entry.position < log_start && !shared.may_have_copy(entry.position) =>
                    {
                        Some(entry.position)
                    }
                    _ => None,
                };
                // `u64::MAX` would leave no next offset.
                if gone.is_some() || offset < free || offset == u64::MAX {
                    for (queue, before) in claimed.into_iter().rev() {
                        match before {
                            Some(before) => next.insert(queue, before),
                            None => next.remove(&queue),
                        };
                    }
                    let out_of_order = StoreError::OutOfOrder {
                        topic: queue.topic,
                        queue: queue.queue,
                        offset,
                        next: free,
                    };
                    return Err(gone.map_or(out_of_order, StoreError::NotFound));
                }
                next.insert(queue, offset + 1);
                claimed.push((queue, before));
            }
            // This operation is always alone in its batch, so it never needs undoing.
            Operation::DropTopic { topic } => next.retain(|queue, _| queue.topic != topic),
            // Copy, Trim and Start occur only in deferred batches, which skip this check.
            Operation::Put { .. }
            | Operation::Delete { .. }
            | Operation::Park { .. }
            | Operation::Copy { .. }
            | Operation::Trim { .. }
            | Operation::Start { .. } => {}
        }
    }
    Ok(())
}

pub(crate) fn answer(
    shared: &Shared,
    submission: Submission,
    result: impl FnOnce(Record) -> Result<Committed, StoreError>,
) {
    shared.commit_queue.subtract_pending(submission.record.len());
    // The caller may have stopped waiting.
    let _ = submission.answer.send(result(submission.record));
}

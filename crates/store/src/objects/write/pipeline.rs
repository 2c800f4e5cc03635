//! The committer of a log in an object store: it writes on while earlier batches await their puts.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use crate::engine::Shared;
use crate::engine::commit::committer::{answer, apply, build_deferred, claim, complete};
use crate::engine::commit::queue::{DeferredBatch, QueuedWork, Submission};
use crate::engine::commit::{CommitResult, Committed};
use crate::error::StoreError;
use crate::log::record::{Operation, Operations};
use crate::log::writer::Writer;
use crate::objects::format::SegmentId;
use crate::objects::link::Link;
use crate::options::Drive;
use crate::rows::QueueKey;

/// The batches between the commit queue and their completion.
pub(crate) struct Pipeline {
    shared: Arc<Shared>,
    link: Arc<Link>,
    writer: Writer,
    /// The next free offset of each queue, and the start of the log, counting `unconfirmed`.
    next: HashMap<QueueKey, u64>,
    log_start: u64,
    /// The batches that are written and await their chunks, in log order.
    unconfirmed: VecDeque<Submission>,
    /// Callers waiting for the log to be committed up to a position.
    barriers: VecDeque<(u64, oneshot::Sender<CommitResult>)>,
    /// A batch that is built once `unconfirmed` is empty. Nothing is written until then.
    deferred: Option<DeferredBatch>,
}

impl Pipeline {
    pub(crate) fn new(shared: Arc<Shared>, link: Arc<Link>, writer: Writer) -> Self {
        let next = shared.state.read().queues.next_offsets().collect();
        Self {
            log_start: shared.log_start(),
            shared,
            link,
            writer,
            next,
            unconfirmed: VecDeque::new(),
            barriers: VecDeque::new(),
            deferred: None,
        }
    }

    /// Commits until the queue is closed and empty, or the store fails.
    pub(crate) fn run(mut self) {
        while self.shared.commit_queue.wait(self.deferred.is_none(), self.is_idle()) {
            self.step();
        }
        self.step();
    }

    /// Returns true if no batch awaits the object store.
    pub(crate) fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Completes the batches whose chunks are confirmed, and writes the queued ones.
    pub(crate) fn step(&mut self) {
        self.complete_confirmed();
        if let Err(error) = self.write_queued() {
            self.shared.fail(&error.to_string());
        }
        // Callers may have stopped waiting, so sending can fail.
        if let Some(error) = self.shared.commit_queue.failure() {
            for submission in self.unconfirmed.drain(..) {
                answer(&self.shared, submission, |_| Err(error.clone()));
            }
            let deferred = self.deferred.take().map(|deferred| deferred.answer);
            for caller in self.barriers.drain(..).map(|(_, caller)| caller).chain(deferred) {
                let _ = caller.send(Err(error.clone()));
            }
        }
        let committed = self.shared.segments.committed();
        let passed = self.barriers.partition_point(|(position, _)| *position <= committed);
        for (_, caller) in self.barriers.drain(..passed) {
            let _ = caller.send(Ok(Committed::default()));
        }
    }

    /// Applies whole chunks only, so that no checkpoint ends inside one.
    fn complete_confirmed(&mut self) {
        let durable = self.link.progress().durable;
        let count = self.unconfirmed.partition_point(|batch| batch.record.position() < durable);
        if count > 0 {
            self.link.write_steps.add(1);
            self.link.journal.write();
            self.link.write_steps.add(1);
            let mut group: Vec<_> = self.unconfirmed.drain(..count).collect();
            self.shared.flusher.set_durable(durable);
            apply(&self.shared, &group, durable, self.writer.segment_end());
            complete(&self.shared, &mut group);
        }
    }

    fn write_queued(&mut self) -> io::Result<()> {
        while self.shared.commit_queue.failure().is_none()
            && (self.deferred.is_none() || self.is_idle())
        {
            if let Some(deferred) = self.deferred.take() {
                self.write_deferred(deferred)?;
            }
            // Taking it first ensures that all earlier submissions precede it.
            self.deferred = self.shared.commit_queue.take_deferred();
            let QueuedWork { submissions, barriers } = self.shared.commit_queue.take_now();
            let written = self.write_submissions(submissions);
            self.barriers.extend(barriers.into_iter().map(|caller| (self.writer.end(), caller)));
            if written.is_err() || self.deferred.is_none() {
                return written;
            }
        }
        Ok(())
    }

    fn write_submissions(&mut self, submissions: Vec<Submission>) -> io::Result<()> {
        let mut group = Vec::with_capacity(submissions.len());
        for submission in submissions {
            match claim(&mut self.next, &self.shared, self.log_start, &submission.record) {
                Ok(()) => group.push(submission),
                Err(error) => self.reject(submission, error),
            }
        }
        let unwritten = self.write(group)?;
        if !unwritten.is_empty() {
            // Free the offsets that these batches had claimed. The others were valid before.
            self.next = self.shared.state.read().queues.next_offsets().collect();
            for submission in &self.unconfirmed {
                let _ = claim(&mut self.next, &self.shared, 0, &submission.record);
            }
        }
        for submission in unwritten {
            self.reject(submission, StoreError::DiskFull);
        }
        Ok(())
    }

    fn write_deferred(&mut self, deferred: DeferredBatch) -> io::Result<()> {
        let Some(submission) = build_deferred(&self.shared, deferred) else { return Ok(()) };
        let start = match Operations::new(submission.record.body()).next().map(|at| at.operation) {
            Some(Operation::Start { position }) => position,
            _ => 0,
        };
        match self.write(vec![submission])?.pop() {
            // Never fatal: no state in memory depends on a deferred batch.
            Some(unwritten) => answer(&self.shared, unwritten, |_| Err(StoreError::DiskFull)),
            None => self.log_start = self.log_start.max(start),
        }
        Ok(())
    }

    fn reject(&self, submission: Submission, error: StoreError) {
        let error = self.shared.commit_queue.failure().unwrap_or_else(|| {
            self.shared.on_rejected(&error);
            error
        });
        answer(&self.shared, submission, |_| Err(error));
    }

    /// Writes batches to the cache and queues them for a put. Returns those that were not written.
    fn write(&mut self, mut group: Vec<Submission>) -> io::Result<Vec<Submission>> {
        // After a fatal rejection, later batches may rely on the rejected one.
        if group.is_empty() || self.shared.commit_queue.failure().is_some() {
            return Ok(group);
        }
        let started = Instant::now();
        self.link.write_steps.add(1);
        let unwritten = self.write_to_cache(&mut group).map(|written| group.split_off(written));
        self.link.write_steps.add(1);
        self.shared.counters.log_nanos.add(started.elapsed().as_nanos() as u64);
        if unwritten.is_ok() {
            // Truncation stops short of uncommitted records, so every segment is found.
            self.link.outbox.extend(group.iter().filter_map(|Submission { record, .. }| {
                let segment = self.shared.segments.find(record.position())?;
                Some((SegmentId::of(&segment), record))
            }));
        }
        self.unconfirmed.extend(group);
        unwritten
    }

    fn write_to_cache(&mut self, group: &mut [Submission]) -> io::Result<usize> {
        let Shared { options, space, segments, flusher, .. } = &*self.shared;
        let records = group.iter_mut().map(|submission| &mut submission.record);
        // Without threads, nobody else reserves the segments for a long backlog.
        let records = records.inspect(|_| {
            if matches!(options.drive, Drive::Manual { .. }) {
                space.reserve(segments);
            }
        });
        self.writer.write(records, space, segments, flusher)
    }
}

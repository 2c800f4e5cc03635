//! The queue in which batches wait for the committer, in submission order.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, oneshot};

use super::batch::Batch;
use super::commit::{Answer, Commit, Committed};
use super::error::StoreError;
use super::log::record::Record;
use super::shared::Shared;

/// A submitted batch and the channel for its result.
#[derive(Debug)]
pub(super) struct Submission {
    pub(super) record: Record,
    pub(super) answer: oneshot::Sender<Answer>,
}

/// Builds a batch from the committed state.
type Make = Box<dyn FnOnce(&Shared) -> Result<Batch, StoreError> + Send>;

/// A batch that is built only after all earlier batches are committed and visible.
pub(super) struct Late {
    pub(super) make: Make,
    pub(super) answer: oneshot::Sender<Answer>,
}

impl fmt::Debug for Late {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Late")
    }
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Open,
    Closing,
    Failed(Arc<str>),
}

/// The work that the committer takes from the queue in one step.
#[derive(Debug, Default)]
pub(super) struct Arrived {
    pub(super) submissions: Vec<Submission>,
    /// Callers waiting for these submissions, and all earlier ones, to be committed.
    pub(super) settled: Vec<oneshot::Sender<Answer>>,
}

#[derive(Debug, Default)]
struct Waiting {
    arrived: Arrived,
    late: VecDeque<Late>,
    phase: Phase,
    /// True if the committer is asleep and needs a wake-up.
    asleep: bool,
}

/// The queue in front of the committer.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    waiting: Mutex<Waiting>,
    arrived: Condvar,
    /// Notified of new work when there is no committer thread.
    bell: Option<Arc<Notify>>,
    /// The size of all batches that are submitted and not yet complete.
    pending_bytes: AtomicU64,
}

impl Inbox {
    /// Creates an open queue that notifies `bell` of new work.
    pub(super) fn with_bell(bell: Option<Arc<Notify>>) -> Self {
        Self { bell, ..Self::default() }
    }

    /// Adds a record to the end of the queue.
    pub(super) fn submit(&self, record: Record) -> Commit {
        let bytes = record.len();
        self.put(|waiting, answer| {
            self.expect(bytes);
            waiting.arrived.submissions.push(Submission { record, answer });
        })
    }

    /// Queues a batch that is built and committed after all earlier batches.
    ///
    /// Under load, later submissions may overtake it.
    pub(super) fn submit_late(
        &self,
        make: impl FnOnce(&Shared) -> Result<Batch, StoreError> + Send + 'static,
    ) -> Commit {
        self.put(|waiting, answer| waiting.late.push_back(Late { make: Box::new(make), answer }))
    }

    /// Returns a commit that completes after all earlier submissions, at once if there are none.
    pub(super) fn settled(&self) -> Commit {
        match self.pending_bytes() {
            0 => Commit::answered(Ok(Committed::default())),
            _ => self.put(|waiting, answer| waiting.arrived.settled.push(answer)),
        }
    }

    fn put(&self, put: impl FnOnce(&mut Waiting, oneshot::Sender<Answer>)) -> Commit {
        let mut waiting = self.waiting.lock();
        match &waiting.phase {
            Phase::Open => {}
            Phase::Closing => return Commit::answered(Err(StoreError::Closed)),
            Phase::Failed(reason) => {
                return Commit::answered(Err(StoreError::Failed(reason.clone())));
            }
        }
        let (answer, commit) = Commit::pending();
        put(&mut waiting, answer);
        let wake = std::mem::take(&mut waiting.asleep);
        drop(waiting);
        if wake {
            self.arrived.notify_one();
        }
        if let Some(bell) = &self.bell {
            bell.notify_one();
        }
        commit
    }

    /// Takes all queued work without blocking.
    pub(super) fn take_now(&self) -> Arrived {
        std::mem::take(&mut self.waiting.lock().arrived)
    }

    /// Takes the next deferred batch, if any.
    pub(super) fn take_late(&self) -> Option<Late> {
        self.waiting.lock().late.pop_front()
    }

    /// Blocks until there is work and takes it. Returns `None` if no more work can arrive.
    ///
    /// The result is empty if only a deferred batch is queued. The buffers of `emptied` are reused.
    pub(super) fn take(&self, emptied: Arrived) -> Option<Arrived> {
        let mut waiting = self.waiting.lock();
        loop {
            let Arrived { submissions, settled } = &waiting.arrived;
            if !submissions.is_empty() || !settled.is_empty() || !waiting.late.is_empty() {
                return Some(std::mem::replace(&mut waiting.arrived, emptied));
            }
            if !matches!(waiting.phase, Phase::Open) {
                return None;
            }
            waiting.asleep = true;
            self.arrived.wait(&mut waiting);
        }
    }

    /// Counts `bytes` as pending.
    pub(super) fn expect(&self, bytes: u64) {
        self.pending_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Stops counting `bytes` as pending.
    pub(super) fn answered(&self, bytes: u64) {
        self.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The size of all batches that are submitted and not yet complete.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// Rejects new batches. Queued batches are still committed.
    pub(super) fn close(&self) {
        let mut waiting = self.waiting.lock();
        if matches!(waiting.phase, Phase::Open) {
            waiting.phase = Phase::Closing;
        }
        drop(waiting);
        self.arrived.notify_all();
    }

    /// Completes all queued and future batches with `Failed`. The first reason is kept.
    pub(super) fn fail(&self, reason: Arc<str>) {
        let mut waiting = self.waiting.lock();
        if !matches!(waiting.phase, Phase::Failed(_)) {
            waiting.phase = Phase::Failed(reason.clone());
        }
        let Arrived { submissions: refused, settled } = std::mem::take(&mut waiting.arrived);
        let late = std::mem::take(&mut waiting.late);
        drop(waiting);
        self.arrived.notify_all();
        for answer in late.into_iter().map(|late| late.answer).chain(settled) {
            let _ = answer.send(Err(StoreError::Failed(reason.clone())));
        }
        for submission in refused {
            self.answered(submission.record.len());
            // The caller may have stopped waiting.
            let _ = submission.answer.send(Err(StoreError::Failed(reason.clone())));
        }
    }

    /// Returns the reason why new batches are rejected, if they are.
    pub(super) fn refuses(&self) -> Option<StoreError> {
        match &self.waiting.lock().phase {
            Phase::Open => None,
            Phase::Closing => Some(StoreError::Closed),
            Phase::Failed(reason) => Some(StoreError::Failed(reason.clone())),
        }
    }
}

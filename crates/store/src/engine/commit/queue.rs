//! The queue in which batches wait for the committer, in submission order.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use super::{Commit, CommitResult, Committed};
use crate::engine::Shared;
use crate::error::StoreError;
use crate::log::batch::Batch;
use crate::log::record::Record;

/// The longest that a [`Haste::Lazy`] batch waits for others.
const LAZY_DELAY: Duration = Duration::from_millis(10);

/// Whether somebody waits for a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Haste {
    Awaited,
    Lazy,
}

/// A submitted batch and the channel for its result.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) record: Record,
    pub(crate) answer: oneshot::Sender<CommitResult>,
}

/// Builds a batch from the committed state.
type BatchBuilder = Box<dyn FnOnce(&Shared) -> Result<Batch, StoreError> + Send>;

/// A batch that is built only after all earlier batches are committed and visible.
pub(crate) struct DeferredBatch {
    pub(crate) make: BatchBuilder,
    pub(crate) answer: oneshot::Sender<CommitResult>,
}

impl fmt::Debug for DeferredBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeferredBatch")
    }
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Open,
    Closing,
    Failed(StoreError),
}

/// The work that the committer takes from the queue in one step.
#[derive(Debug, Default)]
pub(crate) struct QueuedWork {
    pub(crate) submissions: Vec<Submission>,
    /// Callers waiting for these submissions, and all earlier ones, to be committed.
    pub(crate) barriers: Vec<oneshot::Sender<CommitResult>>,
}

#[derive(Debug, Default)]
struct QueueState {
    arrived: QueuedWork,
    deferred: VecDeque<DeferredBatch>,
    phase: Phase,
    /// True if the committer is asleep and needs a wake-up.
    asleep: bool,
    /// True if the committer wakes by itself within [`LAZY_DELAY`].
    dozing: bool,
    /// True if somebody waits for any of the arrived work.
    awaited: bool,
    /// True from a [`CommitQueue::wake`] until the next wait.
    woken: bool,
    /// The threads that have a [`Gathering`].
    gatherers: Vec<ThreadId>,
}

impl QueueState {
    fn has_work(&self) -> bool {
        let QueuedWork { submissions, barriers } = &self.arrived;
        !submissions.is_empty() || !barriers.is_empty() || !self.deferred.is_empty()
    }
}

/// The queue in front of the committer.
#[derive(Debug, Default)]
pub(crate) struct CommitQueue {
    state: Mutex<QueueState>,
    arrived: Condvar,
    /// Notified of new work when there is no committer thread.
    bell: Option<Arc<Notify>>,
    /// The size of all batches that are submitted and not yet complete.
    pending_bytes: AtomicU64,
}

/// While it lives, the batches of its thread do not wake the committer.
pub(crate) struct Gathering<'a> {
    queue: &'a CommitQueue,
    thread: ThreadId,
}

impl Drop for Gathering<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.gatherers.retain(|thread| *thread != self.thread);
        if state.has_work() {
            self.queue.announce_work(state);
        }
    }
}

impl CommitQueue {
    /// Creates an open queue that notifies `bell` of new work.
    pub(crate) fn with_bell(bell: Option<Arc<Notify>>) -> Self {
        Self { bell, ..Self::default() }
    }

    /// Adds a record to the end of the queue.
    pub(crate) fn submit(&self, record: Record, haste: Haste) -> Commit {
        let bytes = record.len();
        self.put(haste, |state, answer| {
            self.add_pending(bytes);
            state.arrived.submissions.push(Submission { record, answer });
        })
    }

    /// Queues a batch that is built and committed after all earlier batches.
    ///
    /// Under load, later submissions may overtake it.
    pub(crate) fn submit_deferred(
        &self,
        make: impl FnOnce(&Shared) -> Result<Batch, StoreError> + Send + 'static,
    ) -> Commit {
        self.put(Haste::Awaited, |state, answer| {
            state.deferred.push_back(DeferredBatch { make: Box::new(make), answer })
        })
    }

    /// Returns a commit that completes after all earlier submissions, at once if there are none.
    pub(crate) fn barrier(&self) -> Commit {
        match self.pending_bytes() {
            // After a failure nothing is pending either, but memory is ahead of the disk.
            0 => Commit::ready(self.rejection().map_or(Ok(Committed::default()), Err)),
            _ => self.put(Haste::Awaited, |state, answer| state.arrived.barriers.push(answer)),
        }
    }

    fn put(
        &self,
        haste: Haste,
        put: impl FnOnce(&mut QueueState, oneshot::Sender<CommitResult>),
    ) -> Commit {
        let mut state = self.state.lock();
        match &state.phase {
            Phase::Open => {}
            Phase::Closing => return Commit::ready(Err(StoreError::Closed)),
            Phase::Failed(reason) => {
                return Commit::ready(Err(reason.clone()));
            }
        }
        let (answer, commit) = Commit::pending();
        put(&mut state, answer);
        state.awaited |= haste == Haste::Awaited;
        if state.gatherers.is_empty() || !state.gatherers.contains(&thread::current().id()) {
            self.announce_work(state);
        }
        commit
    }

    /// Lets the next batches of this thread reach the committer together.
    pub(crate) fn gather(&self) -> Gathering<'_> {
        let thread = thread::current().id();
        self.state.lock().gatherers.push(thread);
        Gathering { queue: self, thread }
    }

    fn announce_work(&self, mut state: MutexGuard<'_, QueueState>) {
        let wake = (state.awaited || !state.dozing) && std::mem::take(&mut state.asleep);
        drop(state);
        if wake {
            self.arrived.notify_one();
        }
        if let Some(bell) = &self.bell {
            bell.notify_one();
        }
    }

    /// Takes all queued work without blocking.
    pub(crate) fn take_now(&self) -> QueuedWork {
        std::mem::take(&mut self.state.lock().arrived)
    }

    /// Takes the next deferred batch, if any.
    pub(crate) fn take_deferred(&self) -> Option<DeferredBatch> {
        self.state.lock().deferred.pop_front()
    }

    /// Blocks until there is work and takes it. Returns `None` if no more work can arrive.
    ///
    /// The result is empty if only a deferred batch is queued. The buffers of `emptied` are reused.
    pub(crate) fn take(&self, emptied: QueuedWork) -> Option<QueuedWork> {
        let mut state = self.state.lock();
        loop {
            let is_open = matches!(state.phase, Phase::Open);
            if state.has_work() {
                if is_open && !state.awaited && state.deferred.is_empty() {
                    (state.asleep, state.dozing) = (true, true);
                    self.arrived.wait_for(&mut state, LAZY_DELAY);
                }
                (state.asleep, state.dozing, state.awaited) = (false, false, false);
                return Some(std::mem::replace(&mut state.arrived, emptied));
            }
            if !is_open {
                return None;
            }
            state.asleep = true;
            self.arrived.wait(&mut state);
        }
    }

    /// Blocks until [`CommitQueue::wake`], or until there is work if the caller `accepts_work`.
    ///
    /// Returns false if the store has failed, or is closing and the caller `is_idle`.
    pub(crate) fn wait(&self, accepts_work: bool, is_idle: bool) -> bool {
        let mut state = self.state.lock();
        while !(std::mem::take(&mut state.woken) || (accepts_work && state.has_work())) {
            match state.phase {
                Phase::Failed(_) => return false,
                Phase::Closing if is_idle => return false,
                Phase::Open | Phase::Closing => state.asleep = accepts_work,
            }
            self.arrived.wait(&mut state);
        }
        true
    }

    /// Tells the committer that written batches can be completed.
    pub(crate) fn wake(&self) {
        self.state.lock().woken = true;
        self.arrived.notify_one();
        if let Some(bell) = &self.bell {
            bell.notify_one();
        }
    }

    /// Counts `bytes` as pending.
    pub(crate) fn add_pending(&self, bytes: u64) {
        self.pending_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Stops counting `bytes` as pending.
    pub(crate) fn subtract_pending(&self, bytes: u64) {
        self.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The size of all batches that are submitted and not yet complete.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// Rejects new batches. Queued batches are still committed.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        if matches!(state.phase, Phase::Open) {
            state.phase = Phase::Closing;
        }
        drop(state);
        self.arrived.notify_all();
    }

    /// Completes all queued and future batches with an error. The first reason is kept.
    pub(crate) fn fail(&self, reason: StoreError) {
        let mut state = self.state.lock();
        if !matches!(state.phase, Phase::Failed(_)) {
            state.phase = Phase::Failed(reason.clone());
        }
        let QueuedWork { submissions: rejected, barriers } = std::mem::take(&mut state.arrived);
        let deferred = std::mem::take(&mut state.deferred);
        drop(state);
        self.arrived.notify_all();
        for answer in deferred.into_iter().map(|deferred| deferred.answer).chain(barriers) {
            let _ = answer.send(Err(reason.clone()));
        }
        for submission in rejected {
            self.subtract_pending(submission.record.len());
            // The caller may have stopped waiting.
            let _ = submission.answer.send(Err(reason.clone()));
        }
    }

    /// Returns the error of a store that has failed or is fenced.
    pub(crate) fn failure(&self) -> Option<StoreError> {
        self.rejection().filter(|rejection| !matches!(rejection, StoreError::Closed))
    }

    /// Returns the reason why new batches are rejected, if they are.
    pub(crate) fn rejection(&self) -> Option<StoreError> {
        match &self.state.lock().phase {
            Phase::Open => None,
            Phase::Closing => Some(StoreError::Closed),
            Phase::Failed(reason) => Some(reason.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gathering_delays_only_the_wake_up_for_its_own_thread() {
        let queue = CommitQueue::default();
        let submit = || drop(queue.submit(Batch::new().finish(1 << 20).unwrap(), Haste::Awaited));
        queue.state.lock().asleep = true;
        let gathering = queue.gather();
        submit();
        submit();
        assert!(queue.state.lock().asleep);
        drop(gathering);
        assert!(!queue.state.lock().asleep);

        queue.state.lock().asleep = true;
        let _gathering = queue.gather();
        thread::scope(|scope| scope.spawn(submit).join().unwrap());
        assert!(!queue.state.lock().asleep);
    }

    #[tokio::test]
    async fn a_barrier_fails_once_the_store_has_failed() {
        let queue = CommitQueue::default();
        assert!(queue.barrier().await.is_ok());
        queue.fail(StoreError::Failed("broken disk".into()));
        assert!(matches!(queue.barrier().await, Err(StoreError::Failed(_))));
    }
}

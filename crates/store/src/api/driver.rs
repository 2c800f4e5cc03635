//! Runs the store's background work on threads, or keeps it for the owner to run.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::disk::lock::DirLock;
use crate::engine::commit::committer::Committer;
use crate::engine::{Shared, checkpoint};
use crate::error::StoreError;
use crate::index::IndexError;
use crate::objects::session::Session;
use crate::objects::write::pipeline::Pipeline;
use crate::options::Flush;

/// Runs the store's background work, as chosen by [`Drive`](crate::Drive).
pub(super) enum Driver {
    Threads(Threads),
    Manual { committer: Box<Committer>, lock: DirLock },
    ManualOnObjects { session: Session, pipeline: Box<Pipeline>, lock: DirLock },
}

pub(super) struct Threads {
    committer: JoinHandle<()>,
    space: JoinHandle<()>,
    flusher: Option<JoinHandle<()>>,
    checkpoints: JoinHandle<Result<(), IndexError>>,
    session: Option<Session>,
    lock: DirLock,
}

impl Threads {
    pub(super) fn start(
        shared: &Arc<Shared>,
        commit: impl FnOnce() + Send + 'static,
        session: Option<Session>,
        lock: DirLock,
    ) -> Result<Driver, StoreError> {
        Ok(Driver::Threads(Self {
            committer: spawn("store-committer", shared, |_| commit())?,
            space: spawn("store-space", shared, |shared| shared.space.run(&shared.segments))?,
            flusher: match shared.options.flush {
                Flush::Sync => None,
                Flush::Async => Some(spawn("store-flusher", shared, run_flusher)?),
            },
            checkpoints: spawn("store-index", shared, checkpoint::run)?,
            session,
            lock,
        }))
    }

    /// Commits what is pending, writes a final checkpoint and unlocks the directory.
    pub(super) fn stop(self, shared: &Shared) -> Result<(), StoreError> {
        // The order matters: the committer may be waiting for space, and the final checkpoint must
        // follow the final commit.
        shared.commit_queue.close();
        if let Some(session) = &self.session {
            session.start_close_timer();
        }
        let committed = self.committer.join();
        shared.space.stop();
        let spaced = self.space.join();
        shared.flusher.stop();
        let flushed = self.flusher.map_or(Ok(()), JoinHandle::join);
        shared.alarm.close();
        let checkpointed = self.checkpoints.join();
        if let Some(session) = &self.session {
            session.finish_blocking();
        }
        shared.index.close();
        drop(self.lock);
        let ended = |thread: &str| StoreError::Failed(format!("the {thread} thread ended").into());
        committed.map_err(|_| ended("committer"))?;
        spaced.map_err(|_| ended("space"))?;
        flushed.map_err(|_| ended("flusher"))?;
        if let Some(failed) = shared.commit_queue.failure() {
            return Err(failed);
        }
        Ok(checkpointed.map_err(|_| ended("index"))??)
    }
}

/// Runs the sync thread of [`Flush::Async`]. A checkpoint may be waiting for each sync.
fn run_flusher(shared: &Shared) {
    let interval = shared.options.async_sync_interval;
    if let Err(error) = shared.flusher.run(interval, || shared.alarm.ring()) {
        shared.fail(&error.to_string());
    }
}

/// Starts a thread. A panic in it fails the store, so that callers do not wait forever.
fn spawn<T: Send + 'static>(
    name: &str,
    shared: &Arc<Shared>,
    work: impl FnOnce(&Shared) -> T + Send + 'static,
) -> Result<JoinHandle<T>, StoreError> {
    let shared = shared.clone();
    let run = move || {
        catch_unwind(AssertUnwindSafe(|| work(&shared))).unwrap_or_else(|panic| {
            shared.fail("a thread of the store panicked");
            resume_unwind(panic)
        })
    };
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .map_err(|error| StoreError::io("starting a thread", error))
}

//! Runs the asynchronous work of a log, as chosen by [`Drive`].

use std::vec;

use futures::stream::{self, Buffered, Iter, StreamExt};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::bucket::interface::Tuning;
use crate::bucket::runtime::{chunk_runtime, shared_runtime};
use crate::error::StoreError;
use crate::options::Drive;

/// A set of tasks that stop together.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    runtime: Handle,
    tracker: TaskTracker,
    pub(crate) stop: CancellationToken,
}

impl Tasks {
    pub(crate) fn new(drive: &Drive) -> Result<Self, StoreError> {
        let runtime = match drive {
            Drive::Threads => shared_runtime()?,
            Drive::Manual { .. } => Handle::try_current().map_err(|_| StoreError::Options {
                name: "drive",
                reason: "manual drive with an object store requires a runtime",
            })?,
        };
        Ok(Self { runtime, tracker: TaskTracker::new(), stop: CancellationToken::new() })
    }

    /// Returns the same set, for starting the tasks that every commit waits for.
    pub(crate) fn for_chunks(&self, drive: &Drive, tuning: Tuning) -> Result<Self, StoreError> {
        let mut tasks = self.clone();
        if tuning.has_quick_puts && matches!(drive, Drive::Threads) {
            tasks.runtime = chunk_runtime()?;
        }
        Ok(tasks)
    }

    /// Starts a task, which returns `None` if it is stopped.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        let (stop, work) = (self.stop.clone(), Box::pin(work));
        let task = async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => None,
                result = work => Some(result),
            }
        };
        self.tracker.spawn_on(task, &self.runtime)
    }

    /// Runs `work` as a task, and stops it if the caller stops waiting.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let _stop = self.stop.clone().drop_guard();
        self.spawn(work).await.ok().flatten().unwrap_or(Err(StoreError::Closed))
    }

    /// Blocks until `work` is done. Requires [`Drive::Threads`].
    pub(crate) fn block_on<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = std::sync::mpsc::sync_channel(1);
        self.runtime.spawn(async move { sender.send(work.await).is_ok() });
        // The caller's runtime may own connections that the work needs.
        blocking(|| result.recv().ok())
    }

    /// Stops the tasks and waits for them, so that none touches the directory afterwards.
    pub(crate) async fn shut_down(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Does slow work without delaying other tasks. Unlike a spawned job, it cannot outlive its task.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Runs `limit` of the futures at a time, and yields their results in order.
pub(crate) fn concurrently<F: Future>(
    limit: usize,
    futures: impl IntoIterator<Item = F>,
) -> Buffered<Iter<vec::IntoIter<F>>> {
    stream::iter(Vec::from_iter(futures)).buffered(limit)
}

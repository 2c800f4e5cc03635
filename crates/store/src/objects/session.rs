//! Opens a store on an acquired log, runs its tasks, and ends its epoch.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;

use super::link::Link;
use super::open::acquire::{AcquiredLog, acquire};
use super::tasks::{Tasks, blocking};
use super::write::pipeline::Pipeline;
use super::write::ship::Shipper;
use super::write::{audit, clean, limit, reserve};
use crate::disk::lock::DirLock;
use crate::engine::{Shared, recovery};
use crate::error::StoreError;
use crate::options::objects::{ObjectOptions, Ownership};
use crate::options::{Drive, Options};

/// The interval between checks of the cache's size.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks for a hanging write within `disk_timeout`.
const DISK_CHECKS: u32 = 10;

/// The tasks of an open store. Dropping it stops them.
pub(crate) struct Session {
    pub(crate) shared: Arc<Shared>,
    pub(crate) link: Arc<Link>,
    _guard: DropGuard,
}

impl Session {
    /// Recovers the store, after acquiring its log if the caller has not.
    pub(crate) fn open(
        mut store: Options,
        options: ObjectOptions,
    ) -> Result<(Self, Pipeline, DirLock), StoreError> {
        let acquired = AcquiredLog::take_from(&options.ownership);
        let log = match (acquired, &store.drive) {
            (Some(log), _) => log,
            (None, Drive::Threads) => Tasks::new(&store.drive)?
                .block_on(acquire(store.clone(), options.clone()))
                .ok_or(StoreError::Closed)??,
            (None, Drive::Manual { .. }) => {
                let reason = "manual drive requires that the log is acquired first";
                return Err(StoreError::Options { name: "drive", reason });
            }
        };
        // A stale handle of this store must not keep a later acquisition alive.
        store.objects = Some(ObjectOptions { ownership: Ownership::default(), ..options });
        store.validate()?;
        let AcquiredLog { link, guard, lock, checkpoint, previous_seal, segments } = log;
        let segments = segments.into_iter().map(|id| Arc::new(link.files.segment(id))).collect();
        let end = link.progress().durable;
        let (mut shared, writer) = recovery::recover_segments(store, segments, end)?;
        shared.remote = Some(link.clone());
        let shared = Arc::new(shared);

        let (cleaner, shipped) = mpsc::channel(clean::BACKLOG);
        let shipper = Shipper::new(link.clone(), checkpoint, previous_seal);
        link.tasks.spawn(shipper.run(shared.clone(), cleaner));
        link.tasks.spawn(clean::run(link.clone(), shipped));
        link.tasks.spawn(audit::run(shared.clone(), link.clone()));
        link.tasks.spawn(reserve::run(link.clone()));
        link.tasks.spawn(limit::run(link.clone()));
        link.chunk_tasks.spawn(relay_progress(shared.clone(), link.clone()));
        link.tasks.spawn(limit_cache(shared.clone(), link.clone()));
        if matches!(shared.options.drive, Drive::Threads) {
            link.tasks.spawn(watch_disk(shared.clone(), link.clone()));
        }
        let pipeline = Pipeline::new(shared.clone(), link.clone(), writer);
        Ok((Self { shared, link, _guard: guard }, pipeline, lock))
    }

    /// Fails the store unless it has closed in time, which ends all waits for the object store.
    pub(crate) fn start_close_timer(&self) {
        let (shared, link) = (self.shared.clone(), self.link.clone());
        self.link.tasks.spawn(async move {
            sleep(link.options.close_timeout).await;
            shared.fail(&link.client.unavailable().to_string());
        });
    }

    /// Steps a pipeline without a thread until it is idle.
    pub(crate) async fn drain(&self, pipeline: &mut Pipeline) {
        loop {
            let confirmed = self.link.progress().confirmed;
            pipeline.step();
            if pipeline.is_idle() {
                return;
            }
            let next = self.link.wait_until(|progress| progress.confirmed > confirmed);
            self.link.tasks.stop.run_until_cancelled(next).await;
        }
    }

    /// Ships the last checkpoint and seals the epoch, unless the store fails. Then stops the tasks.
    pub(crate) fn finish(&self) -> impl Future<Output = ()> + use<> {
        let link = self.link.clone();
        async move {
            let seal = async {
                // The checkpoint only speeds up the successor, so it must leave time for the seal.
                let shipped = link.wait_until(|now| now.finished_snapshots == now.snapshots);
                let _ = timeout(link.options.close_timeout / 2, shipped).await;
                link.outbox.close();
                link.wait_until(|progress| progress.sealed).await
            };
            link.tasks.stop.run_until_cancelled(seal).await;
            link.tasks.shut_down().await;
        }
    }

    /// Blocks for [`Session::finish`]. Requires [`Drive::Threads`].
    pub(crate) fn finish_blocking(&self) {
        self.link.tasks.block_on(self.finish());
    }
}

/// Wakes the store's threads when chunks are confirmed, and fails the store when it is fenced.
async fn relay_progress(shared: Arc<Shared>, link: Arc<Link>) {
    let mut confirmed = 0;
    loop {
        let progress = link.wait_until(|now| now.confirmed > confirmed || now.fenced).await;
        if progress.fenced {
            return shared.fence();
        }
        confirmed = progress.confirmed;
        if progress.durable > shared.segments.committed() {
            shared.commit_queue.wake();
        } else if shared.checkpoint_is_due() {
            shared.alarm.ring();
        }
    }
}

async fn limit_cache(shared: Arc<Shared>, link: Arc<Link>) {
    loop {
        sleep(EVICTION_INTERVAL).await;
        blocking(|| link.evict(&shared));
    }
}

/// Fails the store when a write hangs. That ends its heartbeats, so that a peer takes over.
async fn watch_disk(shared: Arc<Shared>, link: Arc<Link>) {
    let limit = link.options.disk_timeout;
    // Counting checks instead of time keeps a pause of the whole process from blaming the disk.
    let (mut previous, mut checks) = (0, 0);
    while checks < DISK_CHECKS {
        sleep(limit / DISK_CHECKS).await;
        let step = link.write_steps.get();
        checks = if step == previous && step % 2 == 1 { checks + 1 } else { 0 };
        previous = step;
    }
    let dir = shared.options.dir.display();
    shared.fail(&format!("a write to {dir} has not finished in {limit:?}; check its disk"));
}

//! The part of the store's interface that concerns an object store.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout, timeout_at};

use super::Store;
use crate::engine::admission::Admit;
use crate::engine::commit::Commit;
use crate::engine::commit::queue::Haste;
use crate::error::StoreError;
use crate::log::batch::Batch;
use crate::objects::open::acquire::acquire;
use crate::objects::open::move_out::move_out;
use crate::objects::progress::Moment;
use crate::objects::stats::ObjectStats;
use crate::objects::tasks::Tasks;
use crate::options::Options;

/// The most fetches for one read. Other readers may evict the data before it is read.
const FETCHES: usize = 8;
/// The longest wait for a put after a claim was found. The claimant has probably succeeded.
const PUT_WAIT: Duration = Duration::from_secs(1);

impl Store {
    /// Takes the log in [`Options::objects`], if any, so that [`Store::open`] does only local work.
    ///
    /// Required before each `open` with [`Drive::Manual`](crate::Drive::Manual).
    ///
    /// # Errors
    /// [`StoreError::Fenced`], [`StoreError::Unusable`], [`StoreError::ObjectStore`],
    /// [`StoreError::BadObject`], and the errors of `open`.
    pub async fn acquire(options: &Options) -> Result<(), StoreError> {
        let Some(objects) = &options.objects else { return Ok(()) };
        objects.ownership.0.lock().acquired = None;
        let work = Box::pin(acquire(options.clone(), objects.clone()));
        let log = Tasks::new(&options.drive)?.run(work).await?;
        log.leave_with(&objects.ownership);
        Ok(())
    }

    /// Fetches the whole log and makes the directory a volume. Nobody can take the log afterwards.
    ///
    /// # Errors
    /// The errors of [`Store::acquire`]. Repeat the call after an error or a crash.
    pub fn move_out(options: &Options) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let missing =
                StoreError::Options { name: "objects", reason: "must be set to move out" };
            let work = Box::pin(move_out(options.clone(), options.objects.clone().ok_or(missing)?));
            Tasks::new(&options.drive)?.run(work).await
        })
    }

    /// Returns true if the log is in an object store, and the directory is only a cache.
    #[must_use]
    pub fn has_objects(&self) -> bool {
        self.link().is_some()
    }

    /// Returns the statistics of a log in an object store.
    #[must_use]
    pub fn object_stats(&self) -> Option<ObjectStats> {
        self.link().map(|link| link.stats())
    }

    /// Returns the space for new messages while a database's table exceeds its limit.
    #[inline]
    #[must_use]
    pub fn table_bytes_left(&self) -> Option<u64> {
        self.link()?.progress().bytes_left
    }

    /// Returns the reason if the object store has kept sends from being confirmed for `patience`.
    #[must_use]
    pub fn object_outage(&self, patience: Duration) -> Option<String> {
        self.link()?.outage(patience)
    }

    /// Starts to bring the payload at `position` into the cache, without blocking.
    pub fn prefetch(&self, position: u64) {
        if let Some(link) = self.link() {
            drop(link.fetch(self.shared(), self.shared().stored_at(position)));
        }
    }

    /// Brings payloads into the cache. They may be evicted again before they are read.
    ///
    /// # Errors
    /// [`StoreError::ObjectStore`], [`StoreError::BadObject`], [`StoreError::Io`],
    /// [`StoreError::Failed`], [`StoreError::Fenced`], [`StoreError::Closed`].
    pub async fn fetch(&self, positions: &[u64]) -> Result<(), StoreError> {
        let shared = self.shared();
        let Some(link) = self.link() else { return Ok(()) };
        let downloads: Vec<_> =
            positions.iter().filter_map(|at| link.fetch(shared, shared.stored_at(*at))).collect();
        for download in downloads {
            download.await.map_err(|error| match error {
                // Credentials that worked before may be in the middle of a rotation.
                StoreError::Unusable(reason) => StoreError::ObjectStore(reason),
                error => shared.commit_queue.rejection().unwrap_or(error),
            })?;
        }
        Ok(())
    }

    /// Reads a payload, fetching it if necessary.
    ///
    /// # Errors
    /// Those of [`Store::fetch`] and [`Store::read`], with [`StoreError::Busy`] instead of `Away`.
    pub async fn read_or_fetch(&self, position: u64) -> Result<Bytes, StoreError> {
        for _ in 0..FETCHES {
            match self.read(position) {
                Err(StoreError::Away(_)) => self.fetch(&[position]).await?,
                result => return result,
            }
        }
        Err(StoreError::Busy)
    }

    /// A [`Store::barrier`] that also proves that no other broker had the log at the call.
    pub fn confirm(&self) -> Commit {
        if self.has_objects()
            && let Ok(empty) = Batch::new().finish(self.batch_bytes_max())
        {
            return self.shared().commit_queue.submit(empty, Haste::Awaited);
        }
        self.barrier()
    }

    /// Completes when the store finds that another broker has taken its log, which may be never.
    pub async fn fenced(&self) {
        if let Some(link) = self.link() {
            link.tasks.stop.cancelled().await;
            if link.progress().fenced {
                return;
            }
        }
        std::future::pending().await
    }

    /// Returns the present moment.
    #[must_use]
    pub fn moment(&self) -> Moment {
        self.link().map_or_else(Moment::default, |link| link.progress().moment())
    }

    /// Returns true if [`Store::prove`] would succeed at once, as it does after any later commit.
    #[must_use]
    pub fn is_proven(&self, moment: Moment) -> bool {
        self.link().is_none_or(|link| link.progress().proves(moment))
    }

    /// Proves that no other broker had begun to serve the log at `moment`.
    ///
    /// # Errors
    /// [`StoreError::ObjectStore`] once the object store has left a check unanswered for
    /// `patience`; [`StoreError::Fenced`], [`StoreError::Failed`], [`StoreError::Closed`].
    pub async fn prove(&self, moment: Moment, patience: Duration) -> Result<(), StoreError> {
        let shared = self.shared();
        let Some(link) = self.link() else { return Ok(()) };
        // Counting from the pending check spares each request of a long outage the wait.
        let deadline = link.progress().checks.pending_since.unwrap_or_else(Instant::now) + patience;
        let checking = link.tasks.stop.run_until_cancelled(link.is_unclaimed(moment));
        match timeout_at(deadline, checking).await.map_err(|_| link.client.unavailable())? {
            None => Err(shared.commit_queue.rejection().unwrap_or(StoreError::Closed)),
            Some(true) => Ok(()),
            // The claimant may have failed before it sealed, which only a put can show.
            Some(false) => {
                let putting = async {
                    self.admit(Admit::State)?;
                    self.confirm().await
                };
                let outcome =
                    timeout(patience.min(PUT_WAIT), putting).await.ok().and_then(Result::ok);
                outcome.map(drop).ok_or(StoreError::Fenced)
            }
        }
    }
}

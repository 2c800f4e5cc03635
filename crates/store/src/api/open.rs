//! Opens and closes a store.

use std::sync::Arc;

use parking_lot::Mutex;

use super::driver::{Driver, Threads};
use super::{OpenStore, Store};
use crate::engine::commit::committer::Committer;
use crate::engine::{Shared, checkpoint, directory, recovery};
use crate::error::StoreError;
use crate::objects::link::Link;
use crate::objects::open::marker;
use crate::objects::session::Session;
use crate::options::{Drive, Options};

impl Store {
    /// Opens the store, recovering from a crash if necessary.
    ///
    /// # Errors
    /// [`StoreError::Locked`], [`StoreError::Corrupt`] (the log is left untouched),
    /// [`StoreError::Options`], [`StoreError::Io`], [`StoreError::Index`].
    /// With an object store, also those of [`Store::acquire`].
    pub fn open(options: Options) -> Result<Self, StoreError> {
        if let Some(objects) = options.objects.clone() {
            let (session, pipeline, lock) = Session::open(options, objects)?;
            let (shared, link) = (session.shared.clone(), session.link.clone());
            return Self::start(shared, Some(link), |shared| match shared.options.drive {
                Drive::Threads => Threads::start(shared, || pipeline.run(), Some(session), lock),
                Drive::Manual { .. } => {
                    Ok(Driver::ManualOnObjects { session, pipeline: Box::new(pipeline), lock })
                }
            });
        }
        let lock = directory::lock(&options)?;
        marker::reject_cache(&options)?;
        let (shared, writer) = recovery::recover_volume(options)?;
        Self::start(Arc::new(shared), None, |shared| {
            let committer = Committer::new(shared.clone(), writer);
            match shared.options.drive {
                Drive::Threads => Threads::start(shared, || committer.run(), None, lock),
                Drive::Manual { .. } => Ok(Driver::Manual { committer: Box::new(committer), lock }),
            }
        })
        // A restore or a repair brings the rows without the guard.
        .inspect(|store| store.shared().guard_volume_if_needed())
    }

    /// Returns whether the store comes from a backup, and nothing was written to it since.
    #[must_use]
    pub fn is_just_restored(&self) -> bool {
        let text = std::fs::read_to_string(self.shared().options.dir.join(directory::RESTORED));
        text.is_ok_and(|end| end == self.stats().log_end.to_string())
    }

    fn start(
        shared: Arc<Shared>,
        link: Option<Arc<Link>>,
        driver: impl FnOnce(&Arc<Shared>) -> Result<Driver, StoreError>,
    ) -> Result<Self, StoreError> {
        // Reserving now reveals a full disk before the first request.
        shared.space.add_spares(&shared.segments);
        shared.space.reserve(&shared.segments);
        let driver = Mutex::new(Some(driver(&shared)?));
        Ok(Self(Arc::new(OpenStore { shared, link, driver })))
    }

    /// Commits all queued batches as one group and reserves the next segment.
    ///
    /// Has no effect without [`Drive::Manual`].
    pub fn work(&self) {
        match &mut *self.0.driver.lock() {
            Some(Driver::Manual { committer, .. }) => {
                committer.process(&mut self.shared().commit_queue.take_now())
            }
            Some(Driver::ManualOnObjects { pipeline, .. }) => pipeline.step(),
            Some(Driver::Threads(_)) | None => return,
        }
        self.shared().space.reserve(&self.shared().segments);
    }

    /// Writes everything committed since the last checkpoint to the index.
    ///
    /// Has no effect without [`Drive::Manual`].
    ///
    /// # Errors
    /// [`StoreError::Index`], which also fails the store.
    pub fn checkpoint(&self) -> Result<(), StoreError> {
        match &*self.0.driver.lock() {
            Some(Driver::Manual { .. } | Driver::ManualOnObjects { .. }) => {
                Ok(checkpoint::take(self.shared())?)
            }
            _ => Ok(()),
        }
    }

    /// Commits pending batches, writes a final checkpoint and unlocks the directory.
    ///
    /// Blocks until done. Afterwards all handles return [`StoreError::Closed`].
    ///
    /// In an object store it also seals the epoch. With [`Drive::Manual`] that takes
    /// [`Store::hand_over`], and this call abandons the log as a killed process would.
    ///
    /// # Errors
    /// [`StoreError::Failed`], [`StoreError::Index`]. The directory is still unlocked, and no
    /// committed batch is lost.
    pub fn close(&self) -> Result<(), StoreError> {
        self.0.close()
    }

    /// Closes the store without blocking, and seals its epoch so that a peer can take over at once.
    ///
    /// # Errors
    /// Those of [`Store::close`], and [`StoreError::Fenced`].
    pub async fn hand_over(&self) -> Result<(), StoreError> {
        let shared = self.shared();
        if let Drive::Threads = shared.options.drive {
            let store = self.clone();
            let closed = tokio::task::spawn_blocking(move || store.close()).await;
            return closed.unwrap_or(Err(StoreError::Closed));
        }
        let driver = self.0.driver.lock().take_if(|_| self.has_objects());
        let Some(Driver::ManualOnObjects { session, mut pipeline, lock: _lock }) = driver else {
            return self.close();
        };
        shared.commit_queue.close();
        session.start_close_timer();
        session.drain(&mut pipeline).await;
        let checkpointed = checkpoint::take(shared);
        session.finish().await;
        shared.index.close();
        checkpointed?;
        shared.commit_queue.failure().map_or(Ok(()), Err)
    }
}

impl OpenStore {
    fn close(&self) -> Result<(), StoreError> {
        let shared = &self.shared;
        let threads = match self.driver.lock().take() {
            None => return Ok(()),
            Some(Driver::Threads(threads)) => threads,
            Some(Driver::ManualOnObjects { .. }) => {
                shared.commit_queue.close();
                // Dropping the batches fails them.
                shared.commit_queue.take_now();
                while shared.commit_queue.take_deferred().is_some() {}
                shared.index.close();
                return Ok(());
            }
            Some(Driver::Manual { mut committer, lock }) => {
                shared.commit_queue.close();
                committer.process(&mut shared.commit_queue.take_now());
                committer.end();
                shared.space.stop();
                let checkpointed = checkpoint::take(shared);
                shared.index.close();
                drop(lock);
                return Ok(checkpointed?);
            }
        };
        // The wait for the threads is outside the lock.
        threads.stop(shared)
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        if let Some(Driver::Manual { .. }) = self.driver.get_mut() {
            return;
        }
        // There is no caller to report to, and an error loses no committed batch.
        let _ = self.close();
    }
}

//! The public interface of the store.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::batch::Batch;
use super::checkpoint;
use super::commit::{Commit, Committed};
use super::commit_queue::Haste;
use super::committer::Committer;
use super::error::StoreError;
use super::index::IndexError;
use super::index::range;
use super::lock::DirLock;
use super::log::disk::DiskUsage;
use super::objects::session::Session;
use super::options::{Drive, Flush, Options};
use super::recovery;
use super::shared::Shared;
use super::state::after;
use super::stats::Stats;
use super::types::{Admit, Health};
use crate::objects::open::marker;
use crate::objects::write::pipeline::Pipeline;
use crate::rows::{self, Keyspace};

/// Bytes that are read at first if a payload's length is unknown. Most payloads are shorter.
const USUAL_PAYLOAD: u32 = 2048;

/// A handle to an open store. Clones share the store.
///
/// The store closes when the last handle is dropped, or on [`Store::close`].
#[derive(Clone)]
pub struct Store(Arc<OpenStore>);

struct OpenStore {
    shared: Arc<Shared>,
    /// `None` once closed.
    engine: Mutex<Option<Engine>>,
}

/// Runs the store's background work, as chosen by [`Drive`].
enum Engine {
    Threads(Threads),
    Manual { committer: Box<Committer>, lock: DirLock },
    ManualOnObjects { session: Session, pipeline: Box<Pipeline>, lock: DirLock },
}

struct Threads {
    committer: JoinHandle<()>,
    space: JoinHandle<()>,
    flusher: Option<JoinHandle<()>>,
    checkpoints: JoinHandle<Result<(), IndexError>>,
    session: Option<Session>,
    lock: DirLock,
}

impl Threads {
    fn start(
        shared: &Arc<Shared>,
        commit: impl FnOnce() + Send + 'static,
        session: Option<Session>,
        lock: DirLock,
    ) -> Result<Engine, StoreError> {
        Ok(Engine::Threads(Self {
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
}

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
            return Self::start(session.shared.clone(), |shared| match shared.options.drive {
                Drive::Threads => Threads::start(shared, || pipeline.run(), Some(session), lock),
                Drive::Manual { .. } => {
                    Ok(Engine::ManualOnObjects { session, pipeline: Box::new(pipeline), lock })
                }
            });
        }
        let lock = recovery::lock(&options)?;
        marker::reject_cache(&options)?;
        let (shared, writer) = recovery::recover_volume(options)?;
        Self::start(Arc::new(shared), |shared| {
            let committer = Committer::new(shared.clone(), writer);
            match shared.options.drive {
                Drive::Threads => Threads::start(shared, || committer.run(), None, lock),
                Drive::Manual { .. } => Ok(Engine::Manual { committer: Box::new(committer), lock }),
            }
        })
        // A restore or a repair brings the rows without the guard.
        .inspect(|store| store.shared().guard_volume_if_needed())
    }

    fn start(
        shared: Arc<Shared>,
        engine: impl FnOnce(&Arc<Shared>) -> Result<Engine, StoreError>,
    ) -> Result<Self, StoreError> {
        // Reserving now reveals a full disk before the first request.
        shared.space.add_spares(&shared.segments);
        shared.space.reserve(&shared.segments);
        let engine = Mutex::new(Some(engine(&shared)?));
        Ok(Self(Arc::new(OpenStore { shared, engine })))
    }

    /// Commits all queued batches as one group and reserves the next segment.
    ///
    /// Has no effect without [`Drive::Manual`].
    pub fn work(&self) {
        match &mut *self.0.engine.lock() {
            Some(Engine::Manual { committer, .. }) => {
                committer.process(&mut self.shared().commit_queue.take_now())
            }
            Some(Engine::ManualOnObjects { pipeline, .. }) => pipeline.step(),
            Some(Engine::Threads(_)) | None => return,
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
        match &*self.0.engine.lock() {
            Some(Engine::Manual { .. } | Engine::ManualOnObjects { .. }) => {
                Ok(checkpoint::take(self.shared())?)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a change of this kind would be accepted now. Call it before changing anything.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Busy`], [`StoreError::Failed`],
    /// [`StoreError::Closed`], [`StoreError::ObjectStore`], [`StoreError::Fenced`].
    pub fn admit(&self, kind: Admit) -> Result<(), StoreError> {
        self.shared().admit(kind)
    }

    /// Returns the usage of the store's disk.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        let options = &self.shared().options;
        let failed = |error| {
            StoreError::io(format!("reading the disk usage of {}", options.dir.display()), error)
        };
        options.disk.usage(&options.dir).map_err(failed)
    }

    /// Queues a batch for commit. Batches enter the log in the order of the calls.
    ///
    /// An empty batch completes at once.
    pub fn submit(&self, batch: Batch) -> Commit {
        self.enqueue(batch, Haste::Awaited)
    }

    /// Like [`Store::submit`], for a batch that nobody waits for.
    ///
    /// It may wait a few milliseconds to share a commit, unless a batch or barrier follows.
    pub fn submit_lazily(&self, batch: Batch) {
        drop(self.enqueue(batch, Haste::Lazy));
    }

    fn enqueue(&self, batch: Batch, haste: Haste) -> Commit {
        if batch.is_empty() {
            return Commit::ready(Ok(Committed::default()));
        }
        let max = self.shared().record_max();
        match batch.finish(max) {
            Ok(record) => self.shared().commit_queue.submit(record, haste),
            Err(bytes) => {
                let rejection = StoreError::TooLarge { bytes, max };
                self.shared().on_rejected(&rejection);
                Commit::ready(Err(rejection))
            }
        }
    }

    /// Waits until all batches submitted so far are committed. Costs nothing if none is pending.
    ///
    /// Use it before sending a response that relies on memory, which is ahead of the disk.
    pub fn barrier(&self) -> Commit {
        self.shared().commit_queue.barrier()
    }

    /// Returns the largest batch size. Check it before changing state in memory.
    #[must_use]
    pub fn batch_bytes_max(&self) -> u64 {
        self.shared().record_max()
    }

    /// Deletes obsolete keys in the background, in as many batches as needed.
    ///
    /// This is best effort: a caller that finds such a key later must delete it again.
    pub fn clean_up(&self, keyspace: Keyspace, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let enough = usize::try_from(self.batch_bytes_max() / 32).unwrap_or(usize::MAX);
        let mut batch = Batch::new();
        for key in keys {
            batch.delete(keyspace, key.as_ref());
            if batch.len() >= enough {
                // When space is short, other changes have priority.
                if self.admit(Admit::State).is_err() {
                    return;
                }
                drop(self.submit(std::mem::take(&mut batch)));
            }
        }
        if self.admit(Admit::State).is_ok() {
            drop(self.submit(batch));
        }
    }

    /// Removes all queues of a topic, with the durability and ordering of a batch.
    pub fn drop_topic(&self, topic: u32) -> Commit {
        let mut batch = Batch::new();
        batch.drop_topic(topic);
        self.submit(batch)
    }

    /// Returns the committed value of a key.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.check_open()?;
        if let Some(change) = self.shared().state.read().get(keyspace, key) {
            return Ok(change.as_deref().map(Bytes::copy_from_slice));
        }
        self.check_index(self.shared().index.get(&rows::index::user_key(keyspace, key)))
    }

    /// Returns all committed rows whose keys start with `prefix`, in order.
    ///
    /// The result is unbounded, so this is for start-up and administration only.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn scan(
        &self,
        keyspace: Keyspace,
        prefix: &[u8],
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.check_open()?;
        // Keep the lock throughout, so that newer changes cannot reach the index during the scan.
        let state = self.shared().state.read();
        let rows =
            self.check_index(self.shared().index.scan(&rows::index::user_key(keyspace, prefix)))?;
        let mut changes = state.changes(keyspace, prefix).peekable();
        if changes.peek().is_none() {
            return Ok(rows.into_iter().map(|(key, value)| (key.slice(1..), value)).collect());
        }
        let mut merged: std::collections::BTreeMap<_, _> =
            rows.into_iter().map(|(key, value)| (key.slice(1..), value)).collect();
        for (key, change) in changes {
            match change {
                Some(value) => {
                    merged.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }
                None => merged.remove(key),
            };
        }
        Ok(merged.into_iter().collect())
    }

    /// Returns up to `max` committed rows in `from..to`, in order. An empty `to` means no limit.
    ///
    /// The cost grows with `max` and with the rows in the range that were deleted since the last
    /// checkpoint. A caller that deletes the rows it reads should therefore resume after them.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn range(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: &[u8],
        max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.check_open()?;
        self.check_index(range::read(
            &self.shared().state,
            &self.shared().index,
            keyspace,
            (from, to),
            max,
        ))
    }

    /// Iterates over the committed rows of a keyspace in order, `size` rows at a time.
    ///
    /// There is no snapshot: each page shows the current rows after the last key of the previous
    /// page. The iterator ends after an error.
    ///
    /// Errors: [`StoreError::Index`], [`StoreError::Closed`].
    pub fn pages(
        &self,
        keyspace: Keyspace,
        size: usize,
    ) -> impl Iterator<Item = Result<Vec<(Bytes, Bytes)>, StoreError>> {
        let mut next = Some(Vec::new());
        std::iter::from_fn(move || {
            let from = next.take()?;
            let page = self.range(keyspace, &from, &[], size);
            if let Ok(rows) = &page {
                next = rows.last().filter(|_| rows.len() == size).map(|(key, _)| after(key));
            }
            Some(page)
        })
    }

    /// Returns the number of a topic's messages that are parked in [`Keyspace::Timer`].
    #[must_use]
    pub fn delayed_count(&self, topic: u32) -> u64 {
        self.shared().state.read().delayed.get(topic)
    }

    /// Returns [`Store::delayed_count`] for every topic that has delayed messages.
    #[must_use]
    pub fn delayed_counts(&self) -> Vec<(u32, u64)> {
        self.shared().state.read().delayed.all().collect()
    }

    /// Reads the payload at a log position and verifies its checksum.
    ///
    /// # Errors
    /// [`StoreError::NotFound`] if no message starts at `position`, [`StoreError::Corrupt`],
    /// [`StoreError::Io`], [`StoreError::Closed`], [`StoreError::Away`].
    pub fn read(&self, position: u64) -> Result<Bytes, StoreError> {
        self.read_at(position, USUAL_PAYLOAD)
    }

    pub(crate) fn read_at(&self, position: u64, len: u32) -> Result<Bytes, StoreError> {
        match self.read_in_place(position, len) {
            Err(StoreError::NotFound(_)) => self.read_copy(position, len),
            read => read,
        }
    }

    #[inline]
    pub(crate) fn read_in_place(&self, position: u64, len: u32) -> Result<Bytes, StoreError> {
        self.check_open()?;
        match &self.shared().link {
            None => self.shared().segments.read(position, len),
            Some(link) => link.read(self.shared(), position, len),
        }
    }

    /// Returns the store's counters and current log positions.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let shared = self.shared();
        let counters = &shared.counters;
        Stats {
            records: counters.records.get(),
            bytes: counters.bytes.get(),
            groups: counters.groups.get(),
            largest_group: counters.largest_group.get(),
            syncs: shared.flusher.syncs(),
            log_time: Duration::from_nanos(counters.log_nanos.get()),
            pending_bytes: shared.commit_queue.pending_bytes(),
            checkpoints: counters.checkpoints.get(),
            failed_checkpoints: counters.failed_checkpoints.get(),
            last_checkpoint: Duration::from_nanos(counters.last_checkpoint_nanos.get()),
            overlay_bytes: shared.overlay_bytes(),
            log_end: shared.segments.committed(),
            log_durable: shared.flusher.durable(),
            log_indexed: shared.indexed(),
            log_start: shared.segments.first_base(),
            segments: shared.segments.len() as u64,
        }
    }

    /// Returns the end of the committed records.
    #[inline]
    #[must_use]
    pub fn log_end(&self) -> u64 {
        self.0.shared.segments.committed()
    }

    /// Returns whether the store accepts changes.
    #[must_use]
    pub fn health(&self) -> Health {
        let shared = self.shared();
        match shared.commit_queue.rejection() {
            Some(StoreError::Failed(reason)) => Health::Failed(reason.to_string()),
            Some(StoreError::Fenced) => Health::Fenced,
            Some(_) => Health::Failed("closed".to_owned()),
            None if shared.space.is_full() || shared.alarm.is_full() => Health::DiskFull,
            None if shared.link.as_ref().is_some_and(|link| link.is_full()) => Health::DiskFull,
            None => Health::Ok,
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
        let engine = self.0.engine.lock().take_if(|_| self.has_objects());
        let Some(Engine::ManualOnObjects { session, mut pipeline, lock: _lock }) = engine else {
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

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        match self.shared().commit_queue.rejection() {
            Some(StoreError::Closed) => Err(StoreError::Closed),
            _ => Ok(()),
        }
    }

    /// Passes on a result from the index, and fails the store if the index is damaged.
    pub(crate) fn check_index<T>(&self, answer: Result<T, IndexError>) -> Result<T, StoreError> {
        if answer.is_err() && self.shared().index.is_damaged() {
            self.shared()
                .fail("the index is damaged; it will be rebuilt when the store is reopened");
        }
        Ok(answer?)
    }
}

impl OpenStore {
    fn close(&self) -> Result<(), StoreError> {
        let shared = &self.shared;
        let threads = match self.engine.lock().take() {
            None => return Ok(()),
            Some(Engine::Threads(threads)) => threads,
            Some(Engine::ManualOnObjects { .. }) => {
                shared.commit_queue.close();
                // Dropping the batches fails them.
                shared.commit_queue.take_now();
                while shared.commit_queue.take_deferred().is_some() {}
                shared.index.close();
                return Ok(());
            }
            Some(Engine::Manual { mut committer, lock }) => {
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
        // The order matters: the committer may be waiting for space, and the final checkpoint must
        // follow the final commit.
        shared.commit_queue.close();
        if let Some(session) = &threads.session {
            session.start_close_timer();
        }
        let committed = threads.committer.join();
        shared.space.stop();
        let spaced = threads.space.join();
        shared.flusher.stop();
        let flushed = threads.flusher.map_or(Ok(()), JoinHandle::join);
        shared.alarm.close();
        let checkpointed = threads.checkpoints.join();
        if let Some(session) = &threads.session {
            session.finish_blocking();
        }
        shared.index.close();
        drop(threads.lock);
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

impl Drop for OpenStore {
    fn drop(&mut self) {
        if let Some(Engine::Manual { .. }) = self.engine.get_mut() {
            return;
        }
        // There is no caller to report to, and an error loses no committed batch.
        let _ = self.close();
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

//! Repairs an inspected log. The damaged objects are kept below `damaged/`.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use super::inspect::{LogInspection, recent_objects};
use super::{Remedy, tail};
use crate::disk::lock::DirLock;
use crate::engine::directory;
use crate::error::{StoreError, io_error};
use crate::index::files;
use crate::log::confirmed::{Confirmed, ConfirmedFile};
use crate::objects::files::SegmentFiles;
use crate::objects::format::{Checkpoint, Chunk, Claim, Format, Seal, random_id};
use crate::objects::open::acquire::seal_epoch;
use crate::objects::open::move_in::VolumeSnapshot;
use crate::objects::open::reader::cached_index_file;
use crate::objects::tasks::blocking;
use crate::objects::{epochs, names};
use crate::options::Options;

/// The folder of the cache's directory in which a log is repaired.
const SALVAGE: &str = "salvage";
/// A peer may put a seal between the removal of an object and its replacement.
const REPLACEMENTS: usize = 4;

impl LogInspection {
    /// The folder of the log that keeps the damaged objects.
    pub const ORIGINALS: &str = "damaged/";

    /// Replaces the damaged and missing objects that lose no data.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if that needs a log that nobody serves,
    /// [`StoreError::ObjectStore`]. The repair can be repeated.
    pub async fn replace_objects(&self) -> Result<(), StoreError> {
        let is_copy =
            |remedy: &Remedy| matches!(remedy, Remedy::CachedPart(_) | Remedy::CachedIndexFile(_));
        if !self.problems.iter().filter_map(|it| it.remedy.as_ref()).all(is_copy) {
            self.check_stopped().await?;
        }
        self.keep_originals().await?;
        let reader = self.reader();
        for problem in &self.problems {
            let (mut name, Some(remedy)) = (problem.name.clone(), &problem.remedy) else {
                continue;
            };
            let bytes = match remedy {
                Remedy::Remove => {
                    self.client.remove(&name).await?;
                    continue;
                }
                Remedy::Put(bytes) => Some(bytes.clone()),
                Remedy::CachedPart(it) => blocking(|| reader.cached_part(&self.checkpoint, *it)),
                Remedy::CachedIndexFile(file) => {
                    blocking(|| cached_index_file(&self.store.dir, file)).map(Bytes::from)
                }
                Remedy::DropIndex => {
                    name = self.checkpoint.name();
                    Some(Checkpoint { index: Vec::new(), ..self.checkpoint.clone() }.encode())
                }
            };
            self.replace(&name, bytes.ok_or_else(|| self.changed())?).await?;
        }
        Ok(())
    }

    /// Copies what is left of the log into a volume within the directory, which it locks.
    ///
    /// Changes no object. `progress` gets the bytes done and their total.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if the log is served, [`StoreError::Locked`], [`StoreError::Io`],
    /// [`StoreError::ObjectStore`].
    pub fn salvage(
        self,
        progress: &mut dyn FnMut(u64, u64),
    ) -> LocalBoxFuture<'_, Result<Salvage, StoreError>> {
        Box::pin(async move {
            let lock = blocking(|| directory::lock(&self.store))?;
            self.check_stopped().await?;
            let volume =
                Options { objects: None, dir: self.store.dir.join(SALVAGE), ..self.store.clone() };
            let _leftover = blocking(|| fs::remove_dir_all(&volume.dir));
            let mut salvage = Salvage { inspection: self, volume, time_ms: 0, _lock: lock };
            drop(blocking(|| directory::lock(&salvage.volume))?);
            salvage.copy_parts(progress).await?;
            salvage.copy_tail().await?;
            salvage.copy_index().await?;
            Ok(salvage)
        })
    }

    /// Fails if the log has changed since it was inspected. An owner puts heartbeats at least.
    async fn check_stopped(&self) -> Result<(), StoreError> {
        sleep(2 * self.options.heartbeat).await;
        let is_same = recent_objects(&self.client, &self.checkpoint).await? == self.recent;
        if is_same { Ok(()) } else { Err(self.changed()) }
    }

    fn changed(&self) -> StoreError {
        self.client.unusable(
            "a broker is using the log; stop its broker and the peers that would take it over, \
             then repeat the repair",
        )
    }

    async fn keep_originals(&self) -> Result<(), StoreError> {
        for problem in &self.problems {
            if let Some(bytes) = self.client.read(&problem.name, 0).await? {
                let crc = crc32fast::hash(&bytes);
                let name = format!("{}{}-{crc:08x}", Self::ORIGINALS, problem.name);
                self.client.store(&name, bytes).await?;
            }
        }
        Ok(())
    }

    async fn replace(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        for _ in 0..REPLACEMENTS {
            if self.client.create(name, bytes.clone(), None).await?.is_none() {
                return Ok(());
            }
            self.client.remove(name).await?;
        }
        Err(self.changed())
    }
}

/// What is left of a log, as a damaged volume. Dropping it removes that volume.
pub struct Salvage {
    inspection: LogInspection,
    volume: Options,
    time_ms: i64,
    _lock: DirLock,
}

impl Salvage {
    /// Returns the volume's directory, for an [`Inspection`](crate::Inspection) and its repair.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.volume.dir
    }

    /// Continues the log from the repaired volume, in a new epoch.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if the log has changed meanwhile, [`StoreError::ObjectStore`], and
    /// those of [`Store::open`](crate::Store::open). The repair can be repeated.
    pub fn publish(self) -> LocalBoxFuture<'static, Result<(), StoreError>> {
        Box::pin(async move {
            let old = &self.inspection;
            let (client, epoch, writer) = (&old.client, old.claim.epoch + 1, random_id()?);
            let mut intact = old.checkpoint.parts.clone();
            intact.retain(|part| old.problems.iter().all(|problem| problem.name != part.name()));
            let snapshot = blocking(|| VolumeSnapshot::take(&self.volume))?;
            let shipped = snapshot.ship(client, epoch, &intact).await?;
            old.keep_originals().await?;
            old.check_stopped().await?;

            let (time_ms, owner) = (old.options.clock.now_ms(), "waybill store repair".to_owned());
            let claim = Claim {
                epoch,
                writer,
                time_ms,
                owner,
                address: String::new(),
                ..old.claim.clone()
            };
            let put = async |name: String, bytes| match client.create(&name, bytes, None).await? {
                None => Ok(()),
                Some(_) => Err(old.changed()),
            };
            put(names::claim(epoch), claim.encode()).await?;
            put(names::chunk(epoch, 1), Chunk { writer, ..tail::heartbeat(epoch, 1) }.encode())
                .await?;
            let (reader, mut previous_seal) = (old.reader(), 0);
            for tail in epochs::tails(&old.checkpoint, claim.origin, epoch) {
                previous_seal = seal_epoch(&reader, &claim, tail).await?.end();
            }
            let (log_id, time_ms) = (claim.log_id, self.time_ms);
            let checkpoint =
                Checkpoint { number: 1, log_id, time_ms, next_chunk: 2, previous_seal, ..shipped };
            // A chunk that was cut to the size of a seal has ended its epoch.
            let is_damaged =
                |name: &String| old.problems.iter().any(|problem| problem.name == *name);
            if let Some(name) = checkpoint.previous_seal_name().filter(is_damaged) {
                old.replace(&name, Seal { writer, by_epoch: epoch }.encode()).await?;
            }
            client.store(&checkpoint.name(), checkpoint.encode()).await?;
            // If a broker has sealed this epoch first, it may not have seen the checkpoint.
            let sealed =
                put(names::chunk(epoch, 2), Seal { writer, by_epoch: epoch }.encode()).await;
            if matches!(sealed, Err(StoreError::Unusable(_))) {
                client.remove(&checkpoint.name()).await?;
            }
            sealed
        })
    }

    async fn copy_parts(&self, progress: &mut dyn FnMut(u64, u64)) -> Result<(), StoreError> {
        let checkpoint = &self.inspection.checkpoint;
        let (reader, files) = (self.inspection.reader(), SegmentFiles::new(&self.volume));
        let mut reads = self.inspection.read_parts();
        while let Some((part, found)) = reads.next().await {
            let mut bytes = found?.unwrap_or_default();
            blocking(|| {
                if !part.matches(&bytes) {
                    bytes.truncate(part.len as usize);
                    bytes = reader.cached_part(checkpoint, part).unwrap_or(bytes.clone());
                }
                let segment = checkpoint.segment_of(part.position).filter(|_| !bytes.is_empty());
                segment.map_or(Ok(()), |segment| files.write(segment, part.position, &bytes))
            })?;
            progress(part.end() - checkpoint.start(), checkpoint.position - checkpoint.start());
        }
        Ok(())
    }

    /// Also tells the volume how far its log may have reached.
    async fn copy_tail(&mut self) -> Result<(), StoreError> {
        let (old, files) = (&self.inspection, SegmentFiles::new(&self.volume));
        let mut write =
            |chunk: &Chunk| blocking(|| files.write(chunk.segment, chunk.position, &chunk.records));
        let tail = tail::walk(&old.reader(), &old.claim, &old.checkpoint, &mut write).await?;
        self.time_ms = tail.log.time_ms;
        let (dir, end) = (&self.volume.dir, tail.end_max());
        blocking(|| {
            tail.log.segments.iter().try_for_each(|segment| files.allocate(*segment))?;
            ConfirmedFile::open(dir, &*self.volume.disk, end, Confirmed::default())
                .and_then(|file| file.close(end))
                .map_err(|error| io_error("writing to", dir, error))
        })
    }

    /// An intact index knows the messages and rows of lost parts.
    async fn copy_index(&self) -> Result<(), StoreError> {
        let LogInspection { client, checkpoint, store, problems, .. } = &self.inspection;
        if problems.iter().any(|problem| matches!(problem.remedy, Some(Remedy::DropIndex))) {
            return Ok(());
        }
        let dir = &self.volume.dir;
        for file in &checkpoint.index {
            let bytes = match blocking(|| cached_index_file(&store.dir, file)) {
                Some(cached) => cached.into(),
                None => client.index_file(file).await?,
            };
            let write = || {
                files::directories(dir).iter().try_for_each(fs::create_dir_all)?;
                fs::write(files::locate(dir, &file.path), &bytes)
            };
            blocking(write).map_err(|error| io_error("writing the index in", dir, error))?;
        }
        Ok(())
    }
}

impl Drop for Salvage {
    fn drop(&mut self) {
        // Best effort: the next repair removes a leftover.
        let _ = fs::remove_dir_all(&self.volume.dir);
    }
}

//! Reads and verifies the objects that open a log. The cache stands in for damaged ones.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use tracing::warn;

use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::index::files;
use crate::log::record::Header;
use crate::objects::client::Client;
use crate::objects::epochs::{self, EpochTail};
use crate::objects::files::SegmentFiles;
use crate::objects::format::{
    Checkpoint, Chunk, Claim, Extent, Format, IndexObject, SEAL_BYTES, Seal, SegmentId,
};
use crate::objects::journal::Notes;
use crate::objects::link::DOWNLOADS;
use crate::objects::names;
use crate::objects::tasks::{blocking, concurrently};
use crate::options::Options;

/// The most rounds of a step that races with other brokers.
pub(super) const ROUNDS: u32 = 32;
/// The most epochs that are listed or sealed at a time.
pub(super) const EPOCHS: usize = 4;
/// The most index files that are read at a time.
pub(crate) const INDEX_READS: usize = 8;
/// The most chunks that are read at a time.
const CHUNK_READS: u64 = 64;
/// The approximate size of the chunks that are read at a time.
const CHUNK_READ_BYTES: u64 = 64 * 1024 * 1024;

/// The objects of a log, and the cache in a directory.
pub(crate) struct Reader<'a> {
    pub(crate) client: &'a Client,
    pub(crate) notes: Notes,
    pub(crate) files: SegmentFiles,
    dir: &'a Path,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(client: &'a Client, store: &'a Options, notes: Notes) -> Self {
        Self { client, notes, files: SegmentFiles::new(store), dir: &store.dir }
    }

    /// Returns the newest checkpoint, without reading it again if it is `known`.
    pub(crate) async fn checkpoint(
        &self,
        claim: &Claim,
        known: Option<Checkpoint>,
    ) -> Result<Checkpoint, StoreError> {
        let copy = self.notes.checkpoint.as_deref().filter(|copy| {
            epochs::follows_origin((copy.epoch, copy.number), claim.origin)
                && copy.epoch <= claim.epoch
        });
        let known_name = known.as_ref().map(Checkpoint::name);
        // The first claimant has just shipped the origin, which a listing may still lack.
        let is_own_origin = |it: &&Checkpoint| {
            (it.epoch, it.number) == (claim.origin.epoch, claim.origin.number)
                && it.epoch + 1 == claim.epoch
        };
        // An owner may replace its checkpoint between the listing and the read.
        for _ in 0..ROUNDS {
            let listing = self.client.list(prefixes::CHECKPOINTS).await?;
            let Some(newest) = epochs::newest_checkpoint(&listing, claim.origin) else {
                match known.as_ref().filter(is_own_origin) {
                    Some(origin) => return Ok(origin.clone()),
                    None => continue,
                }
            };
            if known_name.as_ref() == Some(&newest.name)
                && let Some(known) = known
            {
                return Ok(known);
            }
            let Some(bytes) = self.client.read(&newest.name, newest.size).await? else { continue };
            return match Checkpoint::decode(&newest.name, &bytes) {
                Ok(checkpoint) if checkpoint.log_id == claim.log_id => Ok(checkpoint),
                Ok(_) => Err(StoreError::damaged_object(&newest.name)),
                Err(error) => {
                    self.stand_in(error, || copy.filter(|it| it.name() == newest.name).cloned())
                }
            };
        }
        let missing = StoreError::missing_object(&format!("{}*", prefixes::CHECKPOINTS));
        self.stand_in(missing, || copy.cloned())
    }

    /// Adds the objects after the known end of an epoch.
    pub(crate) async fn list(&self, tail: &mut EpochTail) -> Result<(), StoreError> {
        let after = names::chunk(tail.epoch, tail.end() - 1);
        tail.record(&self.client.list_after(&names::chunks_of(tail.epoch), &after, 0).await?);
        self.notes.correct(tail);
        Ok(())
    }

    /// Reads the chunks of the epochs in order. Also returns how many are read at a time.
    pub(crate) fn chunks(
        &self,
        tails: &[EpochTail],
    ) -> (impl Stream<Item = Result<Chunk, StoreError>>, usize) {
        let (mut reads, mut bytes) = (Vec::new(), 1);
        for tail in tails {
            for (number, size) in tail.chunks() {
                reads.push(self.chunk(tail.epoch, number, size));
                bytes += size;
            }
        }
        let limit = (CHUNK_READ_BYTES * reads.len() as u64 / bytes).clamp(1, CHUNK_READS) as usize;
        (concurrently(limit, reads), limit)
    }

    pub(crate) async fn chunk(
        &self,
        epoch: u64,
        number: u64,
        size: u64,
    ) -> Result<Chunk, StoreError> {
        let copy = || self.notes.get(epoch, number)?.chunk(&self.files);
        let loaded = self.client.load(names::chunk(epoch, number), size).await;
        loaded.or_else(|error| self.stand_in(error, copy))
    }

    /// Checks that no epoch ends early, at a gap or at a seal that took a lost chunk's number.
    pub(crate) async fn check_ends(&self, tails: &[EpochTail]) -> Result<(), StoreError> {
        let checks = concurrently(DOWNLOADS, tails.iter().map(|tail| self.check_end(tail)));
        checks.try_collect().await
    }

    async fn check_end(&self, tail: &EpochTail) -> Result<(), StoreError> {
        let (epoch, end) = (tail.epoch, tail.end());
        if self.notes.get(epoch, end).is_some_and(|note| note.is_seal) {
            return Ok(());
        }
        let name = names::chunk(epoch, end);
        if tail.size_of(end).is_some() {
            self.client.load::<Seal>(name.clone(), SEAL_BYTES).await?;
        }
        let mut confirmed = 0;
        if let Some((number, size)) = tail.last_chunk().filter(|(number, _)| *number > end) {
            confirmed = self.chunk(epoch, number, size).await?.confirmed;
        }
        if let Some(number) = tail.last_seal().filter(|number| *number > end) {
            confirmed = confirmed.max(self.confirmed_by_seal(epoch, number).await?);
        }
        if confirmed >= end { Err(StoreError::missing_object(&name)) } else { Ok(()) }
    }

    /// An owner seals its own epoch once every chunk is confirmed. Other seals prove nothing.
    pub(crate) async fn confirmed_by_seal(
        &self,
        epoch: u64,
        number: u64,
    ) -> Result<u64, StoreError> {
        let name = names::chunk(epoch, number);
        let bytes = self.client.read(&name, SEAL_BYTES).await?;
        let seal = bytes.and_then(|bytes| Seal::decode(&name, &bytes).ok());
        Ok(if seal.is_some_and(|seal| seal.by_epoch == epoch) { number - 1 } else { 0 })
    }

    /// Reads everything that opening the log needs, and changes nothing.
    pub(super) async fn rehearse(
        &self,
        claim: &Claim,
        checkpoint: &Checkpoint,
    ) -> Result<(), StoreError> {
        let mut tails = epochs::tails(checkpoint, claim.origin, claim.epoch + 1);
        let listings = concurrently(EPOCHS, tails.iter_mut().map(|tail| self.list(tail)));
        listings.try_collect::<()>().await?;
        self.check_ends(&tails).await?;
        let (mut log, (mut chunks, _)) = (LogEnd::at(checkpoint), self.chunks(&tails));
        while let Some(chunk) = chunks.try_next().await? {
            log.follow(&chunk, &tails)?;
        }
        let index = checkpoint.index.iter().map(|file| self.check_index_file(file));
        match concurrently(INDEX_READS, index).try_collect::<()>().await {
            Err(StoreError::BadObject { .. }) => {}
            result if !checkpoint.index.is_empty() => return result,
            _ => {}
        }
        let parts = checkpoint.parts.iter().map(|&part| async move {
            match blocking(|| self.cached_part(checkpoint, part)) {
                Some(_) => Ok(()),
                None => self.client.records(part).await.map(drop),
            }
        });
        concurrently(DOWNLOADS, parts).try_collect().await
    }

    async fn check_index_file(&self, file: &IndexObject) -> Result<(), StoreError> {
        match blocking(|| cached_index_file(self.dir, file)) {
            Some(_) => Ok(()),
            None => self.client.index_file(file).await.map(drop),
        }
    }

    /// Returns the records of a part, if the cache has them intact. Blocks.
    pub(crate) fn cached_part(&self, checkpoint: &Checkpoint, part: Extent) -> Option<Bytes> {
        self.files.read(checkpoint.segment_of(part.position)?, part)
    }

    /// Returns the cache's copy of the object that `error` reports as damaged or missing.
    fn stand_in<T>(
        &self,
        error: StoreError,
        copy: impl FnOnce() -> Option<T>,
    ) -> Result<T, StoreError> {
        let StoreError::BadObject { name, .. } = &error else { return Err(error) };
        let Some(copy) = blocking(copy) else { return Err(error) };
        self.client.stats().damaged_objects += 1;
        warn!(%name, "an object of the log is damaged or missing, using the cache's copy");
        Ok(copy)
    }
}

/// Returns a file of the index under `dir`, if it equals the shipped one. Blocks.
pub(crate) fn cached_index_file(dir: &Path, file: &IndexObject) -> Option<Vec<u8>> {
    fs::read(files::locate(dir, &file.path)).ok().filter(|bytes| file.matches(bytes))
}

/// The end of a log that grows chunk by chunk.
#[derive(Debug)]
pub(crate) struct LogEnd {
    pub(crate) segments: Vec<SegmentId>,
    pub(crate) position: u64,
    pub(crate) time_ms: i64,
    /// The epoch of the last records.
    epoch: u64,
}

impl LogEnd {
    pub(crate) fn at(checkpoint: &Checkpoint) -> Self {
        let Checkpoint { position, time_ms, epoch, .. } = *checkpoint;
        Self { segments: checkpoint.segments.clone(), position, time_ms, epoch }
    }

    /// Adds a chunk, unless records are missing before it. `tails` help to name their object.
    pub(crate) fn follow(&mut self, chunk: &Chunk, tails: &[EpochTail]) -> Result<(), StoreError> {
        if !chunk.records.is_empty() {
            let last = self.segments.last().copied().unwrap_or_default();
            let header = Header::decode(&chunk.records, chunk.segment.seed);
            if header.and_then(|first| first.previous_end()) != Some(self.position)
                || (last != chunk.segment && last.end() != chunk.segment.base)
            {
                return Err(self.gap_before(chunk, tails));
            }
            self.epoch = chunk.epoch;
            self.segments.extend((last != chunk.segment).then_some(chunk.segment));
            self.position = chunk.position + chunk.records.len() as u64;
        }
        if chunk.time_ms != 0 {
            self.time_ms = chunk.time_ms;
        }
        Ok(())
    }

    /// Any epoch that has ended since the last records may have lost its last chunk.
    fn gap_before(&self, chunk: &Chunk, tails: &[EpochTail]) -> StoreError {
        let ended = tails.iter().filter(|tail| (self.epoch..chunk.epoch).contains(&tail.epoch));
        let lost: Vec<_> = ended.map(|tail| names::chunk(tail.epoch, tail.end())).collect();
        let lost =
            if lost.is_empty() { String::new() } else { format!(" ({})", lost.join(" or ")) };
        let name = names::chunk(chunk.epoch, chunk.number);
        StoreError::bad_object(&name, &format!("follows a missing one{lost}"))
    }
}

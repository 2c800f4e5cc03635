//! Reads every object that a log needs, and changes nothing.

use std::collections::HashSet;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::{Stream, StreamExt};

use super::derive::derive_checkpoint;
use super::tail::{self, Tail};
use super::{ObjectProblem, Remedy};
use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::format::{Checkpoint, Chunk, Claim, Extent, Format, SEAL_BYTES, Seal};
use crate::objects::journal::Notes;
use crate::objects::link::DOWNLOADS;
use crate::objects::names;
use crate::objects::open::claims::{derive_claim, lost_claim, newest_claim};
use crate::objects::open::reader::{Reader, cached_index_file};
use crate::objects::read::export::first_damage;
use crate::objects::tasks::{blocking, concurrently};
use crate::options::Options;
use crate::options::objects::ObjectOptions;

/// A log in an object store that has been read completely.
pub struct LogInspection {
    pub(super) store: Options,
    pub(super) options: ObjectOptions,
    pub(super) client: Client,
    pub(super) notes: Notes,
    pub(super) claim: Claim,
    pub(super) checkpoint: Checkpoint,
    /// The objects that an owner would have added to, at the start of the inspection.
    pub(super) recent: Vec<String>,
    pub(super) problems: Vec<ObjectProblem>,
    bytes: u64,
}

impl LogInspection {
    /// Verifies the log in [`Options::objects`]. The directory may have a cache of it.
    ///
    /// The log may be in use. `progress` gets the bytes done and their total.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if there is no log, [`StoreError::ObjectStore`], and
    /// [`StoreError::BadObject`] if several kinds of object are lost together.
    pub fn of<'a>(
        store: &'a Options,
        progress: &'a mut dyn FnMut(u64, u64),
    ) -> LocalBoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move {
            let missing = StoreError::Options { name: "objects", reason: "must be set" };
            let options = store.objects.clone().ok_or(missing)?;
            let client = Client::new(options.objects.clone(), options.request_timeout);
            let (notes, mut problems) = (blocking(|| Notes::load(&store.dir)), Vec::new());
            let claim = find_claim(&client, &options, &notes, &mut problems).await?;
            let notes = notes.about(&claim);
            let checkpoint = find_checkpoint(&client, store, &claim, &notes, &mut problems).await?;
            let recent = recent_objects(&client, &checkpoint).await?;
            let store = store.clone();
            let mut inspection = Self {
                store,
                options,
                client,
                notes,
                claim,
                checkpoint,
                recent,
                problems,
                bytes: 0,
            };
            // First, because an owner removes chunks soon.
            let reader = inspection.reader();
            let Tail { problems, log, .. } =
                tail::walk(&reader, &inspection.claim, &inspection.checkpoint, &mut |_| Ok(()))
                    .await?;
            inspection.problems.extend(problems);
            inspection.check_previous_seal().await?;
            inspection.check_index().await?;
            inspection.check_parts(progress).await?;
            inspection.bytes += log.position.saturating_sub(inspection.checkpoint.position);
            inspection.forget_obsolete().await?;
            Ok(inspection)
        })
    }

    /// Names the object store and the log.
    #[must_use]
    pub fn location(&self) -> String {
        self.options.objects.location()
    }

    /// Returns the size of the log.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the directory has the journal of a cache of this log.
    #[must_use]
    pub fn has_cache(&self) -> bool {
        self.notes.checkpoint.is_some()
    }

    /// Returns the damaged and missing objects.
    #[must_use]
    pub fn problems(&self) -> &[ObjectProblem] {
        &self.problems
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader::new(&self.client, &self.store, self.notes.clone())
    }

    async fn check_previous_seal(&mut self) -> Result<(), StoreError> {
        let Some(name) = self.checkpoint.previous_seal_name() else { return Ok(()) };
        let found = self.client.find(&name, SEAL_BYTES).await?;
        if found.as_ref().is_some_and(|bytes| Seal::decode(&name, bytes).is_ok()) {
            return Ok(());
        }
        let seal = Seal { writer: 0, by_epoch: self.checkpoint.epoch }.encode();
        let mut problem = ObjectProblem::new(&name, found.is_some(), Some(Remedy::Put(seal)));
        if found.is_some_and(|bytes| Chunk::decode(&name, &bytes).is_ok()) {
            problem.description = "a former owner wrote here after the takeover, because the seal \
                                   was removed; its changes are not in the log";
            problem.remedy = None;
        }
        self.problems.push(problem);
        Ok(())
    }

    async fn check_index(&mut self) -> Result<(), StoreError> {
        for file in &self.checkpoint.index {
            let found = self.client.find(&file.name(), file.len).await?;
            if !found.as_ref().is_some_and(|bytes| file.matches(bytes)) {
                let remedy = match blocking(|| cached_index_file(&self.store.dir, file)) {
                    Some(_) => Remedy::CachedIndexFile(file.clone()),
                    None => Remedy::DropIndex,
                };
                self.problems.push(ObjectProblem::new(&file.name(), found.is_some(), Some(remedy)));
            }
        }
        Ok(())
    }

    /// Reads the parts of the checkpoint, in order. One that is missing comes as `None`.
    pub(super) fn read_parts(
        &self,
    ) -> impl Stream<Item = (Extent, Result<Option<Bytes>, StoreError>)> + Unpin {
        let (client, parts) = (&self.client, self.checkpoint.parts.iter().copied());
        let read = move |part: Extent| async move {
            (part, client.find(&part.name(), part.len.into()).await)
        };
        concurrently(DOWNLOADS, parts.map(read))
    }

    async fn check_parts(&mut self, progress: &mut dyn FnMut(u64, u64)) -> Result<(), StoreError> {
        let (reader, checkpoint) = (self.reader(), &self.checkpoint);
        let total = checkpoint.parts.iter().map(|part| u64::from(part.len)).sum();
        let (mut problems, mut done) = (Vec::new(), 0);
        let mut reads = self.read_parts();
        while let Some((part, found)) = reads.next().await {
            let found = found?;
            // A volume may have moved in with damage, which the part's checksum covers.
            let seed = checkpoint.segment_of(part.position).map_or(0, |segment| segment.seed);
            let is_valid = |records: &Bytes| first_damage(records, part.position, seed).is_none();
            if !found.as_ref().is_some_and(|bytes| part.matches(bytes) && is_valid(bytes)) {
                let cached = blocking(|| reader.cached_part(checkpoint, part)).filter(is_valid);
                let remedy = cached.map(|_| Remedy::CachedPart(part));
                problems.push(ObjectProblem::new(&part.name(), found.is_some(), remedy));
            }
            done += u64::from(part.len);
            progress(done, total);
        }
        drop(reads);
        self.problems.extend(problems);
        self.bytes += total;
        Ok(())
    }

    /// Drops the problems of objects that an owner has removed meanwhile, or no longer needs.
    async fn forget_obsolete(&mut self) -> Result<(), StoreError> {
        let reader = Reader::new(&self.client, &self.store, Notes::default());
        let newest = match reader.checkpoint(&self.claim, Some(self.checkpoint.clone())).await {
            Err(StoreError::BadObject { .. }) => return Ok(()),
            newest => newest?,
        };
        if newest.name() != self.checkpoint.name() {
            let index = newest.index.iter().map(|file| file.name());
            let needed = newest.parts.iter().map(|part| part.name()).chain(index);
            let needed: HashSet<_> = needed.collect();
            self.problems.retain(|problem| needed.contains(&problem.name));
        }
        Ok(())
    }
}

async fn find_claim(
    client: &Client,
    options: &ObjectOptions,
    notes: &Notes,
    problems: &mut Vec<ObjectProblem>,
) -> Result<Claim, StoreError> {
    let error = match newest_claim(client).await {
        Ok(None) => return Err(client.unusable("it has no log; check objectStoreUrl and the name")),
        Ok(Some(claim)) if claim.moved_out => {
            return Err(client.unusable("the log has moved out; check its volume instead"));
        }
        Ok(Some(claim)) if claim.cluster != options.cluster => {
            let (found, own) = (claim.cluster, &options.cluster);
            return Err(client.unusable(&format!("the log belongs to cluster {found}, not {own}")));
        }
        Ok(Some(claim)) => return Ok(claim),
        Err(error) => error,
    };
    let epoch = lost_claim(&error).ok_or(error)?;
    let name = names::claim(epoch);
    let Some(claim) = derive_claim(client, epoch, &options.cluster, notes).await? else {
        return Err(client.unusable(&format!(
            "the claim {name} is lost, and may have moved the log out; use the volume if it did, \
             and otherwise restore or delete that object"
        )));
    };
    let exists = client.read(&name, 0).await?.is_some();
    problems.push(ObjectProblem::new(&name, exists, Some(Remedy::Put(claim.encode()))));
    Ok(claim)
}

async fn find_checkpoint(
    client: &Client,
    store: &Options,
    claim: &Claim,
    notes: &Notes,
    problems: &mut Vec<ObjectProblem>,
) -> Result<Checkpoint, StoreError> {
    let lost = match Reader::new(client, store, Notes::default()).checkpoint(claim, None).await {
        Err(StoreError::BadObject { name, .. }) => name,
        found => return found,
    };
    let checkpoint = match Reader::new(client, store, notes.clone()).checkpoint(claim, None).await {
        Err(StoreError::BadObject { .. }) => derive_checkpoint(client, store, claim, &lost).await?,
        copy => copy?,
    };
    let (name, remedy) = (checkpoint.name(), Remedy::Put(checkpoint.encode()));
    problems.push(ObjectProblem::new(&name, *name == *lost, Some(remedy)));
    Ok(checkpoint)
}

/// Returns the names of the claims, the checkpoints and the chunks after `checkpoint`.
pub(super) async fn recent_objects(
    client: &Client,
    checkpoint: &Checkpoint,
) -> Result<Vec<String>, StoreError> {
    let after = names::chunk(checkpoint.epoch, checkpoint.next_chunk - 1);
    let mut all = client.list_after(prefixes::CHUNKS, &after, 0).await?;
    all.extend(client.list(prefixes::CLAIMS).await?);
    all.extend(client.list(prefixes::CHECKPOINTS).await?);
    let mut names: Vec<_> = all.into_iter().map(|object| object.name).collect();
    names.sort();
    Ok(names)
}

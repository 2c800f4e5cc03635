//! The rules of ownership: where an epoch ends, and which objects may be removed (pure).
//!
//! An owner confirms a chunk only when all chunks up to it are its own. A successor claims the next
//! epoch and puts seals at the free numbers of the older ones. An epoch ends at its first seal, so
//! every confirmed chunk lies before the end, and the old owner can confirm no more.
//!
//! Removal frees numbers again, so a seal may land behind an owner that is still writing. Only
//! chunks that a checkpoint covers are removed. The successor therefore looks for the newest
//! checkpoint again *after* sealing, and starts over if it has changed.
//!
//! An owner removes what its checkpoint replaces only after a chunk that began later is confirmed.
//! Sealing cannot have finished before that chunk, so every successor finds the checkpoint.

use std::collections::{BTreeMap, HashSet};

use super::format::{Checkpoint, Extent, IndexObject, Origin, SEAL_BYTES};
use super::names;
use crate::bucket::interface::ObjectInfo;
use crate::bucket::prefixes;

/// The age at which a part or index file that no checkpoint names is removed.
const LEFTOVER_MS: i64 = 24 * 3_600_000;

/// Returns the newest epoch in a listing.
pub(crate) fn newest_epoch(listing: &[ObjectInfo]) -> Option<u64> {
    listing.iter().filter_map(|object| names::epoch_of(&object.name)).max()
}

/// Returns the newest checkpoint in a listing, ignoring those of volumes that failed to move in.
pub(crate) fn newest_checkpoint(listing: &[ObjectInfo], origin: Origin) -> Option<&ObjectInfo> {
    let numbered = listing.iter().filter_map(|object| {
        let key = (names::epoch_of(&object.name)?, names::number_of(&object.name)?);
        follows_origin(key, origin).then_some((key, object))
    });
    numbered.max_by_key(|(key, _)| *key).map(|(_, object)| object)
}

/// Returns true if the checkpoint with this epoch and number is the origin, or a later one.
pub(super) fn follows_origin(key: (u64, u64), origin: Origin) -> bool {
    key.0 > origin.epoch || key == (origin.epoch, origin.number)
}

/// Returns the epochs that the claimant of `epoch` must seal and replay after `checkpoint`.
pub(crate) fn tails(checkpoint: &Checkpoint, origin: Origin, epoch: u64) -> Vec<EpochTail> {
    let first = |epoch| if epoch == checkpoint.epoch { checkpoint.next_chunk } else { 1 };
    let owned = (checkpoint.epoch..epoch).filter(|epoch| *epoch > origin.epoch);
    owned.map(|epoch| EpochTail::new(epoch, first(epoch))).collect()
}

/// The chunks and seals of an epoch that listings have shown, from a given number on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct EpochTail {
    pub(crate) epoch: u64,
    first: u64,
    /// The sizes of the objects, by number.
    sizes: BTreeMap<u64, u64>,
}

impl EpochTail {
    pub(crate) fn new(epoch: u64, first: u64) -> Self {
        Self { epoch, first, sizes: BTreeMap::new() }
    }

    /// Adds a listing of the epoch.
    pub(crate) fn record(&mut self, listing: &[ObjectInfo]) {
        let numbered = listing
            .iter()
            .filter_map(|object| Some((names::number_of(&object.name)?, object.size)));
        self.sizes.extend(numbered.filter(|(number, _)| *number >= self.first));
    }

    /// Sets the size of an object, whatever listings have shown.
    pub(super) fn insert(&mut self, number: u64, size: u64) {
        if number >= self.first {
            self.sizes.insert(number, size);
        }
    }

    pub(crate) fn size_of(&self, number: u64) -> Option<u64> {
        self.sizes.get(&number).copied()
    }

    /// Returns the numbers and sizes of the chunks before the first gap or seal.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (u64, u64)> {
        (self.first..).map_while(|number| {
            self.sizes.get(&number).filter(|size| **size != SEAL_BYTES).map(|size| (number, *size))
        })
    }

    /// Returns the number of the first gap or seal.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.chunks().count() as u64
    }

    /// Returns the number of the first seal, which may follow a gap.
    pub(crate) fn first_seal(&self) -> Option<u64> {
        self.sizes.iter().find(|(_, size)| **size == SEAL_BYTES).map(|(number, _)| *number)
    }

    /// Returns the number and size of the last chunk, which may follow a gap or seal.
    pub(crate) fn last_chunk(&self) -> Option<(u64, u64)> {
        self.sizes.iter().map(|(number, size)| (*number, *size)).rfind(|at| at.1 != SEAL_BYTES)
    }

    /// Returns the number of the last object if it is a seal, as the owner's own one would be.
    pub(crate) fn last_seal(&self) -> Option<u64> {
        self.sizes.last_key_value().filter(|(_, size)| **size == SEAL_BYTES).map(|(at, _)| *at)
    }

    /// Returns the numbers to put seals at, or none if the epoch has ended.
    ///
    /// These are gaps, and `window` numbers ahead of the owner, which would outrun a single seal.
    pub(crate) fn numbers_to_seal(&self, window: usize) -> Vec<u64> {
        let ahead = self.last_chunk().map_or(self.first, |(number, _)| number + 1);
        let (until, count) = self.first_seal().map_or((ahead, window), |seal| (seal, 0));
        let gaps = (self.end()..until).filter(|number| !self.sizes.contains_key(number));
        gaps.take(window).chain((ahead..).take(count)).collect()
    }
}

/// The objects that a checkpoint replaces.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Removal {
    begun: u64,
    pub(crate) names: Vec<String>,
}

impl Removal {
    /// Plans the removal once `new` is stored. `begun` is the last chunk that had begun by then.
    pub(crate) fn new(old: &Checkpoint, new: &Checkpoint, begun: u64) -> Self {
        let first = if old.epoch == new.epoch { old.next_chunk } else { 1 };
        let chunks = (first..new.next_chunk).map(|number| names::chunk(new.epoch, number));
        let parts = old.parts.iter().filter(|part| part.position < new.start()).map(Extent::name);
        let index =
            old.index.iter().filter(|file| !new.index.contains(file)).map(IndexObject::name);
        let names = [old.name()].into_iter().chain(chunks).chain(parts).chain(index).collect();
        Self { begun, names }
    }

    /// Returns true if every successor will find the checkpoint.
    pub(crate) fn is_safe(&self, confirmed: u64) -> bool {
        confirmed > self.begun
    }
}

/// Returns the obsolete objects in a listing. The [`Removal`] of `checkpoint` must be safe.
pub(crate) fn leftovers(
    checkpoint: &Checkpoint,
    listing: &[ObjectInfo],
    now_ms: i64,
) -> Vec<String> {
    let parts = checkpoint.parts.iter().map(Extent::name);
    let named: HashSet<_> = parts.chain(checkpoint.index.iter().map(IndexObject::name)).collect();
    let is_obsolete = |ObjectInfo { name, size, modified_ms }: &&ObjectInfo| {
        let Some(epoch) = names::epoch_of(name) else { return false };
        let precedes = |limit| {
            names::number_of(name).is_some_and(|at| (epoch, at) < (checkpoint.epoch, limit))
        };
        match name.split_inclusive('/').next() {
            Some(prefixes::CHUNKS) => *size != SEAL_BYTES && precedes(checkpoint.next_chunk),
            Some(prefixes::CHECKPOINTS) => precedes(checkpoint.number),
            Some(prefixes::PARTS | prefixes::INDEX) => {
                epoch < checkpoint.epoch
                    && !named.contains(name)
                    && now_ms.saturating_sub(*modified_ms) >= LEFTOVER_MS
            }
            _ => false,
        }
    };
    listing.iter().filter(is_obsolete).map(|object| object.name.clone()).collect()
}

#[cfg(test)]
mod tests;

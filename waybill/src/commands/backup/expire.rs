//! Removes old backups, and the parts that no backup needs.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};

use super::lock::Lock;
use super::manifest::{self, LogCopy, Manifest, PARTS, SegmentCopy, is_checksum};
use super::repository::{Repository, UNFINISHED};
use crate::failure::Failure;

const REMOVALS_IN_FLIGHT: usize = 16;

/// The names of old backups, by their fate.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    pub(super) removed: Vec<String>,
    /// Kept, because a broker has since lost or replaced the log in them.
    pub(super) diverged: Vec<String>,
}

/// Keeps `newest` and `keep - 1` more complete backups of its logs.
///
/// Nothing is removed if a manifest is unreadable, because its parts are unknown.
pub(super) async fn expire(
    repository: &Repository,
    newest: &Manifest,
    keep: usize,
    lock: &mut Lock<'_>,
) -> Result<Expiry, Failure> {
    let stored = repository.sizes(PARTS).await?;
    let (mut needed, mut related, mut diverged) = (BTreeSet::new(), Vec::new(), Vec::new());
    let mut retain = |manifest: &Manifest| {
        needed.extend(manifest.logs.iter().flat_map(LogCopy::parts).map(|part| part.name));
    };
    retain(newest);
    // Manifests are read again instead of kept, because each has megabytes for a large log.
    for name in manifest::names(repository).await?.into_iter().filter(|it| *it != newest.name) {
        lock.keep().await?;
        let old = Manifest::read(repository, &name).await?;
        let pairs = same_brokers(&old, newest);
        if !pairs.iter().all(|(old, new)| continues(old, new)) {
            retain(&old);
            diverged.push(name);
        } else if !pairs.is_empty() {
            let is_complete = old.logs.iter().all(|log| log.missing_parts(&stored).is_none());
            related.push((old.created_ms, name, is_complete));
        } else {
            retain(&old);
        }
    }
    related.sort();
    let (mut kept, mut expired) = (1, Vec::new());
    for (_, name, is_complete) in related.into_iter().rev() {
        if kept < keep {
            lock.keep().await?;
            retain(&Manifest::read(repository, &name).await?);
            kept += usize::from(is_complete);
        } else {
            expired.insert(0, name);
        }
    }
    // Manifests go first, so that an interruption leaves no incomplete backup.
    remove(repository, expired.iter().map(|name| manifest::file_of(name)).collect(), lock).await?;
    let unused = stored.into_keys().filter(|name| is_part(name) && !needed.contains(name));
    remove(repository, unused.collect(), lock).await?;
    Ok(Expiry { removed: expired, diverged })
}

/// Returns the old and the new log of each broker that both backups have.
fn same_brokers<'a>(old: &'a Manifest, new: &'a Manifest) -> Vec<(&'a LogCopy, &'a LogCopy)> {
    let pairs = old.logs.iter().flat_map(|a| new.logs.iter().map(move |b| (a, b)));
    pairs.filter(|(a, b)| a.cluster == b.cluster && a.broker == b.broker).collect()
}

/// Returns false if `new` cannot have grown from `old`, as after the loss of a volume.
fn continues(old: &LogCopy, new: &LogCopy) -> bool {
    let seeds: BTreeMap<_, _> = old.segments.iter().map(|it| (it.base, it.seed)).collect();
    let is_same = |it: &SegmentCopy| seeds.get(&it.base).is_none_or(|seed| *seed == it.seed);
    new.end >= old.end && new.segments.iter().all(is_same)
}

/// The folder may have other files too.
fn is_part(name: &str) -> bool {
    name.strip_prefix(PARTS).is_some_and(|name| is_checksum(name.trim_end_matches(UNFINISHED)))
}

async fn remove(
    repository: &Repository,
    names: Vec<String>,
    lock: &mut Lock<'_>,
) -> Result<(), Failure> {
    lock.renew().await?;
    let removals = stream::iter(names).map(|name| async move { repository.remove(&name).await });
    let mut removals = removals.buffer_unordered(REMOVALS_IN_FLIGHT);
    while removals.next().await.transpose()?.is_some() {
        lock.keep().await?;
    }
    Ok(())
}

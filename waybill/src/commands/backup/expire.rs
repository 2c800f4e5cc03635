//! Removes old backups, and the parts that no backup needs.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};

use super::history::{Expiry, Summary, plan_expiry};
use super::lock::Lock;
use super::manifest::{self, LogCopy, Manifest, PARTS, is_checksum};
use super::replaces::Replacement;
use super::repository::{Repository, UNFINISHED};
use crate::failure::Failure;

const REMOVALS_IN_FLIGHT: usize = 16;

/// Keeps `keep` complete backups of each log, counting `newest`.
///
/// Nothing is removed if a manifest is unreadable, because its parts are unknown.
pub(super) async fn expire(
    repository: &Repository,
    newest: &Manifest,
    keep: usize,
    lock: &mut Lock<'_>,
) -> Result<Expiry, Failure> {
    let stored = repository.sizes(PARTS).await?;
    let summarise = |it: &Manifest| Summary::of(it, |log| log.missing_parts(&stored).is_none());
    let (names, mut older) = (manifest::names(repository).await?, Vec::new());
    for name in names.iter().filter(|it| **it != newest.name) {
        lock.keep().await?;
        older.push(summarise(&Manifest::read(repository, name).await?));
    }
    let mut expiry = plan_expiry(&summarise(newest), older, keep);
    let mut replacement = Replacement::new(repository, newest);
    for name in std::mem::take(&mut expiry.removed) {
        match replacement.replaces(&Manifest::read(repository, &name).await?, lock).await? {
            true => expiry.removed.push(name),
            false => expiry.diverged.push(name),
        }
    }
    let parts = |it: &Manifest| {
        Vec::from_iter(it.logs.iter().flat_map(LogCopy::parts).map(|part| part.name))
    };
    let mut needed = BTreeSet::from_iter(parts(newest));
    // Manifests are read again instead of kept, because each has megabytes for a large log.
    for name in names.iter().filter(|it| **it != newest.name && !expiry.removed.contains(it)) {
        lock.keep().await?;
        needed.extend(parts(&Manifest::read(repository, name).await?));
    }
    // Manifests go first, so that an interruption leaves no incomplete backup.
    let manifests = expiry.removed.iter().map(|name| manifest::file_of(name)).collect();
    remove(repository, manifests, lock).await?;
    let unused = stored.into_keys().filter(|name| is_part(name) && !needed.contains(name));
    remove(repository, unused.collect(), lock).await?;
    Ok(expiry)
}

/// Returns the most that [`expire`] would remove after the backup `planned`.
pub(super) async fn preview(
    repository: &Repository,
    planned: &Summary,
    keep: usize,
) -> Result<Expiry, Failure> {
    let (stored, mut older) = (repository.sizes(PARTS).await?, Vec::new());
    for name in manifest::names(repository).await? {
        let manifest = Manifest::read(repository, &name).await?;
        older.push(Summary::of(&manifest, |log| log.missing_parts(&stored).is_none()));
    }
    Ok(plan_expiry(planned, older, keep))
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

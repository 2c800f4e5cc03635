//! `waybill backup restore` and `waybill backup verify`.

use std::io::Write;
use std::path::PathBuf;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use serde_json::json;
use tokio::task::block_in_place;
use waybill_store::{Import, StoreError};

use super::Origin;
use super::create::PARTS_IN_FLIGHT;
use super::history::{FullerBackup, Summary, fuller_backups};
use super::manifest::{self, LATEST, LogCopy, Manifest, PARTS, Part};
use super::progress::{ProgressPrinter, size};
use super::repository::{Repository, is_directory_name};
use crate::failure::Failure;
use crate::output::{self, Format};

const REPAIR: &str = "another backup, or a new one, which copies that file again if it still can";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The backup's name, or latest
    name: String,
    /// Directory of the new store: storePathRootDir, or --data-dir of waybill standalone
    #[arg(long, value_name = "DIRECTORY")]
    store: PathBuf,
    /// Name of the broker whose log to restore, if the backup has several
    #[arg(long, value_name = "BROKER")]
    log: Option<String>,
    /// Restore the log of the backup's broker number I, counted from 0, as one of N new brokers.
    /// Fails if the backup has more than N; restores nothing if it has no number I
    #[arg(long, value_name = "I/N", conflicts_with = "log", value_parser = parse_replica)]
    replica: Option<(usize, usize)>,
    #[command(flatten)]
    origin: Origin,
}

fn parse_replica(text: &str) -> Result<(usize, usize), String> {
    let numbers = text.split_once('/').and_then(|(i, n)| i.parse().ok().zip(n.parse().ok()));
    numbers.filter(|(i, n)| i < n).ok_or_else(|| "use I/N with I below N, such as 0/3".to_owned())
}

impl Args {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        if !is_directory_name(&self.store.to_string_lossy()) {
            let failure = Failure::usage(format!("{} is not a directory", self.store.display()));
            return Err(failure.hint("--store with a path on this machine"));
        }
        let repository = self.origin.open()?;
        let manifest = Manifest::find_with(&repository, &self.name, self.log.as_deref()).await?;
        let (name, directory) = (&manifest.name, self.store.display().to_string());
        // The place of a log in a partial backup says nothing about its replica.
        if self.log.is_none() {
            check_whole(&manifest)?;
        }
        let log = self.choose_log(&manifest)?;
        let mut fuller = find_fuller(&repository, &manifest).await?;
        // No replica begins on a backup that another must refuse.
        fuller.retain(|fuller| self.log.as_ref().is_none_or(|broker| *broker == fuller.broker));
        if self.name == LATEST
            && let Some(fuller) = fuller.first()
        {
            let failure = Failure::failed(format!("the latest backup lacks data: {fuller}"));
            let older = &fuller.name;
            return Err(
                failure.hint(format!("the name {older}, or {name} to do without that data"))
            );
        }
        fuller.retain(|fuller| log.is_some_and(|log| log.broker == fuller.broker));
        if let Some(log) = log {
            check_complete(&repository, name, std::slice::from_ref(log)).await?;
            self.restore(&repository, name, log, format).await?;
        } else if self.store.read_dir().is_ok_and(|mut files| files.next().is_some()) {
            // It may have a log of another backup.
            let failure = Failure::failed(format!("{directory} is not empty"));
            return Err(failure.hint("another directory"));
        }
        let (broker, bytes) = (log.map(|log| &log.broker), log.map_or(0, LogCopy::bytes));
        let result = json!({
            "name": name, "broker": broker, "bytes": bytes, "directory": directory,
            "emptierThan": fuller, "missing": manifest.missing,
        });
        let partial = manifest.missing_brokers().map(|problem| format!(" ({problem})"));
        let partial = partial.unwrap_or_default();
        output::print(format, &result, |_| match broker {
            Some(broker) => {
                format!(
                    "restored {broker} from backup {name}{partial} into {directory}: {}\n\
                     start it with brokerName {broker} to keep receipt handles valid",
                    size(bytes)
                )
            }
            None => format!("backup {name} has no log for this replica, which starts empty"),
        })
    }

    fn choose_log<'a>(&self, manifest: &'a Manifest) -> Result<Option<&'a LogCopy>, Failure> {
        let (logs, brokers) = (&manifest.logs, manifest.brokers().join(", "));
        let found = format!("backup {} has the logs of {brokers}", manifest.name);
        let chosen = match (self.replica, &self.log) {
            (Some((_, replicas)), _) if logs.len() > replicas => {
                let hint = format!("at least {} replicas, or messages would be lost", logs.len());
                return Err(Failure::failed(found).hint(hint));
            }
            (Some((number, _)), _) => return Ok(logs.get(number)),
            (None, Some(name)) => logs.iter().find(|log| log.broker == *name),
            (None, None) => logs.first().filter(|_| logs.len() == 1),
        };
        chosen.map(Some).ok_or_else(|| Failure::usage(found).hint("--log with one of them"))
    }

    async fn restore(
        &self,
        repository: &Repository,
        name: &str,
        log: &LogCopy,
        format: Format,
    ) -> Result<(), Failure> {
        let failed = |error: StoreError| Failure::failed(format!("cannot restore {name}: {error}"));
        let mut import = Import::begin(&self.store).map_err(failed)?;
        let (mut progress, mut done, total) = (ProgressPrinter::new(format), 0, log.bytes());
        for segment in &log.segments {
            let mut file = import.create_segment(segment.base, segment.size).map_err(failed)?;
            let mut parts = fetch(repository, name, segment.parts());
            while let Some(part) = parts.next().await.transpose()? {
                block_in_place(|| file.write_all(&part)).map_err(|error| {
                    Failure::failed(format!("cannot write to {}: {error}", self.store.display()))
                        .hint(format!("a disk with space for {} and the index", size(total)))
                })?;
                done += part.len() as u64;
                progress.report(&log.broker, done, total);
            }
        }
        output::progress(format, &format!("{}: building the index …", log.broker));
        block_in_place(|| import.finish(log.end)).map_err(failed)
    }
}

fn check_whole(manifest: &Manifest) -> Result<(), Failure> {
    let Some(problem) = manifest.missing_brokers() else { return Ok(()) };
    let brokers = manifest.brokers().join(", ");
    Err(Failure::failed(format!("backup {} is {problem}", manifest.name)).hint(format!(
        "a complete one from waybill backup list, or a restore with --log for each of {brokers}"
    )))
}

/// Returns the older backups that a user may want instead. Unreadable ones are no choice.
async fn find_fuller(
    repository: &Repository,
    manifest: &Manifest,
) -> Result<Vec<FullerBackup>, Failure> {
    let mut all = Vec::new();
    for name in manifest::names(repository).await?.iter().filter(|it| **it != manifest.name) {
        all.extend(Manifest::read(repository, name).await.map(|it| Summary::of(&it, |_| true)));
    }
    Ok(fuller_backups(&Summary::of(manifest, |_| true), &all))
}

pub(super) async fn verify(
    repository: &Repository,
    name: &str,
    format: Format,
) -> Result<(), Failure> {
    let manifest = Manifest::find(repository, name).await?;
    let (name, mut progress) = (&manifest.name, ProgressPrinter::new(format));
    check_complete(repository, name, &manifest.logs).await?;
    for log in &manifest.logs {
        let (mut parts, mut done, total) = (fetch(repository, name, log.parts()), 0, log.bytes());
        while let Some(part) = parts.next().await.transpose()? {
            done += part.len() as u64;
            progress.report(&log.broker, done, total);
        }
    }
    check_whole(&manifest)?;
    let (brokers, bytes) = (manifest.brokers(), manifest.bytes());
    output::print(format, &json!({ "name": name, "brokers": brokers, "bytes": bytes }), |_| {
        format!("backup {name} of {} is intact: {}", brokers.join(", "), size(bytes))
    })
}

async fn check_complete(
    repository: &Repository,
    name: &str,
    logs: &[LogCopy],
) -> Result<(), Failure> {
    let stored = repository.sizes(PARTS).await?;
    match logs.iter().find_map(|log| log.missing_parts(&stored)) {
        Some(problem) => Err(Failure::failed(format!("backup {name} is {problem}")).hint(REPAIR)),
        None => Ok(()),
    }
}

/// Reads parts in order and verifies them.
pub(super) fn fetch(
    repository: &Repository,
    name: &str,
    parts: impl Iterator<Item = Part>,
) -> impl Stream<Item = Result<Bytes, Failure>> {
    let reads = stream::iter(parts).map(move |part| async move {
        let problem = match repository.read(&part.name).await? {
            Some(bytes) if part.matches(&bytes) => return Ok(bytes),
            Some(_) => format!("damaged: {} has the wrong checksum", part.name),
            None => format!("incomplete: {} is missing", part.name),
        };
        Err(Failure::failed(format!("backup {name} is {problem}")).hint(REPAIR))
    });
    reads.buffered(PARTS_IN_FLIGHT)
}

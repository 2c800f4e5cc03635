//! `waybill backup create`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use serde_json::json;
use waybill_ops::clock::{Clock, SystemClock};
use waybill_store::{Creation, LogOutline, ObjectInfo, SegmentOutline};

use super::expire::{self, expire};
use super::history::{Expiry, Summary};
use super::lock::Lock;
use super::manifest::{self, BACKUPS, LATEST, LogCopy, Manifest, PARTS, SegmentCopy};
use super::moment;
use super::progress::{ProgressPrinter, size};
use super::repository::{Access, Repository};
use super::source::{CopyError, Description, Source};
use super::sources::Sources;
use crate::broker::TlsOptions;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{address, shutdown, timestamp};

/// Parts that are copied at a time.
pub(super) const PARTS_IN_FLIGHT: usize = 4;
/// How often retention may overtake the copy of a log.
const ROUNDS_MAX: usize = 20;
/// The time for removing the lock after a signal.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The repository: a directory, or a URL with s3://, gs://, az://, oss://, cos:// or postgres://
    #[arg(long, value_name = "REPOSITORY")]
    to: String,
    /// Address of a broker's remoting port; repeat it to put several brokers into one backup
    #[arg(long, value_name = "HOST:PORT", default_values = crate::profile::brokers())]
    #[arg(value_parser = address::parse)]
    broker: Vec<String>,
    /// Name of the backup; by default its time in UTC, such as 20270131-030000
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// After a successful backup, keep each of these brokers' newest N backups and remove the rest
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// List the backups that --keep may remove, and copy nothing
    #[arg(long, requires = "keep")]
    dry_run: bool,
    /// Permissions of the files in a directory, in octal; by default 600, for their owner only
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    file_mode: Option<u32>,
    #[command(flatten)]
    tls: TlsOptions,
    #[command(flatten)]
    access: Access,
}

fn parse_name(text: &str) -> Result<String, String> {
    if !manifest::is_name(text) || text == LATEST {
        let rule =
            "use up to 63 letters, digits, '-', '_' and '.', beginning with a letter or digit";
        return Err(format!("{rule}, but not \"{LATEST}\""));
    }
    Ok(text.to_owned())
}

fn parse_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| mode & !0o066 == 0o600);
    mode.ok_or_else(|| "use a mode from 600 to 666 without execute bits, such as 640".to_owned())
}

impl Args {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        let repository =
            Repository::open(&self.to, &self.access)?.with_file_mode(self.file_mode)?;
        if let Some(keep) = self.keep.filter(|_| self.dry_run) {
            shutdown::exit_on_signal();
            return self.preview(&repository, keep, format).await;
        }
        let (signalled, mut lock) = (shutdown::signalled(), Lock::new(&repository));
        let work = async {
            let mut sources = self.connect().await?;
            lock.acquire(format).await?;
            self.write(&repository, &mut sources, &mut lock, format).await
        };
        tokio::select! {
            result = work => {
                lock.release().await;
                result
            }
            code = signalled => {
                let _late = tokio::time::timeout(RELEASE_TIMEOUT, lock.release()).await;
                std::process::exit(code)
            }
        }
    }

    async fn preview(
        &self,
        repository: &Repository,
        keep: u16,
        format: Format,
    ) -> Result<(), Failure> {
        let mut logs = Vec::new();
        let sources = self.connect().await?;
        for source in &sources.answering {
            logs.push(source.describe().await?);
        }
        self.choose_name(&manifest::names(repository).await?, SystemClock::new().wall_ms())?;
        let planned = Summary::planned(logs, !sources.missing().is_empty());
        let Expiry { removed, diverged } =
            expire::preview(repository, &planned, keep.into()).await?;
        let result = json!({ "dryRun": true, "removed": removed, "diverged": diverged });
        output::print(format, &result, |_| match removed.as_slice() {
            [] => "would remove no backup".to_owned(),
            names => format!("would remove these backups at most: {}", names.join(", ")),
        })?;
        sources.require_all("the backup")
    }

    async fn connect(&self) -> Result<Sources, Failure> {
        let source = |address: &String| Source {
            broker: self.tls.broker(address, PARTS_IN_FLIGHT * 2),
            retry_for: self.access.retry_for,
        };
        Sources::connect(self.broker.iter().map(source).collect()).await
    }

    async fn write(
        &self,
        repository: &Repository,
        sources: &mut Sources,
        lock: &mut Lock<'_>,
        format: Format,
    ) -> Result<(), Failure> {
        let (location, created_ms) = (&repository.location, SystemClock::new().wall_ms());
        let existing = manifest::names(repository).await?;
        let name = self.choose_name(&existing, created_ms)?;
        let rank = next_rank(repository, &existing, lock).await?.filter(|it| *it > created_ms);
        let Copies { logs, copied } = copy(repository, sources, lock, format).await?;
        let manifest = Manifest::new(name, created_ms, rank, logs, sources.missing());
        let name = &manifest.name;
        publish(repository, &manifest, lock).await?;
        let Expiry { removed, diverged } = match self.keep {
            None => Expiry::default(),
            Some(keep) => {
                expire(repository, &manifest, keep.into(), lock).await.map_err(|why| {
                    let done = format!("backup {name} is complete, but old ones cannot be removed");
                    Failure::failed(format!("{done}: {}", why.message())).hint(
                        "again after correcting that; a damaged manifest or part can be deleted",
                    )
                })?
            }
        };
        let (bytes, brokers) = (manifest.bytes(), manifest.brokers());
        let result = json!({
            "name": name, "brokers": brokers, "bytes": bytes, "copiedBytes": copied,
            "removed": removed, "diverged": diverged, "missing": manifest.missing,
        });
        output::print(format, &result, |_| {
            let (brokers, bytes, copied) = (brokers.join(", "), size(bytes), size(copied));
            let first =
                format!("backup {name} of {brokers} is in {location}: {bytes}, {copied} new");
            let removed = removed.iter().map(|old| format!("\nremoved backup {old}"));
            let diverged = diverged.iter().map(|old| {
                format!("\nkept backup {old}: a broker has lost or replaced its log since then")
            });
            std::iter::once(first).chain(removed).chain(diverged).collect()
        })?;
        sources.require_all(&format!("backup {name}"))
    }

    fn choose_name(&self, existing: &[String], mut time_ms: i64) -> Result<String, Failure> {
        loop {
            let name = self.name.clone().unwrap_or_else(|| name_at(time_ms));
            match (existing.contains(&name), &self.name) {
                (false, _) => return Ok(name),
                (true, Some(_)) => return Err(exists(&name)),
                (true, None) => time_ms += 1_000,
            }
        }
    }
}

/// Copies the logs, and begins again without a broker that goes down meanwhile.
async fn copy(
    repository: &Repository,
    sources: &mut Sources,
    lock: &mut Lock<'_>,
    format: Format,
) -> Result<Copies, Failure> {
    let mut copied_bytes = 0;
    loop {
        let stored = repository.sizes(PARTS).await?;
        let mut copier = Copier {
            repository,
            lock,
            unverified: stored.keys().cloned().collect(),
            stored,
            closed: BTreeMap::new(),
            progress: ProgressPrinter::new(format),
            copied_bytes,
        };
        let failure = match copier.copy_logs(&sources.answering).await {
            Ok(copies) => return Ok(copies),
            Err(failure) => failure,
        };
        copied_bytes = copier.copied_bytes;
        if sources.answering.len() == 1 || !sources.leave_out_silent().await? {
            return Err(failure);
        }
    }
}

/// Returns the first rank after those of the readable backups.
async fn next_rank(
    repository: &Repository,
    names: &[String],
    lock: &mut Lock<'_>,
) -> Result<Option<i64>, Failure> {
    let mut last = None;
    for name in names {
        lock.keep().await?;
        last = last.max(Manifest::read(repository, name).await.ok().map(|it| it.rank()));
    }
    Ok(last.map(|rank| rank.saturating_add(1)))
}

/// Formats Unix milliseconds as `20270131-030000`.
fn name_at(ms: i64) -> String {
    timestamp::text(ms).replace(['-', ':'], "").replace('T', "-").chars().take(15).collect()
}

fn exists(name: &str) -> Failure {
    Failure::failed(format!("backup {name} exists already")).hint("another --name")
}

/// Writes the manifest, once the repository itself lists every part.
async fn publish(
    repository: &Repository,
    manifest: &Manifest,
    lock: &mut Lock<'_>,
) -> Result<(), Failure> {
    let problem_in = |files: &[ObjectInfo]| {
        let stored = files.iter().map(|file| (file.name.clone(), file.size)).collect();
        manifest.logs.iter().find_map(|log| log.missing_parts(&stored))
    };
    let files = repository.list_current(PARTS, |files| problem_in(files).is_none()).await?;
    if let Some(problem) = problem_in(&files) {
        return Err(Failure::failed(format!("backup {} is {problem}", manifest.name)).hint(
            "again, and check that nothing else removes files from the repository, and that its \
             listings are current",
        ));
    }
    lock.renew().await?;
    let (file, bytes) = (manifest::file_of(&manifest.name), manifest.encode());
    // A repeated put finds its own first attempt.
    if repository.create(&file, bytes.clone()).await? == Creation::Exists
        && repository.read(&file).await? != Some(bytes)
    {
        return Err(exists(&manifest.name));
    }
    // The next command should find the backup.
    let is_listed = |files: &[ObjectInfo]| files.iter().any(|it| it.name == file);
    repository.list_current(BACKUPS, is_listed).await.map(drop)
}

/// The logs of a backup.
struct Copies {
    logs: Vec<LogCopy>,
    /// The bytes that the repository lacked.
    copied: u64,
}

/// Tells a segment from all others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SegmentName {
    address: String,
    base: u64,
    seed: u32,
}

struct Copier<'a, 'r> {
    repository: &'a Repository,
    lock: &'a mut Lock<'r>,
    /// The sizes of the repository's parts, by name.
    stored: BTreeMap<String, u64>,
    /// The parts of earlier backups, which may have rotted. They are read before their reuse.
    unverified: BTreeSet<String>,
    /// The segments that are copied and cannot grow. A further round need not read them again.
    closed: BTreeMap<SegmentName, SegmentCopy>,
    progress: ProgressPrinter,
    copied_bytes: u64,
}

impl Copier<'_, '_> {
    async fn copy_logs(&mut self, sources: &[Source]) -> Result<Copies, Failure> {
        let mut ends = vec![0; sources.len()];
        if sources.len() > 1 {
            // Little then remains to be copied after the moment, so retention seldom overtakes it.
            for (source, end) in sources.iter().zip(&mut ends) {
                let Description { broker, log, .. } = source.describe().await?;
                *end = log.end;
                for index in 0..log.segments.len().saturating_sub(1) {
                    match self.copy_once(source, &broker, &log, index).await {
                        Ok(_) | Err(CopyError::Removed) => {}
                        Err(CopyError::Failed(failure)) => return Err(failure),
                    }
                }
            }
        }
        let mut address = "";
        'round: for _ in 0..ROUNDS_MAX {
            let logs = moment::fix(sources).await?;
            let mut copies = Vec::new();
            for ((source, log), end) in sources.iter().zip(logs).zip(&mut ends) {
                address = &source.broker.address;
                match self.copy_log(source, log, end).await {
                    Ok(copy) => copies.push(copy),
                    Err(CopyError::Removed) => continue 'round,
                    Err(CopyError::Failed(failure)) => return Err(failure),
                }
            }
            return Ok(Copies { logs: copies, copied: self.copied_bytes });
        }
        Err(Failure::failed(format!(
            "the broker at {address} drops its log faster than it is copied"
        ))
        .hint("a faster way to the repository, or a longer retention"))
    }

    /// Copies the oldest segments first, because retention removes them first.
    ///
    /// `known_end` is the end that the log had before.
    async fn copy_log(
        &mut self,
        source: &Source,
        Description { cluster, broker, log, .. }: Description,
        known_end: &mut u64,
    ) -> Result<LogCopy, CopyError> {
        if log.end < std::mem::replace(known_end, log.end) {
            let failure = Failure::failed(format!("{broker} lost its log during the backup"));
            return Err(failure.hint("again after checking the broker's volume").into());
        }
        let mut segments = Vec::new();
        for index in 0..log.segments.len() {
            segments.push(self.copy_once(source, &broker, &log, index).await?);
        }
        Ok(LogCopy { cluster, broker, end: log.end, segments })
    }

    /// Copies the segment at `index`, unless it was closed when it was last copied.
    async fn copy_once(
        &mut self,
        source: &Source,
        broker: &str,
        log: &LogOutline,
        index: usize,
    ) -> Result<SegmentCopy, CopyError> {
        let segment = *log.segments.get(index).ok_or(CopyError::Removed)?;
        let address = source.broker.address.clone();
        let name = SegmentName { address, base: segment.base, seed: segment.seed };
        if let Some(copy) = self.closed.get(&name) {
            return Ok(copy.clone());
        }
        let start = log.segments.first().map_or(0, |first| first.base);
        let done = segment.base.saturating_sub(start);
        self.progress.report(broker, done, log.end.saturating_sub(start));
        let copy = self.copy_segment(source, segment, log.end).await?;
        if index + 1 < log.segments.len() {
            self.closed.insert(name, copy.clone());
        }
        Ok(copy)
    }

    /// Reads the unverified parts of a segment, and returns the names of those that are damaged.
    async fn find_damaged(&mut self, segment: &SegmentCopy) -> Result<BTreeSet<String>, Failure> {
        let repository = self.repository;
        let parts =
            Vec::from_iter(segment.parts().filter(|part| self.unverified.remove(&part.name)));
        let reads = stream::iter(parts).map(|part| async move {
            let bytes = repository.read(&part.name).await?;
            let is_intact = bytes.is_some_and(|bytes| part.matches(&bytes));
            Ok::<_, Failure>(if is_intact { None } else { Some(part.name) })
        });
        let mut reads = reads.buffer_unordered(PARTS_IN_FLIGHT);
        let mut damaged = BTreeSet::new();
        while let Some(found) = reads.next().await.transpose()? {
            if let Some(name) = found {
                output::note(&format!("warning: {name} is damaged, and is copied again"));
                damaged.insert(name);
            }
            self.lock.keep().await?;
        }
        Ok(damaged)
    }

    async fn copy_segment(
        &mut self,
        source: &Source,
        segment: SegmentOutline,
        end: u64,
    ) -> Result<SegmentCopy, CopyError> {
        self.lock.keep().await?;
        let (repository, copy) = (self.repository, source.check(segment, end).await?);
        let damaged = self.find_damaged(&copy).await?;
        // By name, because a segment may have the same bytes twice.
        let mut missing = BTreeMap::new();
        for part in copy.parts() {
            if part.is_in(&self.stored) && !damaged.contains(&part.name) {
                continue;
            }
            if self.stored.contains_key(&part.name) {
                repository.remove(&part.name).await?;
                self.stored.remove(&part.name);
            }
            missing.insert(part.name.clone(), part);
        }
        let copies = stream::iter(missing.into_values()).map(|part| async move {
            repository.create(&part.name, source.read(segment, &part).await?).await?;
            Ok::<_, CopyError>(part)
        });
        let mut copies = copies.buffer_unordered(PARTS_IN_FLIGHT);
        while let Some(part) = copies.next().await.transpose()? {
            self.copied_bytes += part.bytes;
            self.stored.insert(part.name, part.bytes);
            self.lock.keep().await?;
        }
        Ok(copy)
    }
}

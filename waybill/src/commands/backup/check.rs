//! Reads backups completely for `waybill store check`, and finds all of their damage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures::{StreamExt, stream};
use waybill_store::FormatVersion;

use super::create::PARTS_IN_FLIGHT;
use super::manifest::{self, LogCopy, Manifest};
use super::progress::ProgressPrinter;
use super::repository::{Access, Repository};
use super::restore::fetch;
use crate::commands::store::report::{Loss, Problem, Report};
use crate::commands::store::version::LogVersion;
use crate::failure::Failure;
use crate::output::Format;

const REMEDY: &str = "an intact backup. A new one copies a damaged part again if it still can";

/// Options for checking a repository.
#[derive(Debug, clap::Args)]
#[group(id = "backups")]
pub(crate) struct Args {
    /// In a repository of backups: read only this backup, or latest
    #[arg(long, value_name = "NAME", conflicts_with = "config")]
    backup: Option<String>,
    #[command(flatten)]
    access: Access,
}

/// Returns true for a URL, and for a directory with backups.
pub(crate) fn is_repository(target: &str) -> bool {
    target.contains("://") || Path::new(target).join(manifest::BACKUPS).is_dir()
}

impl Args {
    pub(crate) fn is_for(&self, target: &str) -> bool {
        self.backup.is_some() || is_repository(target)
    }

    /// Reads the logs of one backup. Its manifest may be from a command that knew no versions.
    pub(crate) async fn versions(
        &self,
        target: &str,
        format: Format,
    ) -> Result<Vec<LogVersion>, Failure> {
        let repository = Repository::open(target, &self.access)?;
        let name = self.backup.as_deref().unwrap_or(manifest::LATEST);
        let Manifest { name, logs, .. } = Manifest::find(&repository, name).await?;
        let (mut versions, mut progress) = (Vec::new(), ProgressPrinter::new(format));
        for log in &logs {
            let (mut version, mut done) = (FormatVersion::V2, 0);
            for segment in &log.segments {
                progress.report(&log.broker, done, log.bytes());
                let mut parts = std::pin::pin!(fetch(&repository, &name, segment.parts()));
                let mut bytes = Vec::new();
                while let Some(part) = parts.next().await {
                    bytes.extend_from_slice(&part?);
                }
                version = version.max(FormatVersion::of_segment(&bytes, segment.seed));
                done += segment.contents.bytes;
            }
            versions.push(LogVersion::new(format!("{name}/{}", log.broker), version, target));
        }
        Ok(versions)
    }

    pub(crate) async fn check(&self, target: &str, format: Format) -> Result<(), Failure> {
        let repository = Repository::open(target, &self.access)?;
        let names = match &self.backup {
            Some(name) => vec![Manifest::find(&repository, name).await?.name],
            None => manifest::names(&repository).await?,
        };
        if names.is_empty() {
            return Err(Failure::failed(format!("{target} has no finished backup"))
                .hint("the value that backup create had in --to; for a log, --config"));
        }
        let (target, problems, losses) = (repository.location.clone(), Vec::new(), Vec::new());
        let mut check = Check {
            repository: &repository,
            report: Report { target, bytes: 0, problems, losses },
            is_intact: BTreeMap::new(),
            progress: ProgressPrinter::new(format),
        };
        for name in names {
            check.backup(&name).await?;
        }
        check.report.finish_check_with(REMEDY, format)
    }
}

struct Check<'a> {
    repository: &'a Repository,
    report: Report,
    /// By name, because backups share their parts.
    is_intact: BTreeMap<String, bool>,
    progress: ProgressPrinter,
}

impl Check<'_> {
    async fn backup(&mut self, name: &str) -> Result<(), Failure> {
        let file = manifest::file_of(name);
        let Some(bytes) = self.repository.read(&file).await? else { return Ok(()) };
        let mut lost = Vec::new();
        match Manifest::decode(&bytes) {
            Err(problem) => {
                self.report.problems.push(Problem { file, description: format!("it {problem}") });
                lost.push(format!("backup {name}"));
            }
            Ok(manifest) => {
                for log in &manifest.logs {
                    let label = format!("{} in backup {name}", log.broker);
                    if !self.log(&label, log).await? {
                        lost.push(label);
                    }
                }
            }
        }
        let loss = |description| Loss { description, ..Loss::default() };
        self.report.losses.extend(lost.into_iter().map(loss));
        Ok(())
    }

    /// Returns whether the log can be restored.
    async fn log(&mut self, label: &str, log: &LogCopy) -> Result<bool, Failure> {
        let (repository, mut seen) = (self.repository, BTreeSet::new());
        let unread = log.parts().filter(|part| !self.is_intact.contains_key(&part.name));
        let unread: Vec<_> = unread.filter(|part| seen.insert(part.name.clone())).collect();
        let (mut done, total) = (0, unread.iter().map(|part| part.bytes).sum());
        let reads = stream::iter(unread)
            .map(|part| async move { repository.read(&part.name).await.map(|it| (part, it)) });
        let mut reads = reads.buffered(PARTS_IN_FLIGHT);
        while let Some((part, found)) = reads.next().await.transpose()? {
            let problem = match found {
                Some(bytes) if part.matches(&bytes) => None,
                Some(_) => Some("it is damaged"),
                None => Some("it is missing"),
            };
            self.is_intact.insert(part.name.clone(), problem.is_none());
            let problem = problem.map(|it| Problem { file: part.name, description: it.into() });
            self.report.problems.extend(problem);
            done += part.bytes;
            self.progress.report(label, done, total);
        }
        self.report.bytes += total;
        Ok(log.parts().all(|part| self.is_intact.get(&part.name) == Some(&true)))
    }
}

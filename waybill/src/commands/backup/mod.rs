//! `waybill backup`: copies the logs of running brokers, and builds new stores from the copies.
//!
//! The command reads from the brokers and writes to the repository with its own credentials.
//!
//! - `create`, `restore`, `expire`: the commands
//! - `check`: for `waybill store check`
//! - `history`: compares backups
//! - `sources`, `source`: the brokers that answer, and the reading of a log
//! - `manifest`, `lock`: the files of a repository
//! - `repository`: a directory or a bucket

pub(crate) mod check;
mod create;
mod expire;
mod history;
mod lock;
mod manifest;
mod moment;
pub(super) mod progress;
mod replaces;
mod repository;
mod restore;
mod source;
mod sources;

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::json;

use self::history::{FullerBackup, Summary, fuller_backups};
use self::manifest::{Manifest, PARTS};
use self::progress::size;
use self::repository::{Access, Repository};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::timestamp;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Copy the stores of running brokers to a directory or a bucket
    #[command(after_help = "\
Examples:
  waybill backup create --to /mnt/backups --keep 7
  waybill backup create --broker b0:10911 --broker b1:10911 --to s3://backups/production \\
      --bucket-credentials ~/.aws/credentials --bucket-region eu-west-1

The backup has everything that the brokers had confirmed when the command started: messages, topics,
groups, positions, leases, delayed and half messages. Only data that the repository lacks is copied,
so a repeated command continues an interrupted one. With access control, it needs a super user.

If a broker does not answer, the command saves the others as a partial backup, and then fails.")]
    Create(create::Args),
    /// List backups, oldest first, and check that none lacks a file
    #[command(after_help = "Example:\n  waybill backup list --from /mnt/backups")]
    List(Origin),
    /// Read a whole backup and compare its checksums
    #[command(after_help = "Example:\n  waybill backup verify latest --from /mnt/backups")]
    Verify {
        /// The backup's name, or latest
        name: String,
        #[command(flatten)]
        origin: Origin,
    },
    /// Build a broker's store from a backup, in an empty directory
    #[command(after_help = "\
Examples:
  waybill backup restore latest --from /mnt/backups --store waybill-data
  waybill backup restore 20270131-030000 --from /mnt/backups --log broker-1 --store /var/lib/waybill

Then start a broker on the directory. An incomplete or damaged backup is rejected, and an
interrupted restore can be repeated.")]
    Restore(restore::Args),
}

/// Options for reading backups.
#[derive(Debug, clap::Args)]
pub(crate) struct Origin {
    /// The repository: a directory, or a URL with s3://, gs://, az://, oss://, cos:// or postgres://
    #[arg(long, value_name = "REPOSITORY")]
    from: String,
    #[command(flatten)]
    access: Access,
}

impl Origin {
    fn open(&self) -> Result<Repository, Failure> {
        Repository::open(&self.from, &self.access)
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    name: String,
    created_ms: Option<i64>,
    #[serde(skip)]
    rank: Option<i64>,
    bytes: Option<u64>,
    brokers: Vec<String>,
    problem: Option<String>,
    emptier_than: Vec<FullerBackup>,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::Create(args) => args.run(format).await,
            Self::Restore(args) => args.run(format).await,
            Self::Verify { name, origin } => restore::verify(&origin.open()?, &name, format).await,
            Self::List(origin) => {
                let rows = list(&origin.open()?).await?;
                output::print(format, &json!({ "backups": rows }), |_| table(&rows))
            }
        }
    }
}

async fn list(repository: &Repository) -> Result<Vec<Row>, Failure> {
    repository.check_exists()?;
    let names = manifest::names(repository).await?;
    let stored = repository.sizes(PARTS).await?;
    let (mut rows, mut summaries) = (Vec::new(), Vec::new());
    for name in names {
        rows.push(match Manifest::read(repository, &name).await {
            Ok(manifest) => {
                summaries.push(Summary::of(&manifest, |_| true));
                row(&manifest, &stored)
            }
            Err(failure) if failure.is_refusal() => {
                let problem = Some(failure.message().to_owned());
                Row { name, problem, ..Row::default() }
            }
            Err(failure) => return Err(failure),
        });
    }
    for row in &mut rows {
        let own = summaries.iter().find(|summary| summary.name == row.name);
        row.emptier_than = own.map(|own| fuller_backups(own, &summaries)).unwrap_or_default();
    }
    rows.sort_by_key(|row| row.rank);
    Ok(rows)
}

fn row(manifest: &Manifest, stored: &BTreeMap<String, u64>) -> Row {
    let missing_parts = manifest.logs.iter().find_map(|log| log.missing_parts(stored));
    Row {
        name: manifest.name.clone(),
        created_ms: Some(manifest.created_ms),
        rank: Some(manifest.rank()),
        bytes: Some(manifest.bytes()),
        brokers: manifest.brokers(),
        problem: missing_parts.or_else(|| manifest.missing_brokers()),
        emptier_than: Vec::new(),
    }
}

fn table(rows: &[Row]) -> String {
    let cells = rows.iter().map(|row| {
        let state = row.problem.clone().unwrap_or_else(|| "complete".to_owned());
        [
            row.name.clone(),
            row.created_ms.map_or("-".to_owned(), timestamp::text),
            row.bytes.map_or("-".to_owned(), size),
            row.brokers.join(","),
            row.emptier_than.iter().fold(state, |state, fuller| format!("{state}; {fuller}")),
        ]
    });
    output::table(["NAME", "CREATED", "SIZE", "BROKERS", "STATE"], cells)
}

//! `waybill store`: finds and repairs damage to stored data, and tests buckets.
//!
//! - `objects`: a log in an object store
//! - `probe`: whether a bucket can hold a log or backups
//! - `report`: what a check has found, for any kind of target
//! - `version`: the format of any kind of target
//! - `volume`: the store in a directory

mod objects;
mod probe;
pub(crate) mod report;
pub(crate) mod version;
mod volume;

use std::path::{Path, PathBuf};

use tokio::task::block_in_place;
use waybill_store::FormatVersion;

use self::version::LogVersion;
use super::backup;
use crate::failure::Failure;
use crate::output::Format;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Read all of a stopped store, a log in a bucket or backups, and list the damage
    #[command(after_help = "\
Examples:
  waybill store check /var/lib/waybill
  waybill store check --config broker.yaml     # its log in a bucket
  waybill store check /mnt/backups --backup latest

Changes no data. Exits with 1 if anything is damaged.")]
    Check {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        backups: backup::check::Args,
    },
    /// Save what is intact in a damaged store, so that a broker can start on it
    #[command(after_help = "\
Examples:
  waybill store repair /var/lib/waybill
  waybill store repair /var/lib/waybill --accept-loss
  waybill store repair --config broker.yaml    # its log in a bucket

First lists what cannot be saved. If there is any, nothing is changed without --accept-loss. The
replaced files are kept, and an interrupted repair can be repeated.")]
    Repair {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        options: RepairOptions,
    },
    /// Print the format of a store, a log in a bucket or a backup, and the releases that open it
    #[command(after_help = "\
Examples:
  waybill store version /var/lib/waybill
  waybill store version --config broker.yaml   # its log in a bucket or in PostgreSQL
  waybill store version /mnt/backups           # reads all of the latest backup

Changes no data. The broker may be running.")]
    Version {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        backups: backup::check::Args,
    },
    /// Test whether a bucket can hold a log or backups, and measure a put
    #[command(after_help = "\
Examples:
  waybill store probe s3://messages --bucket-region eu-west-1 --bucket-credentials keys/
  waybill store probe gs://backups/production --bucket-credentials key.json --for backups

Reports each missing permission and wrong setting within a minute. Writes about 10 MB into a
folder of its own, and removes it. Exits with 1 if the bucket is unfit, and with 69 if it does
not answer.")]
    Probe(probe::Args),
}

/// The data to check or repair.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Directory of the store: storePathRootDir, or --data-dir of waybill standalone. With
    /// --config, a cache of the log. Except for a repair, also a repository of backups
    #[arg(required_unless_present = "config")]
    target: Option<String>,
    /// Configuration file of a broker whose log is in an object store
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of that broker, instead of brokerName
    #[arg(long, requires = "config")]
    name: Option<String>,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct RepairOptions {
    /// Repair the store even though the listed data is lost
    #[arg(long)]
    accept_loss: bool,
    /// Show what would be lost, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Target {
    fn log(&self) -> Option<objects::Log<'_>> {
        let (name, cache) = (self.name.as_deref(), self.target.as_deref());
        self.config.as_deref().map(|config| objects::Log { config, name, cache })
    }

    fn path(&self) -> &str {
        self.target.as_deref().unwrap_or_default()
    }
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::Check { target, backups } => match target.log() {
                Some(log) => log.check(format).await,
                None if backups.is_for(target.path()) => backups.check(target.path(), format).await,
                None => block_in_place(|| volume::check(Path::new(target.path()), format)),
            },
            Self::Repair { target, options } => match target.log() {
                Some(log) => log.repair(options, format).await,
                None if backup::check::is_repository(target.path()) => {
                    let failure = Failure::usage(format!("{} is not a store", target.path()));
                    Err(failure.hint("--config for a log in a bucket; backups cannot be repaired"))
                }
                None => {
                    block_in_place(|| volume::repair(Path::new(target.path()), options, format))
                }
            },
            Self::Version { target, backups } => {
                let path = target.path();
                let logs = match target.log() {
                    Some(log) => vec![log.version().await?],
                    None if backups.is_for(path) => backups.versions(path, format).await?,
                    None => {
                        let found = block_in_place(|| FormatVersion::of_volume(Path::new(path)));
                        vec![LogVersion::new(path.into(), found.map_err(volume::failure)?, path)]
                    }
                };
                version::print(&logs, format)
            }
            Self::Probe(args) => args.run(format).await,
        }
    }
}

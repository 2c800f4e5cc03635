//! Checks and repairs a log in an object store.
//!
//! If data is lost, the log is repaired as a volume, and then continues in the bucket.

use std::path::Path;

use tokio::task::block_in_place;
use waybill_broker::{BrokerConfig, takeover};
use waybill_ops::config::{self, Validate};
use waybill_store::{FormatVersion, LogInspection, StoreError};

use super::RepairOptions;
use super::report::{Loss, Problem, Repair, Report};
use super::version::LogVersion;
use super::volume;
use crate::commands::backup::progress::ProgressPrinter;
use crate::failure::Failure;
use crate::output::{self, Format, quote};

/// A broker's log, and the directory that may have its cache.
pub(super) struct Log<'a> {
    pub(super) config: &'a Path,
    pub(super) name: Option<&'a str>,
    pub(super) cache: Option<&'a str>,
}

impl Log<'_> {
    pub(super) async fn check(&self, format: Format) -> Result<(), Failure> {
        let report = report(&self.inspect(format).await?);
        let name = self.name.map(|name| format!(" --name {}", quote(name))).unwrap_or_default();
        let cache = self.cache.map(|cache| format!(" {}", quote(cache))).unwrap_or_default();
        let config = quote(&self.config.to_string_lossy());
        let command = format!("waybill store repair --config {config}{name}{cache}");
        report.finish_check_with(&command, format)
    }

    pub(super) async fn repair(
        &self,
        options: RepairOptions,
        format: Format,
    ) -> Result<(), Failure> {
        let inspection = self.inspect(format).await?;
        let mut report = report(&inspection);
        let originals = format!("its folder {}", LogInspection::ORIGINALS);
        if report.losses.is_empty() {
            if report.begin_repair(options, format)? {
                inspection.replace_objects().await.map_err(failure)?;
                report.finish_repair(&Repair { originals, notes: Vec::new() }, format)?;
            }
            return Ok(());
        }
        let mut progress = ProgressPrinter::new(format);
        let mut progress = |done, total| progress.report("copying", done, total);
        let salvage = inspection.salvage(&mut progress).await.map_err(failure)?;
        let notes = block_in_place(|| {
            let volume = volume::Volume::read(salvage.dir(), format)?;
            let exact = volume.report().losses;
            if !exact.is_empty() {
                report.losses = exact;
            }
            let is_wanted = report.begin_repair(options, format)?;
            is_wanted.then(|| volume.repair(format).map(|repair| repair.notes)).transpose()
        })?;
        let Some(notes) = notes else { return Ok(()) };
        output::progress(format, "storing the repaired log …");
        salvage.publish().await.map_err(failure)?;
        report.finish_repair(&Repair { originals, notes }, format)
    }

    pub(super) async fn version(&self) -> Result<LogVersion, Failure> {
        let config = self.read_config()?;
        let objects =
            if config.has_object_store() { takeover::log_options(&config)?.objects } else { None };
        let version = match objects {
            Some(objects) => FormatVersion::of_objects(&objects).await,
            None => block_in_place(|| FormatVersion::of_volume(&config.store_path_root_dir)),
        };
        Ok(LogVersion::new(config.broker_name, version.map_err(failure)?, &config.object_store_url))
    }

    fn read_config(&self) -> Result<BrokerConfig, Failure> {
        let mut config: BrokerConfig =
            config::read(self.config).map_err(|error| Failure::config(error.to_string()))?;
        config.store_path_root_dir = self.cache.map_or(config.store_path_root_dir, Into::into);
        config.broker_name = self.name.map_or(config.broker_name, Into::into);
        config.validate().map_err(|it| Failure::usage(format!("{} {}", it.key, it.reason)))?;
        Ok(config)
    }

    async fn inspect(&self, format: Format) -> Result<LogInspection, Failure> {
        let config = self.read_config()?;
        let (options, mut progress) =
            (takeover::log_options(&config)?, ProgressPrinter::new(format));
        let mut progress = |done, total| progress.report("reading", done, total);
        let inspection = LogInspection::of(&options, &mut progress).await.map_err(failure)?;
        if !inspection.has_cache() && inspection.problems().iter().any(|it| it.loses_data()) {
            output::note(&format!(
                "warning: found no cache of this log in {}. A cache may have what the bucket has \
                 lost: before you accept a loss, repeat this command with the directory of the \
                 broker that last served the log (its --store or --data-dir)",
                config.store_path_root_dir.display()
            ));
        }
        Ok(inspection)
    }
}

fn failure(error: StoreError) -> Failure {
    match error {
        StoreError::ObjectStore(_) => Failure::unavailable(error.to_string()),
        StoreError::BadObject { name, .. } => {
            Failure::failed(format!("the object {name} is lost, and so is another that it needs"))
                .hint("restoring it, the directory of a cache of this log, or a backup")
        }
        error => volume::failure(error),
    }
}

fn report(inspection: &LogInspection) -> Report {
    let all = inspection.problems();
    let problems =
        all.iter().map(|it| Problem { file: it.name.clone(), description: it.description.into() });
    let losses = all.iter().filter(|problem| problem.loses_data()).map(|problem| Loss {
        description: format!(
            "changes that were in {}; a repair first lists the messages",
            problem.name
        ),
        ..Loss::default()
    });
    Report {
        target: inspection.location(),
        bytes: inspection.bytes(),
        problems: problems.collect(),
        losses: losses.collect(),
    }
}

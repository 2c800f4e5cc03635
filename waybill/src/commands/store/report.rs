//! The result of a check, and the course of a repair, for any kind of target.

use serde::Serialize;

use super::RepairOptions;
use crate::commands::backup::progress::size;
use crate::failure::Failure;
use crate::output::{self, Format, quote};

/// What a check has found.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// The directory or URL.
    pub(crate) target: String,
    /// The size of the data.
    pub(crate) bytes: u64,
    /// Empty if the target is intact.
    pub(crate) problems: Vec<Problem>,
    /// What a repair cannot save.
    pub(crate) losses: Vec<Loss>,
}

/// A damaged or missing file or object.
#[derive(Debug, Serialize)]
pub(crate) struct Problem {
    pub(crate) file: String,
    pub(crate) description: String,
}

/// Data that cannot be saved. The description says all; the other fields are for scripts.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Loss {
    pub(crate) description: String,
    /// The number of messages if it is known, or the most that a group may skip.
    pub(crate) messages: Option<u64>,
    pub(crate) topic: Option<String>,
    pub(crate) queue: Option<u32>,
    pub(crate) first_offset: Option<u64>,
    pub(crate) last_offset: Option<u64>,
}

/// What a repair has done.
#[derive(Debug, Default, Serialize)]
pub(super) struct Repair {
    /// The location of the replaced files or objects.
    pub(super) originals: String,
    /// Further changes that the user should know.
    pub(super) notes: Vec<String>,
}

#[derive(Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    report: &'a Report,
    intact: bool,
    repair: Option<&'a Repair>,
}

impl Report {
    /// Prints the result of `waybill store check`, and fails if there is damage.
    pub(super) fn finish_check(&self, format: Format) -> Result<(), Failure> {
        let consent = if self.losses.is_empty() { "" } else { ", or a backup" };
        let target = quote(&self.target);
        self.finish_check_with(&format!("waybill store repair {target}{consent}"), format)
    }

    /// Like [`Report::finish_check`], for a target that has another remedy.
    pub(crate) fn finish_check_with(&self, remedy: &str, format: Format) -> Result<(), Failure> {
        self.print(format)?;
        if self.problems.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!("{} is damaged", self.target)).hint(remedy))
    }

    /// Returns whether to repair. Says first what is lost, and fails without consent to that.
    pub(super) fn begin_repair(
        &self,
        options: RepairOptions,
        format: Format,
    ) -> Result<bool, Failure> {
        if options.dry_run {
            return self.print(format).map(|()| false);
        }
        let lacks_consent = !self.losses.is_empty() && !options.accept_loss;
        // JSON output is one document, which follows the repair.
        if format == Format::Text || self.problems.is_empty() || lacks_consent {
            self.print(format)?;
        }
        if lacks_consent {
            let message = format!("a repair of {} loses data, so nothing was changed", self.target);
            let hint = "restoring the named files or a backup, or --accept-loss";
            return Err(Failure::failed(message).hint(hint));
        }
        Ok(!self.problems.is_empty())
    }

    /// Prints the result of a repair.
    pub(super) fn finish_repair(&self, repair: &Repair, format: Format) -> Result<(), Failure> {
        let outcome = Outcome { report: self, intact: false, repair: Some(repair) };
        output::print(format, &outcome, |_| {
            let done =
                format!("repaired {}; the replaced data is in {}", self.target, repair.originals);
            repair.notes.iter().chain([&done]).map(|line| format!("{line}\n")).collect()
        })
    }

    fn print(&self, format: Format) -> Result<(), Failure> {
        let outcome = Outcome { report: self, intact: self.problems.is_empty(), repair: None };
        output::print(format, &outcome, |_| self.text())
    }

    fn text(&self) -> String {
        if self.problems.is_empty() {
            return format!("{} is intact: {}", self.target, size(self.bytes));
        }
        let mut lines = vec!["Damaged:".to_owned()];
        lines.extend(self.problems.iter().map(|it| format!("  {}: {}", it.file, it.description)));
        lines.push(match self.losses.is_empty() {
            true => "A repair saves everything.".to_owned(),
            false => "Cannot be saved:".to_owned(),
        });
        lines.extend(self.losses.iter().map(|loss| format!("  {}", loss.description)));
        lines.join("\n")
    }
}

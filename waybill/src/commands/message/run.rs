//! `waybill message run`: makes scheduled jobs due now.

use waybill_protocol::internal::jobs::JobAction;

use super::selection::{Selection, Tally};
use crate::broker::Broker;
use crate::failure::Failure;
use crate::output::Format;

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    jobs: Selection,
    /// Show which jobs would become due, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl RunArgs {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        let started =
            self.jobs.walk_all(JobAction::Run, self.dry_run, |tally| self.check(tally)).await?;
        started.print(format, Tally::TOTALS, |tally| self.text(tally))
    }

    /// Makes the jobs due without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        let tally = self.jobs.walk(broker, JobAction::Run, self.dry_run).await?;
        Ok(self.text(&self.check(tally)?))
    }

    fn check(&self, tally: Tally) -> Result<Tally, Failure> {
        if tally.jobs == 0 && self.jobs.names_one() {
            let reason = format!("no such job is scheduled in {}", self.jobs.topic);
            return Err(Failure::failed(reason)
                .absent()
                .hint("waybill job status shows its state"));
        }
        Ok(tally)
    }

    fn text(&self, tally: &Tally) -> String {
        let will = if self.dry_run { "would" } else { "will" };
        format!("{} of {} {will} run now\n{}", tally.count(), self.jobs.topic, tally.ids())
    }
}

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
        let started = self.jobs.address.each(async |broker| self.start(broker).await).await?;
        started.print(format, Tally::TOTALS, |tally| self.text(tally))
    }

    /// Makes the jobs due without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(self.text(&self.start(broker).await?))
    }

    async fn start(&self, broker: &Broker) -> Result<Tally, Failure> {
        let tally = self.jobs.walk(broker, JobAction::Run, self.dry_run).await?;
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

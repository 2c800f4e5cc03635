//! `waybill message retry`: ends the retry delay of waiting jobs.

use waybill_protocol::internal::jobs::JobAction;

use super::selection::{Selection, Tally};
use crate::broker::Broker;
use crate::failure::Failure;
use crate::output::{self, Format};

const OTHER_STATES: &str =
    "waybill job redrive runs failed jobs again, and waybill job run starts scheduled ones";

#[derive(Debug, clap::Args)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    jobs: Selection,
    /// Show which jobs would be retried, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl RetryArgs {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        if self.jobs.queue.is_some() {
            self.jobs.address.needs_one("--queue")?;
        }
        let retried =
            self.jobs.walk_all(JobAction::Retry, self.dry_run, |tally| self.check(tally)).await?;
        retried.print(format, Tally::TOTALS, |tally| self.text(tally))?;
        if retried.found.iter().all(|(_, tally)| tally.jobs == 0) {
            output::progress(format, OTHER_STATES);
        }
        Ok(())
    }

    /// Retries the jobs without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        let tally = self.jobs.walk(broker, JobAction::Retry, self.dry_run).await?;
        Ok(self.text(&self.check(tally)?))
    }

    fn check(&self, tally: Tally) -> Result<Tally, Failure> {
        if tally.jobs == 0 && self.jobs.names_one() {
            let reason = format!("no such job waits for a retry in {}", self.jobs.group);
            return Err(Failure::failed(reason).absent().hint(
                "waybill message status shows its state; waybill message redrive retries a dead \
                 letter, and waybill message run starts a scheduled job",
            ));
        }
        Ok(tally)
    }

    fn text(&self, tally: &Tally) -> String {
        let will = if self.dry_run { "would" } else { "will" };
        format!("{} of {} {will} be retried now\n{}", tally.count(), self.jobs.group, tally.ids())
    }
}

//! `waybill job dismiss`: gives up selected failed jobs, with the permissions of a worker.

use waybill_protocol::internal::jobs::JobAction;

use super::selection::{Selection, Tally};
use crate::commands::consent::Consent;
use crate::failure::Failure;
use crate::output::Format;

#[derive(Debug, clap::Args)]
#[command(mut_arg("key", |arg| arg.help("The failed or expired jobs with this key")))]
pub(crate) struct DismissJobsArgs {
    #[command(flatten)]
    jobs: Selection,
    #[command(flatten)]
    consent: Consent,
}

impl DismissJobsArgs {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let Self { jobs, consent } = &self;
        let walk = async |dry_run| {
            jobs.walk_all(JobAction::Dismiss, dry_run, |tally| self.check(tally)).await
        };
        if consent.asks(format) {
            let previews = walk(true).await?;
            previews.outcome?;
            let listed: String = previews.found.iter().map(|(_, tally)| self.text(tally)).collect();
            consent.ask(format, &format!("{listed}Dismiss them?")).await?;
        }
        walk(consent.dry_run).await?.print(format, Tally::TOTALS, |tally| self.text(tally))
    }

    fn check(&self, tally: Tally) -> Result<Tally, Failure> {
        if tally.jobs == 0 && self.jobs.names_one() {
            let reason = format!("no such job is among the failed jobs of {}", self.jobs.group);
            return Err(Failure::failed(reason)
                .absent()
                .hint("waybill job status shows its state"));
        }
        Ok(tally)
    }

    fn text(&self, tally: &Tally) -> String {
        let done = if tally.dry_run { "would be dismissed" } else { "dismissed" };
        format!("{} of {} {done}\n{}", tally.count(), self.jobs.group, tally.ids())
    }
}

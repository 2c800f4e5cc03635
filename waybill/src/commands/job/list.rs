//! `waybill job list`: the counts by state, or the jobs in one state.

use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;
use serde_json::json;
use waybill_admin::jobs::{Counted, Jobs, JobsError, Unavailable};
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::job::{JobRecord, JobState, JobStatus};
use waybill_protocol::remoting::JobSelection;

use super::{Cluster, state_parser, states};
use crate::broker::Address;
use crate::commands::message::progress_text;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{names, readable, terminal, timestamp};

/// The width of an error in the table.
const ERROR_COLUMNS: usize = 100;
const NAME_COLUMNS: usize = 40;

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Address,
    /// The topic of the jobs
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The consumer group that runs them
    #[arg(long, value_parser = names::group)]
    group: String,
    /// List the jobs in this state, instead of the counts
    #[arg(long, value_parser = state_parser())]
    state: Option<JobState>,
    /// Only the jobs with this key
    #[arg(long, requires = "state", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Only the jobs with this tag (a function's name), or with one of several: 'a || b'
    #[arg(long, alias = "tags", requires = "state")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    tag: Option<String>,
    /// Only the jobs of this tenant (a value of the group's fairness key)
    #[arg(long, requires = "state", value_name = "VALUE")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    tenant: Option<String>,
    /// Only the jobs whose last error contains this text
    #[arg(long, requires = "state", value_name = "TEXT")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    error: Option<String>,
    /// List at most this many jobs
    #[arg(long, requires = "state", value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    max: u32,
    /// Continue an earlier list, from the cursor that it printed
    #[arg(long, requires = "state")]
    cursor: Option<String>,
}

#[derive(Serialize)]
struct Page {
    jobs: Vec<JobRecord>,
    next: Option<String>,
    unavailable: Vec<Unavailable>,
}

impl ListArgs {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        let cluster = Cluster::new(&self.address);
        let jobs = Jobs { brokers: &cluster, group: &self.group, topic: &self.topic };
        let unavailable = if let Some(state) = self.state {
            let page = self.page(jobs).await.map_err(|error| cluster.failure(error))?;
            output::print(format, &page, |page| table(state, page))?;
            if let Some(next) = &page.next {
                output::progress(format, &format!("for more, raise --max or add --cursor {next}"));
            }
            page.unavailable
        } else {
            let counted = jobs.counts().await.map_err(|error| cluster.failure(error))?;
            print_counts(&counted, format)?;
            counted.unavailable
        };
        if unavailable.is_empty() {
            return Ok(());
        }
        let brokers = Vec::from_iter(unavailable.iter().map(ToString::to_string)).join("; ");
        Err(Failure::unavailable(format!("the output lacks the jobs of {brokers}"))
            .hint("the same command when all brokers answer"))
    }

    /// Searches until it has `--max` jobs, or there are no more.
    async fn page(&self, jobs: Jobs<'_>) -> Result<Page, JobsError> {
        let (key, tenant) = (self.key.clone(), self.tenant.clone());
        let selection =
            JobSelection { key, tenant, tags: self.tag.clone(), ..JobSelection::default() };
        let filter =
            JobFilter { selection, state: self.state, error: self.error.clone(), reader: None };
        let mut page =
            Page { jobs: Vec::new(), next: self.cursor.clone(), unavailable: Vec::new() };
        loop {
            let rest = self.max as usize - page.jobs.len();
            let part = jobs.list(&filter, rest, page.next.as_deref()).await?;
            let is_last = part.next.is_none() || part.jobs.len() >= rest;
            page.jobs.extend(part.jobs.into_iter().map(|(_, job)| job));
            // A broker that is back goes on from its own cursor, so only the last outage counts.
            (page.next, page.unavailable) = (part.next, part.unavailable);
            if is_last {
                return Ok(page);
            }
        }
    }
}

fn print_counts(counted: &Counted, format: Format) -> Result<(), Failure> {
    let Counted { counts, approximate, unavailable } = counted;
    let printed = json!({"counts": counts, "approximate": approximate, "unavailable": unavailable});
    let rows = states().map(|state| [state.word().to_owned(), counts.of(state).to_string()]);
    let note = if *approximate { "some of these counts are estimates" } else { "" };
    output::print(format, &printed, |_json| output::table(["STATE", "JOBS"], rows) + note)
}

fn table(state: JobState, page: &Page) -> String {
    if page.jobs.is_empty() {
        return format!("no {} job was found", state.word());
    }
    let (heading, time): (_, fn(&JobStatus) -> Option<i64>) = match state {
        JobState::Scheduled | JobState::Retrying => ("DUE", |job| job.next_at),
        JobState::Waiting => ("SENT", |job| Some(job.stored_at)),
        JobState::Running => ("STARTED", |job| job.started_at),
        _ => ("ENDED", |job| job.ended_at),
    };
    let rows = page.jobs.iter().map(|JobRecord { status: job, tag, .. }| {
        let progress = job.progress.as_ref().map(progress_text);
        let other = match state {
            JobState::Waiting => job.reason.as_ref().map(ToString::to_string),
            JobState::Running => job.worker.clone(),
            _ => job
                .error
                .as_deref()
                .map(|error| terminal::cut(&readable::exception(error), ERROR_COLUMNS)),
        };
        [
            job.message_id.clone(),
            terminal::cut(tag.as_deref().unwrap_or_default(), NAME_COLUMNS),
            terminal::cut(&job.keys.join(" "), NAME_COLUMNS),
            job.attempts.to_string(),
            time(job).map(timestamp::text).unwrap_or_default(),
            Vec::from_iter(progress.into_iter().chain(other)).join(", "),
        ]
    });
    output::table(["ID", "TAG", "KEYS", "ATTEMPTS", heading, "DETAILS"], rows)
}

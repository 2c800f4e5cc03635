//! `waybill job list`: the counts by state, or the jobs in one state.

use clap::ArgGroup;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use serde_json::json;
use waybill_admin::jobs::{Counted, Jobs, Tallied, Unavailable};
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::internal::tallies::{Grouping, JobGroup};
use waybill_protocol::job::{JobRecord, JobState, JobStatus};
use waybill_protocol::remoting::JobSelection;

use super::{Cluster, state_parser, states};
use crate::commands::message::progress_text;
use crate::endpoint::{self, Endpoint, Servers};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{names, readable, terminal, timestamp};

/// The width of an error in the table.
const ERROR_COLUMNS: usize = 100;
const NAME_COLUMNS: usize = 40;

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("rows").args(["state", "by"]).multiple(true))]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Servers,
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
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Only the jobs with this tag (a function's name), or with one of several: 'a || b'
    #[arg(long, alias = "tags", visible_alias = "function")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    tag: Option<String>,
    /// Only the jobs of this tenant (a value of the group's fairness key)
    #[arg(long, value_name = "VALUE")]
    tenant: Option<String>,
    /// Only the jobs without a tenant
    #[arg(long, conflicts_with = "tenant")]
    no_tenant: bool,
    /// Only the jobs whose last error contains this text
    #[arg(long, value_name = "TEXT")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    error: Option<String>,
    /// Only the jobs that have failed for this cause, as `job list --by cause` names it
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    cause: Option<String>,
    /// Only the jobs that have ended, or else arrived, at or after this time: 2h, or one such
    /// as 2026-11-30T16:00:00Z
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    since: Option<i64>,
    /// Only the jobs that have ended, or else arrived, before this time
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    until: Option<i64>,
    /// Count the jobs of each function, tenant or cause of failure, instead of listing them
    #[arg(long, value_name = "FACT", value_parser = grouping_parser(), conflicts_with = "cursor")]
    by: Option<Grouping>,
    /// List at most this many jobs, or groups of jobs
    #[arg(long, requires = "rows", value_name = "N", default_value_t = 50)]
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
        let unavailable = if let Some(by) = self.by {
            let tallied = self.tally(&cluster, jobs).await?;
            print_groups(by, &tallied, format)?;
            tallied.counted.unavailable
        } else if let Some(state) = self.state {
            let page = self.page(&cluster, jobs).await?;
            output::print(format, &page, |page| table(state, page))?;
            if let Some(next) = &page.next {
                output::progress(format, &format!("for more, raise --max or add --cursor {next}"));
            }
            page.unavailable
        } else {
            let counted = self.tally(&cluster, jobs).await?.counted;
            print_counts(&counted, format)?;
            counted.unavailable
        };
        endpoint::require_all(&unavailable, "the output lacks")
    }

    fn filter(&self) -> JobFilter {
        let selection = JobSelection {
            key: self.key.clone(),
            tenant: if self.no_tenant { Some(String::new()) } else { self.tenant.clone() },
            tags: self.tag.clone(),
            ..JobSelection::default()
        };
        JobFilter {
            selection,
            state: self.state,
            error: self.error.clone(),
            cause: self.cause.clone(),
            since_ms: self.since,
            until_ms: self.until,
            reader: None,
        }
    }

    async fn tally(&self, cluster: &Cluster, jobs: Jobs<'_>) -> Result<Tallied, Failure> {
        let filter = self.filter();
        let max = self.max as usize;
        match Endpoint::chosen() {
            Some(endpoint) => {
                endpoint.count_jobs((jobs.group, jobs.topic), &filter, self.by, max).await
            }
            None => jobs.tally(&filter, self.by, max).await.map_err(|error| cluster.failure(error)),
        }
    }

    /// Searches until it has `--max` jobs, or there are no more.
    async fn page(&self, cluster: &Cluster, jobs: Jobs<'_>) -> Result<Page, Failure> {
        let filter = self.filter();
        let mut page =
            Page { jobs: Vec::new(), next: self.cursor.clone(), unavailable: Vec::new() };
        loop {
            let rest = self.max as usize - page.jobs.len();
            let cursor = page.next.as_deref();
            let part = match Endpoint::chosen() {
                Some(endpoint) => {
                    endpoint.list_jobs((jobs.group, jobs.topic), &filter, rest, cursor).await?
                }
                None => jobs
                    .list(&filter, rest, cursor)
                    .await
                    .map_err(|error| cluster.failure(error))?,
            };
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

fn grouping_parser() -> impl TypedValueParser<Value = Grouping> {
    PossibleValuesParser::new(Grouping::ALL.map(Grouping::word))
        .try_map(|word| Grouping::of_word(&word).ok_or("unknown"))
}

fn print_groups(by: Grouping, tallied: &Tallied, format: Format) -> Result<(), Failure> {
    let Counted { counts, approximate, unavailable } = &tallied.counted;
    let printed = json!({
        "counts": counts, "groups": tallied.groups, "moreGroups": tallied.has_more_groups,
        "approximate": approximate, "unavailable": unavailable,
    });
    let rows = tallied.groups.iter().map(|JobGroup { name, counts }| {
        let present = states().filter(|state| counts.of(*state) > 0);
        let parts = present.map(|state| format!("{} {}", counts.of(state), state.word()));
        let name = if name.is_empty() { "(none)" } else { name };
        [counts.total().to_string(), Vec::from_iter(parts).join(", "), name.to_owned()]
    });
    output::print(format, &printed, |_json| {
        let mut text = output::table(["JOBS", "STATES", &by.word().to_uppercase()], rows);
        if tallied.has_more_groups {
            text += "smaller groups are left out; for more, raise --max\n";
        }
        if *approximate {
            text += "some jobs were not counted; narrow the selection with --since\n";
        }
        text
    })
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
    let rows = page.jobs.iter().map(|JobRecord { status: job, tag, tenant, .. }| {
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
            terminal::cut(tenant.as_deref().unwrap_or_default(), NAME_COLUMNS),
        ]
    });
    // It comes last, so that the other columns are where scripts expect them.
    let tenants = if page.jobs.iter().any(|job| job.tenant.is_some()) { "TENANT" } else { "" };
    output::table(["ID", "TAG", "KEYS", "ATTEMPTS", heading, "DETAILS", tenants], rows)
}

//! The options by which `cancel`, `retry` and `run` name jobs, and the walk over a broker's pages.

use clap::ArgGroup;
use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;
use waybill_ops::text::printable;
use waybill_protocol::internal::jobs::{ChangedJobs, EXAMPLES_MAX, JobAction, JobFilter};
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::{JobSelection, SelectedJobs};

use crate::broker::{Broker, Results};
use crate::commands::job::state_parser;
use crate::endpoint::{self, Endpoint, Servers};
use crate::failure::Failure;
use crate::{names, output, timestamp};

const FILTERS: [&str; 8] =
    ["tenant", "no_tenant", "tags", "sql", "error", "cause", "since", "until"];
const ALONE: [&str; 4] = ["id", "key", "offset", "all"];

fn selectors() -> ArgGroup {
    ArgGroup::new("which").args(ALONE).args(FILTERS).arg("state")
}

#[derive(Debug, clap::Args)]
#[command(group = selectors().multiple(true).required(true))]
#[command(group = ArgGroup::new("alone").args(ALONE).conflicts_with_all(FILTERS))]
pub(super) struct Selection {
    #[command(flatten)]
    pub(super) address: Servers,
    /// The topic
    #[arg(long, value_parser = names::topic)]
    pub(super) topic: String,
    /// The consumer group
    #[arg(long, value_parser = names::group)]
    pub(super) group: String,
    /// The job with this message id
    #[arg(long, value_name = "MESSAGE_ID", value_parser = NonEmptyStringValueParser::new())]
    pub(super) id: Option<String>,
    /// The unfinished job with this key
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: Option<String>,
    /// The queue of --offset
    #[arg(long, value_name = "QUEUE_ID", requires = "offset")]
    #[arg(conflicts_with = "all", conflicts_with_all = FILTERS)]
    pub(super) queue: Option<u32>,
    /// The job at this offset
    #[arg(long, requires = "queue")]
    pub(super) offset: Option<u64>,
    /// All jobs of this tenant (a value of the group's fairness key)
    #[arg(long, value_name = "VALUE", value_parser = NonEmptyStringValueParser::new())]
    tenant: Option<String>,
    /// All jobs without a tenant
    #[arg(long, conflicts_with = "tenant")]
    no_tenant: bool,
    /// All jobs with one of these tags: 'a || b'
    #[arg(long, value_name = "EXPRESSION", value_parser = NonEmptyStringValueParser::new())]
    #[arg(visible_aliases = ["tag", "function"])]
    tags: Option<String>,
    /// All jobs whose properties meet this SQL92 condition
    #[arg(long, value_name = "CONDITION", value_parser = NonEmptyStringValueParser::new())]
    sql: Option<String>,
    /// All jobs whose last error contains this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    error: Option<String>,
    /// All jobs that have failed for this cause, as `job list --by cause` names it
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    cause: Option<String>,
    /// All jobs that have ended, or else arrived, at or after this time: 2h, or one such
    /// as 2026-11-30T16:00:00Z
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    since: Option<i64>,
    /// All jobs that have ended, or else arrived, before this time
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    until: Option<i64>,
    /// All jobs in this state that meet the other conditions
    #[arg(long, value_parser = state_parser(), conflicts_with_all = ["offset", "queue"])]
    state: Option<JobState>,
    /// All jobs of the job queue, or of the group on the topic
    #[arg(long)]
    all: bool,
}

/// The jobs that a command has changed on one broker.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Tally {
    pub(super) jobs: u64,
    pub(super) running: u64,
    pub(super) delayed: u64,
    examples: Vec<String>,
    pub(super) dry_run: bool,
    /// See [`ChangedJobs::is_draining`].
    #[serde(skip)]
    pub(super) is_draining: bool,
}

impl Selection {
    pub(super) fn names_one(&self) -> bool {
        self.state.is_none() && (self.id.is_some() || self.key.is_some() || self.offset.is_some())
    }

    /// Changes the selected jobs of one broker.
    pub(super) async fn walk(
        &self,
        broker: &Broker,
        action: JobAction,
        dry_run: bool,
    ) -> Result<Tally, Failure> {
        let total = change_all(broker, self.names(), action, self.filter(dry_run)).await?;
        Ok(Tally { is_draining: total.is_draining, ..Tally::new(total.selected, dry_run) })
    }

    /// Changes the selected jobs of all brokers. `check` sees the tally of each, or their sum.
    pub(super) async fn walk_all(
        &self,
        action: JobAction,
        dry_run: bool,
        check: impl Fn(Tally) -> Result<Tally, Failure>,
    ) -> Result<Results<Tally>, Failure> {
        let Some(endpoint) = Endpoint::chosen() else {
            let walk = async |broker: &Broker| check(self.walk(broker, action, dry_run).await?);
            return self.address.each(walk).await;
        };
        let (total, unavailable) =
            endpoint.change_jobs(self.names(), action, &self.filter(dry_run)).await?;
        let outcome = endpoint::require_all(&unavailable, "the command has not reached");
        match check(Tally::new(total.selected, dry_run)) {
            Ok(tally) => Ok(Results::joined(tally, outcome)),
            Err(absence) => Err(outcome.err().unwrap_or(absence)),
        }
    }

    pub(super) fn names(&self) -> (&str, &str) {
        (&self.group, &self.topic)
    }

    fn filter(&self, dry_run: bool) -> JobFilter {
        let selection = JobSelection {
            id: self.id.clone(),
            key: self.key.clone(),
            at: self.queue.zip(self.offset),
            tenant: if self.no_tenant { Some(String::new()) } else { self.tenant.clone() },
            tags: self.tags.clone(),
            sql: self.sql.clone(),
            dry_run,
            from: None,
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
}

/// Requests one page after the other.
pub(super) async fn change_all(
    broker: &Broker,
    (group, topic): (&str, &str),
    action: JobAction,
    mut filter: JobFilter,
) -> Result<ChangedJobs, Failure> {
    let mut total = ChangedJobs::default();
    loop {
        let request = waybill_admin::jobs::change(group, topic, action, &filter).if_supported();
        let page = match broker.ask(request).await {
            Ok(Some(page)) => page,
            Ok(None) => {
                return Err(Failure::failed("this server cannot select jobs in this way")
                    .hint("give --broker the address of a Waybill broker as new as this command"));
            }
            Err(failure) if filter.selection.dry_run || total.selected.jobs == 0 => {
                return Err(failure);
            }
            Err(failure) => {
                let done = output::counted(total.selected.jobs, "job", "jobs");
                return Err(failure.after(&format!("stopped after {done}, so repeat the command")));
            }
        };
        total.add(&page);
        total.is_draining |= page.is_draining;
        if page.selected.next.is_none() {
            return Ok(total);
        }
        filter.selection.from = page.selected.next;
    }
}

impl Tally {
    pub(super) fn new(selected: SelectedJobs, dry_run: bool) -> Self {
        let SelectedJobs { jobs, running, delayed, examples, .. } = selected;
        Self { jobs, running, delayed, examples, dry_run, is_draining: false }
    }

    /// Adds the jobs of a further walk over the same broker.
    pub(super) fn add(&mut self, more: Self) {
        self.jobs += more.jobs;
        self.running += more.running;
        self.delayed += more.delayed;
        self.examples.extend(more.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }

    /// The fields that add up over brokers.
    pub(super) const TOTALS: &[&str] = &["jobs", "running", "delayed"];

    pub(super) fn count(&self) -> String {
        output::counted(self.jobs, "job", "jobs")
    }

    /// Lists the first ids, each on a line.
    pub(super) fn ids(&self) -> String {
        let mut lines = String::new();
        for id in &self.examples {
            lines += &format!("  {}\n", printable(id));
        }
        match self.jobs.saturating_sub(self.examples.len() as u64) {
            0 => lines,
            more => format!("{lines}  and {more} more\n"),
        }
    }
}

//! The options by which `cancel` and `retry` name jobs, and the walk over a broker's pages.

use clap::ArgGroup;
use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;
use waybill_admin::Request;
use waybill_ops::text::printable;
use waybill_protocol::remoting::{JobSelection, SelectedJobs};

use crate::broker::{Address, Broker};
use crate::failure::Failure;
use crate::{names, output};

/// The most ids that a report names.
const EXAMPLES_MAX: usize = 10;
const FILTERS: [&str; 3] = ["tenant", "tags", "sql"];
const ALONE: [&str; 4] = ["id", "key", "offset", "all"];

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("which").args(ALONE).args(FILTERS).multiple(true).required(true))]
#[command(group = ArgGroup::new("alone").args(ALONE).conflicts_with_all(FILTERS))]
pub(super) struct Selection {
    #[command(flatten)]
    pub(super) address: Address,
    /// The topic
    #[arg(long, value_parser = names::topic)]
    pub(super) topic: String,
    /// The consumer group. Other groups are not affected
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
    /// All jobs with this value of the group's fairness key
    #[arg(long, value_name = "VALUE", value_parser = NonEmptyStringValueParser::new())]
    tenant: Option<String>,
    /// All jobs with one of these tags: 'a || b'
    #[arg(long, value_name = "EXPRESSION", value_parser = NonEmptyStringValueParser::new())]
    tags: Option<String>,
    /// All jobs whose properties meet this SQL92 condition
    #[arg(long, value_name = "CONDITION", value_parser = NonEmptyStringValueParser::new())]
    sql: Option<String>,
    /// All jobs of the group on the topic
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
}

impl Selection {
    pub(super) fn names_one(&self) -> bool {
        self.id.is_some() || self.key.is_some() || self.offset.is_some()
    }

    /// Sends `request` for one page after the other.
    pub(super) async fn walk(
        &self,
        broker: &Broker,
        request: fn(&str, &str, &JobSelection) -> Request<SelectedJobs>,
        dry_run: bool,
    ) -> Result<Tally, Failure> {
        let mut selection = JobSelection {
            id: self.id.clone(),
            key: self.key.clone(),
            at: self.queue.zip(self.offset),
            tenant: self.tenant.clone(),
            tags: self.tags.clone(),
            sql: self.sql.clone(),
            dry_run,
            from: None,
        };
        let mut tally = Tally { dry_run, ..Tally::default() };
        loop {
            let request = request(&self.group, &self.topic, &selection).if_supported();
            let page = match broker.ask(request).await {
                Ok(Some(page)) => page,
                Ok(None) => {
                    return Err(Failure::failed("this server cannot select jobs in this way")
                        .hint(
                            "give --broker the address of a Waybill broker as new as this command",
                        ));
                }
                Err(failure) if dry_run || tally.jobs == 0 => return Err(failure),
                Err(failure) => {
                    let done = format!("stopped after {}, so repeat the command", tally.count());
                    return Err(failure.after(&done));
                }
            };
            tally.jobs += page.jobs;
            tally.running += page.running;
            tally.delayed += page.delayed;
            tally.examples.extend(page.examples);
            tally.examples.truncate(EXAMPLES_MAX);
            if page.next.is_none() {
                return Ok(tally);
            }
            selection.from = page.next;
        }
    }
}

impl Tally {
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

//! `waybill message redrive --topic`: redrives selected jobs with the permissions of a worker.

use std::collections::BTreeSet;

use clap::builder::NonEmptyStringValueParser;
use serde::de::IgnoredAny;
use serde_json::json;
use waybill_ops::text::printable;
use waybill_protocol::internal::jobs::{ChangedJobs, JobAction, JobFilter};
use waybill_protocol::job::{JobState, LIST_MAX};
use waybill_protocol::remoting::JobSelection;

use super::redrive::RedriveArgs;
use super::selection::{Tally, change_all};
use crate::broker::{Broker, Results};
use crate::client::segment;
use crate::commands::job::state_parser;
use crate::endpoint::{self, Endpoint};
use crate::failure::Failure;
use crate::output::{self, Format, quote};
use crate::timestamp;

#[derive(Debug, clap::Args)]
#[group(requires = "topic", conflicts_with_all = ["all", "max"])]
pub(super) struct Conditions {
    /// Only the jobs with this key
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Only the jobs with this tag (a function's name), or with one of several: 'a || b'
    #[arg(long, alias = "tags", visible_alias = "function")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    tag: Option<String>,
    /// Only the jobs of this tenant (a value of the group's fairness key)
    #[arg(long, value_name = "VALUE", value_parser = NonEmptyStringValueParser::new())]
    tenant: Option<String>,
    /// Only the jobs without a tenant
    #[arg(long, conflicts_with = "tenant")]
    no_tenant: bool,
    /// Only the jobs whose last error contains this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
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
    /// Only the failed jobs, or only the expired ones
    #[arg(long, value_parser = state_parser(), hide_possible_values = true)]
    state: Option<JobState>,
}

pub(super) async fn run(args: &RedriveArgs, topic: &str, format: Format) -> Result<(), Failure> {
    let results = match Endpoint::chosen() {
        Some(endpoint) => redrive_through(endpoint, args, topic).await?,
        None => args.address.each(async |broker| redrive(args, topic, broker).await).await?,
    };
    let mut total = ChangedJobs::default();
    results.found.iter().for_each(|(_, part)| total.add(part));
    print(args, &total, format)?;
    let ChangedJobs { selected, refused, .. } = &total;
    results.outcome?;
    if *refused > 0 {
        let jobs = output::counted(*refused, "job", "jobs");
        return Err(Failure::failed(format!("{jobs} cannot be redriven")));
    }
    if selected.jobs < args.ids.len().max(usize::from(args.conditions.key.is_some())) as u64 {
        let reason = format!("a named job is not among the dead letters of {}", args.group);
        let (topic, group) = (quote(topic), quote(&args.group));
        let list = format!("waybill job list --topic {topic} --group {group} --state failed");
        return Err(Failure::failed(reason).hint(list));
    }
    Ok(())
}

/// Redrives without `--topic`, which the endpoint can do for a job queue.
pub(super) async fn run_for_queue(
    endpoint: Endpoint<'_>,
    mut args: RedriveArgs,
    format: Format,
) -> Result<(), Failure> {
    let queue = args.group.clone();
    let found = endpoint.get::<IgnoredAny>(&format!("queues/{}", segment(&queue))).await;
    found.map_err(|failure| failure.hint("--topic, unless the group is that of a job queue"))?;
    if let Some(max) = args.max.and_then(|max| usize::try_from(max).ok()) {
        if args.ids.is_empty() {
            args.ids = oldest_failed(endpoint, &queue, max).await?;
        }
        args.ids.truncate(max);
        // No id would select all jobs.
        if args.ids.is_empty() {
            return print(&args, &ChangedJobs::default(), format);
        }
    }
    run(&args, &queue, format).await
}

/// Lists begin with the newest job, so this reads them to their ends.
async fn oldest_failed(
    endpoint: Endpoint<'_>,
    queue: &str,
    max: usize,
) -> Result<Vec<String>, Failure> {
    let mut oldest = BTreeSet::new();
    for state in JobAction::Redrive.states() {
        let filter = JobFilter { state: Some(*state), ..JobFilter::default() };
        let mut cursor = None;
        loop {
            let page =
                endpoint.list_jobs((queue, queue), &filter, LIST_MAX, cursor.as_deref()).await?;
            endpoint::require_all(&page.unavailable, "the command cannot see")?;
            for (_, job) in page.jobs {
                oldest.insert((job.status.ended_at, job.status.message_id));
                if oldest.len() > max {
                    oldest.pop_last();
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(oldest.into_iter().map(|(_, id)| id).collect())
}

fn print(args: &RedriveArgs, total: &ChangedJobs, format: Format) -> Result<(), Failure> {
    let ChangedJobs { selected, refused, refusals, .. } = total;
    let refusals = refusals.iter().map(|(id, reason)| json!({"messageId": id, "reason": reason}));
    let printed = json!({
        "jobs": selected.jobs, "examples": selected.examples, "dryRun": args.dry_run,
        "refused": refused, "refusals": Vec::from_iter(refusals),
    });
    output::print(format, &printed, |_json| text(args, total))
}

/// Redrives without printing, and returns the report, also as a failure.
pub(super) async fn apply(
    args: &RedriveArgs,
    topic: &str,
    broker: &Broker,
) -> Result<String, Failure> {
    let total = redrive(args, topic, broker).await?;
    let report = text(args, &total);
    if total.refused == 0 { Ok(report) } else { Err(Failure::failed(report)) }
}

fn text(args: &RedriveArgs, total: &ChangedJobs) -> String {
    let tally = Tally::new(total.selected.clone(), args.dry_run);
    let done = if args.dry_run { "would be redriven" } else { "redriven" };
    let mut text = format!("{} of {} {done}\n{}", tally.count(), args.group, tally.ids());
    for (id, reason) in &total.refusals {
        text += &format!("{} stays: {}\n", printable(id), printable(reason));
    }
    text
}

async fn redrive(args: &RedriveArgs, topic: &str, broker: &Broker) -> Result<ChangedJobs, Failure> {
    let mut total = ChangedJobs::default();
    for filter in filters(args) {
        total.add(&change_all(broker, (&args.group, topic), JobAction::Redrive, filter).await?);
    }
    Ok(total)
}

async fn redrive_through(
    endpoint: Endpoint<'_>,
    args: &RedriveArgs,
    topic: &str,
) -> Result<Results<ChangedJobs>, Failure> {
    let mut total = ChangedJobs::default();
    let mut outcome = Ok(());
    for filter in filters(args) {
        let (part, unavailable) =
            endpoint.change_jobs((&args.group, topic), JobAction::Redrive, &filter).await?;
        total.add(&part);
        outcome = outcome.and(endpoint::require_all(&unavailable, "the command has not reached"));
    }
    Ok(Results::joined(total, outcome))
}

/// Returns one filter for each id, or a single one without any.
fn filters(args: &RedriveArgs) -> Vec<JobFilter> {
    let Conditions { key, tag, tenant, no_tenant, error, cause, since, until, state } =
        &args.conditions;
    let mut filters = Vec::new();
    for index in 0..args.ids.len().max(1) {
        let selection = JobSelection {
            id: args.ids.get(index).cloned(),
            key: key.clone(),
            tags: tag.clone(),
            tenant: if *no_tenant { Some(String::new()) } else { tenant.clone() },
            dry_run: args.dry_run,
            ..JobSelection::default()
        };
        let filter = JobFilter {
            selection,
            state: *state,
            error: error.clone(),
            cause: cause.clone(),
            since_ms: *since,
            until_ms: *until,
            reader: None,
        };
        filters.push(filter);
    }
    filters
}

//! The plan that retries, runs, redrives or cancels jobs: the ticked ones, or all of a list.

use std::collections::BTreeSet;
use std::sync::Arc;

use waybill_protocol::internal::jobs::{JobAction, JobFilter};
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::inspect::Change;

use super::step::CommandLine;
use super::{Plan, count};
use crate::broker::Broker;
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::job_search::JobSearch;
use crate::console::job_source::{JobSource, filter};
use crate::console::problem::Problem;
use crate::console::visit::Visit;
use crate::console::widgets::ROWS;
use crate::monitor::counted;
use crate::timestamp;

/// Returns the actions that apply to jobs in a state.
pub(in crate::console) fn offered(state: JobState) -> &'static [JobAction] {
    match state {
        JobState::Scheduled => &[JobAction::Run, JobAction::Cancel],
        JobState::Retrying => &[JobAction::Retry, JobAction::Cancel],
        JobState::Waiting | JobState::Running => &[JobAction::Cancel],
        JobState::Failed | JobState::Expired => &[JobAction::Redrive],
        JobState::Succeeded | JobState::Cancelled | JobState::Finished => &[],
    }
}

pub(in crate::console) fn verb(action: JobAction) -> &'static str {
    match action {
        JobAction::Retry => "Retry",
        JobAction::Run => "Run",
        JobAction::Redrive => "Redrive",
        JobAction::Dismiss => "Dismiss",
        JobAction::Cancel => "Cancel",
    }
}

/// Words an action as "Run now", or as "Run 2 jobs now".
pub(in crate::console) fn label(action: JobAction, jobs: Option<&str>) -> String {
    let now = matches!(action, JobAction::Retry | JobAction::Run).then_some("now");
    [Some(verb(action)), jobs, now].into_iter().flatten().collect::<Vec<_>>().join(" ")
}

pub(super) async fn plan(visit: &Visit) -> Result<Plan, Problem> {
    let (group, topic): (String, String) = (visit.required("group")?, visit.required("topic")?);
    let invalid = || Problem::invalid("There is no such action for jobs in this state.");
    let state = JobState::of_word(visit.get("jobs")).ok_or_else(invalid)?;
    let action =
        *offered(state).iter().find(|it| it.word() == visit.get("do")).ok_or_else(invalid)?;
    let mut plan = Plan {
        destructive: matches!(action, JobAction::Cancel),
        back: visit.jobs_address(&group, &topic, state.word()),
        ..Plan::default()
    };
    plan.require(visit, Right::new(action.into(), &group, &topic))?;
    let change = if action == JobAction::Redrive { Change::Append } else { Change::State };
    let (mut jobs, mut refused, mut is_partial) = (0, 0, false);
    for (broker, mut filter) in selections(visit, &group, &topic, state).await? {
        filter.selection.dry_run = true;
        let source = JobSource::new(visit, &group, &topic).only_on(&broker.address);
        let trial = source.jobs().change(action, &filter, None).await?;
        // A broker that fails halfway has not counted all its jobs either.
        let has_more = trial.next.is_some() || !trial.unavailable.is_empty();
        is_partial |= has_more;
        jobs += trial.total.selected.jobs;
        refused += trial.total.refused;
        for (id, reason) in &trial.total.refusals {
            plan.warnings.push(printable(&format!("{id}: {reason}")));
        }
        if action == JobAction::Cancel && !visit.has("job") {
            let line = arguments(action, &source, filter.clone());
            plan.second_look.push(line.for_broker(visit, &broker)?);
        }
        if trial.total.selected.jobs > 0 || has_more {
            let line = arguments(action, &source, filter);
            plan.steps.push(line.for_broker(visit, &broker)?.making(change.clone()));
        }
    }
    if refused > 0 {
        plan.warnings.insert(0, format!("{} cannot be redriven.", counted(refused, "job")));
    }
    let jobs = counted(jobs, "job") + if is_partial { " or more" } else { "" };
    let effect = effect(action, state, visit.is_queue(&group, &topic));
    plan.effects.push(format!("{jobs} of {group} {effect}"));
    if !visit.has("job") && !JobSearch::of(visit)?.narrows_a_name() {
        plan.effects.push("Jobs that join the list before you confirm are included.".to_owned());
    }
    Ok(Plan { title: label(action, Some(&jobs)), ..plan })
}

/// Returns a filter for each ticked job, or else the list's filter for each broker.
async fn selections(
    visit: &Visit,
    group: &str,
    topic: &str,
    state: JobState,
) -> Result<Vec<(Arc<Broker>, JobFilter)>, Problem> {
    if !visit.has("job") {
        let search = JobSearch::of(visit)?;
        if search.narrows_a_name() {
            return found_jobs(visit, &JobSource::new(visit, group, topic), &search, state).await;
        }
        let filter = filter(visit, topic, &search, Some(state));
        let brokers = count(visit, Some(group), Some(topic)).await?;
        return Ok(brokers.into_iter().map(|(broker, _)| (broker, filter.clone())).collect());
    }
    let ticked = BTreeSet::from_iter(visit.all("job"));
    let mut selections = Vec::new();
    for job in &ticked {
        let named = job.split_once(',').filter(|(_, id)| !id.is_empty() && ticked.len() <= ROWS);
        let (address, id) = named
            .ok_or_else(|| Problem::invalid(format!("Tick 1 to {ROWS} jobs that have an id.")))?;
        selections.push((visit.broker(address)?, one_job(id, state)));
    }
    Ok(selections)
}

/// Returns a filter for each job that a search finds, since no command takes that search.
async fn found_jobs(
    visit: &Visit,
    source: &JobSource<'_>,
    search: &JobSearch,
    state: JobState,
) -> Result<Vec<(Arc<Broker>, JobFilter)>, Problem> {
    let page = source.page(search, state).await?;
    let mut found = BTreeSet::new();
    for (address, job) in &page.jobs {
        found.insert((address, &job.status.message_id));
    }
    if page.next.is_some() || found.iter().any(|(_, id)| id.is_empty()) {
        return Err(Problem::invalid("Search by the key or the id alone, or tick the jobs."));
    }
    let mut selections = Vec::new();
    for (address, id) in found {
        selections.push((visit.broker(address)?, one_job(id, state)));
    }
    Ok(selections)
}

fn one_job(id: &str, state: JobState) -> JobFilter {
    let mut filter = JobFilter { state: Some(state), ..JobFilter::default() };
    filter.selection.id = Some(id.to_owned());
    filter
}

fn arguments(action: JobAction, source: &JobSource<'_>, filter: JobFilter) -> CommandLine {
    CommandLine::new(&format!("message {}", action.word()))
        .option("topic", source.topic)
        .option("group", source.group)
        .option("state", filter.state.map_or("", JobState::word))
        .option("id", filter.selection.id.unwrap_or_default())
        .option("key", filter.selection.key.unwrap_or_default())
        .option("tag", filter.selection.tags.unwrap_or_default())
        .option("tenant", filter.selection.tenant.unwrap_or_default())
        .option("error", filter.error.unwrap_or_default())
        .option("cause", filter.cause.unwrap_or_default())
        .option("since", filter.since_ms.map(timestamp::text).unwrap_or_default())
        .option("until", filter.until_ms.map(timestamp::text).unwrap_or_default())
}

fn effect(action: JobAction, state: JobState, is_queue: bool) -> &'static str {
    match (action, state) {
        (JobAction::Run, _) if is_queue => "will be due at once.",
        (JobAction::Retry, _) => "can begin at once, without gaining or losing an attempt.",
        (JobAction::Run, _) => {
            "will be due at once, also for any other group that reads the topic."
        }
        (JobAction::Redrive, _) => "will begin again with the first attempt.",
        (JobAction::Dismiss, _) => "will no longer be listed, and cannot be redriven.",
        (JobAction::Cancel, JobState::Running) => {
            "will end. The libraries and waybill work are told to stop; RocketMQ's clients are not."
        }
        (JobAction::Cancel, _) => "will never run, and cannot be redriven.",
    }
}

//! `waybill queue describe`.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::groups::PAUSED_BY_SPEC;
use waybill_admin::queues::{BrokerView, CountedQueue};
use waybill_ops::text::printable;
use waybill_protocol::blocked::{Backlog, Blocked, ReasonCount};
use waybill_protocol::group_settings::RENEW_MAX_TIME;
use waybill_protocol::internal::job_queue::{Field, PULL_WARNING};
use waybill_protocol::internal::members::MemberState;
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_sidecar::http::wire::{JobCounts, Queue};
use waybill_store::KeyHash;

use super::brokers::QueueBrokers;
use super::show::note_difference;
use super::{NameArgs, missing, path, placement, reword, setting_rows};
use crate::commands::group::WorkLimit;
use crate::endpoint::{self, Endpoint};
use crate::failure::Failure;
use crate::monitor::{Member, Members, count_text, counted_text, in_queue_commands};
use crate::output::{self, Format};

/// More workers would push the counts off the screen.
const WORKERS_SHOWN: usize = 20;
const AT_BOUND: &str = "the queue is full: a broker refuses sends at the bound on unfinished jobs, \
    or at the administrator's ceiling on all that it keeps. Let the workers catch up, cancel or \
    dismiss jobs, or raise that limit";
const LACKS_SPACE: &str = "the queue is full: a broker refuses sends because its log is at its \
    limit. Let the workers catch up, cancel jobs, or give the log more space";

#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    queue: &'a Queue,
    /// Why jobs wait.
    reasons: &'a [ReasonCount],
    workers: &'a BTreeMap<String, Member>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [&'a str],
}

pub(super) async fn run(args: &NameArgs, format: Format) -> Result<(), Failure> {
    let name = &args.name;
    let (mut queue, outcome) = match Endpoint::chosen() {
        Some(endpoint) => through(endpoint, name).await?,
        None => at_brokers(args).await?,
    };
    note_difference(&mut queue);
    let mut members = Members::default();
    let mut backlogs = Vec::new();
    let mut group = None;
    let mut warnings = Vec::new();
    for BrokerView { detail, backlog } in queue.views.take().unwrap_or_default() {
        for (applies, warning) in [
            (!detail.bypassed.is_empty(), PULL_WARNING),
            (detail.is_at_bound, AT_BOUND),
            (detail.lacks_space, LACKS_SPACE),
        ] {
            if applies && !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        members.add(&detail);
        backlogs.extend(backlog);
        group = group.or(detail.config);
    }
    let group = group.ok_or_else(|| missing(name))?;
    let backlog = Backlog::over_brokers(&backlogs);
    let reasons = backlog.topics.get(name).map(|waiting| waiting.reasons()).unwrap_or_default();
    for (id, worker) in &mut members.by_id {
        worker.is_draining = crate::monitor::is_draining(&backlog, id);
    }
    let warnings = warnings.as_slice();
    let description = Description { queue: &queue, reasons, workers: &members.by_id, warnings };
    output::print(format, &description, |_| {
        let mut blocks = vec![counts(&queue)];
        blocks.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
        blocks.extend(reasons.iter().map(|jobs| reason(jobs, name, &group)));
        blocks.extend([workers(&members, &backlog), settings(&group, &members)]);
        blocks.extend(queue.ceilings.as_ref().map(ceilings));
        blocks.join("\n\n")
    })?;
    outcome
}

/// A job queue, and the failure of the brokers whose parts it lacks.
type Found = (Queue, Result<(), Failure>);

async fn at_brokers(NameArgs { address, name }: &NameArgs) -> Result<Found, Failure> {
    let brokers = QueueBrokers::new(address);
    let results = brokers.results(brokers.queues().describe(name).await, name)?;
    // A home has the whole queue, so no other broker is missed.
    let is_whole = results.found.iter().any(|(_, part)| part.placement.only_broker().is_some());
    let queue = CountedQueue::join(results.found.into_iter().map(|(_, part)| part)).pop();
    Ok((
        queue.ok_or_else(|| missing(name))?.into(),
        if is_whole { Ok(()) } else { results.outcome },
    ))
}

async fn through(endpoint: Endpoint<'_>, name: &str) -> Result<Found, Failure> {
    let found = endpoint.get(&path(name, "?include=views")).await;
    let mut queue: Queue = found.map_err(|failure| reword(failure, name))?;
    let unavailable = endpoint::unavailable(queue.unavailable.take());
    Ok((queue, endpoint::require_all(&unavailable, "the output lacks")))
}

fn counts(queue: &Queue) -> String {
    let Queue { name, paused, counts, approximate, home, moving_from, held_tenants, .. } = queue;
    let JobCounts { scheduled, waiting, running, retrying, succeeded, failed, cancelled, expired } =
        counts;
    let about = if approximate.is_some() { "about " } else { "" };
    let paused = if *paused { ", paused" } else { "" };
    let home = placement(home, moving_from).describe();
    let home = home.map(|home| format!("\n  home: {home}")).unwrap_or_default();
    let held =
        Vec::from_iter(held_tenants.iter().flatten().map(|tenant| printable(tenant))).join(", ");
    let held = if held.is_empty() { held } else { format!("\n  held tenants: {held}") };
    format!(
        "job queue {name}{paused}{home}{held}\n  \
         unfinished: {scheduled} scheduled, {waiting} waiting, {running} running, \
         {retrying} retrying\n  \
         ended: {about}{succeeded} succeeded, {failed} failed, {cancelled} cancelled, \
         {expired} expired"
    )
}

/// Explains why jobs wait. The operator would undo a command that ends the pause of a JobQueue.
fn reason(jobs: &ReasonCount, name: &str, group: &SubscriptionGroupConfig) -> String {
    if jobs.reason == Blocked::Paused && group.attributes.contains_key(PAUSED_BY_SPEC) {
        let remedy = "To resume it, remove `spec.paused` from its JobQueue.";
        return counted_text(jobs, &jobs.reason.to_string(), remedy);
    }
    in_queue_commands(count_text(jobs, name))
}

/// Returns a worker's state, if its sidecar has reported one.
fn member_state(backlog: &Backlog, worker: &str) -> Option<MemberState> {
    backlog.interests.get(&KeyHash::of(worker).0)?.state
}

fn workers(members: &Members, backlog: &Backlog) -> String {
    if members.by_id.is_empty() {
        return "no worker is connected".to_owned();
    }
    let rows = members.by_id.iter().take(WORKERS_SHOWN).map(|(id, worker)| {
        let share = crate::monitor::slot_share(backlog, id);
        let state = match backlog.failing.get(id) {
            _ if !worker.is_connected => "disconnected".to_owned(),
            _ if worker.is_draining => "draining".to_owned(),
            _ if share.stuck > 0 => {
                format!("{} of {} slots stuck", share.stuck, worker.slots_text())
            }
            Some(jobs) => format!("failed {jobs} jobs in a row"),
            None if share.elsewhere > 0 => {
                format!("connected, {} running in other queues", share.elsewhere)
            }
            // A worker that does not announce its drain merely stops asking.
            None if member_state(backlog, id) == Some(MemberState::NotReceiving) => {
                "connected, but asks for no job".to_owned()
            }
            None => "connected".to_owned(),
        };
        [id.clone(), worker.jobs.to_string(), worker.slots_text(), worker.oldest_text(), state]
    });
    let table = output::table(["WORKER", "RUNNING", "CONCURRENCY", "OLDEST JOB", "STATE"], rows);
    match members.by_id.len().saturating_sub(WORKERS_SHOWN) {
        0 => table.trim_end().to_owned(),
        more => format!("{table}and {more} more; --output json lists them"),
    }
}

/// Lists the settings, beginning with the job timeout that is in effect.
fn settings(group: &SubscriptionGroupConfig, members: &Members) -> String {
    let timeout = WorkLimit::of(group).with_members(members).labelled();
    let mut others = group.clone();
    others.attributes.remove(RENEW_MAX_TIME.key);
    let mut lines = vec!["settings".to_owned(), format!("job timeout: {timeout}")];
    lines.extend(setting_rows(&others).iter().map(|(label, value)| format!("{label}: {value}")));
    lines.join("\n  ")
}

fn ceilings(ceilings: &BTreeMap<String, u64>) -> String {
    let mut lines = vec!["ceilings on each broker, which no setting lifts".to_owned()];
    for (name, ceiling) in ceilings {
        let label = Field::find(name).map_or(name.as_str(), |field| field.label);
        lines.push(format!("{label}: {ceiling}"));
    }
    lines.join("\n  ")
}

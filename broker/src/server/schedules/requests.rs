//! Reads and changes single schedules at their home.

use std::collections::BTreeMap;

use waybill_ops::config::sidecar::Config as SidecarConfig;
use waybill_protocol::group_settings::RENEW_MAX_TIME;
use waybill_protocol::internal::job_queue::OwnSettings;
use waybill_protocol::internal::schedules::{
    Declared, Definition, Expected, JobTemplate, LastJob, Owner, PAGE_MAX, RefusalKind, Schedule,
    ScheduleAnswer, ScheduleRequest, check_name,
};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_store::Admit;

use super::fire::ABANDONED;
use super::targets::Targets;
use super::{Queue, Rejection, declare, jobs};
use crate::core::schedules::calendar::{Calendar, Calendars};
use crate::core::schedules::{plan, template};
use crate::limits;
use crate::rows::schedule::ScheduleRow;

/// The planned times that a schedule shows.
const NEXT_TIMES: usize = 3;
/// The bytes of rows at which a page of a list ends early.
const PAGE_BYTES: usize = 1024 * 1024;
/// The most bytes of one queue's schedules. Every truncation of the log writes them again.
const QUEUE_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Room in a job's properties for the digest of its unique key.
const DIGEST_BYTES: usize = 128;

/// Returns whether a request needs a home even if the queue has none.
pub(super) fn creates(request: &ScheduleRequest) -> bool {
    match request {
        ScheduleRequest::Put { expected, .. } => *expected != Expected::Present,
        ScheduleRequest::Declare(list) => !list.schedules.is_empty(),
        _ => false,
    }
}

/// Returns the response to a request that creates nothing, if its queue has never had a schedule.
pub(super) fn answer_without_home(
    queue: &Queue<'_>,
    request: &ScheduleRequest,
) -> Result<ScheduleAnswer, Rejection> {
    use ScheduleRequest::{Declare, Delete, Get, List, Pause, Put, Run};
    match request {
        List { .. } | Declare(_) | Delete { .. } => Ok(ScheduleAnswer::default()),
        Get { name } | Pause { name, .. } | Run { name, .. } => Err(not_found(queue, name)),
        Put { schedule, .. } => Err(not_found(queue, &schedule.name)),
    }
}

pub(super) async fn answer(
    queue: &Queue<'_>,
    request: &ScheduleRequest,
) -> Result<ScheduleAnswer, Rejection> {
    // A read does not wait for a firing. It is void if the schedules have left meanwhile.
    let _writer = if request.is_read() { None } else { Some(queue.table.writer.lock().await) };
    check_home(queue)?;
    let answer = match request {
        ScheduleRequest::List { after, max } => list(queue, after.as_deref(), *max).await,
        ScheduleRequest::Get { name } => get(queue, name).await,
        ScheduleRequest::Put { schedule, expected } => put(queue, schedule, *expected).await,
        ScheduleRequest::Pause { name, paused } => pause(queue, name, *paused).await,
        ScheduleRequest::Run { name, id } => run(queue, name, id).await,
        ScheduleRequest::Delete { name, force } => delete(queue, name, *force),
        ScheduleRequest::Declare(list) => declare::apply(queue, list).await,
    };
    check_home(queue)?;
    answer
}

fn check_home(queue: &Queue<'_>) -> Result<(), Rejection> {
    if queue.table.index().is_home() { Ok(()) } else { Err(Rejection::Elsewhere) }
}

async fn list(
    queue: &Queue<'_>,
    after: Option<&str>,
    max: usize,
) -> Result<ScheduleAnswer, Rejection> {
    let max = max.clamp(1, PAGE_MAX);
    let names = queue.table.index().names(after, max + 1);
    let mut answer = ScheduleAnswer::default();
    let mut calendars = Calendars::default();
    let mut bytes = 0;
    for name in names {
        if answer.schedules.len() == max || bytes >= PAGE_BYTES {
            answer.next = answer.schedules.last().map(|last| last.name.clone());
            break;
        }
        bytes += queue.table.index().get(&name).map_or(0, |entry| entry.bytes);
        let row = queue.table.read(&name).await?;
        answer.schedules.extend(row.map(|row| view(queue, &name, row, &mut calendars)));
        tokio::task::coop::consume_budget().await;
    }
    add_states(queue, &mut answer.schedules).await;
    Ok(answer)
}

async fn get(queue: &Queue<'_>, name: &str) -> Result<ScheduleAnswer, Rejection> {
    let row = existing(queue, name).await?;
    let mut schedules = vec![view(queue, name, row, &mut Calendars::default())];
    add_states(queue, &mut schedules).await;
    Ok(ScheduleAnswer { schedules, ..ScheduleAnswer::default() })
}

async fn put(
    queue: &Queue<'_>,
    schedule: &Declared,
    expected: Expected,
) -> Result<ScheduleAnswer, Rejection> {
    let name = &schedule.name;
    if schedule.definition.target.is_some() {
        return Err(invalid("only a schedule in code can send to another queue".into()));
    }
    let mut targets = Targets::default();
    let group = &targets.find(queue, &schedule.definition).await?.group;
    check(queue, schedule, group)?;
    if let Some(text) = excess_timeout(schedule, group) {
        return Err(invalid(text));
    }
    let old = queue.table.read(name).await?;
    match &old {
        Some(row) if row.owner != Owner::Api => return Err(conflict(name, row.owner)),
        Some(row) if expected == Expected::Absent && row.definition != schedule.definition => {
            let text = format!("the schedule {name} exists with another definition; update it");
            return Err(Rejection::Refused(RefusalKind::Conflict, text));
        }
        None if expected == Expected::Present => return Err(not_found(queue, name)),
        _ => {}
    }
    let row = updated(queue, old.clone(), schedule, Owner::Api);
    let changed = old.as_ref() != Some(&row);
    if changed {
        store(queue, name, &row)?;
    }
    Ok(confirmation(queue, name, row, changed))
}

async fn pause(queue: &Queue<'_>, name: &str, paused: bool) -> Result<ScheduleAnswer, Rejection> {
    let mut row = existing(queue, name).await?;
    let changed = row.paused != paused;
    if changed {
        plan::set_paused(&mut row, paused, queue.date());
        queue.table.write(&[(name, Some(row.clone()))], Admit::State)?;
    }
    Ok(confirmation(queue, name, row, changed))
}

/// Sends one more job, and leaves the planned times as they are.
async fn run(queue: &Queue<'_>, name: &str, id: &str) -> Result<ScheduleAnswer, Rejection> {
    let mut row = existing(queue, name).await?;
    // The job of a planned time would be taken for a repeat of this one.
    if id.trim().is_empty() || id.starts_with("cron/") {
        return Err(invalid("the id of a run cannot be empty, or begin with cron/".into()));
    }
    let now_ms = queue.date();
    let name_in_job = template::name_in_job(queue.name(), name, &row, now_ms);
    let job = template::job(&name_in_job, &row.definition, id, now_ms, now_ms).map_err(invalid)?;
    let sent = jobs::send_all(queue, &row.definition, vec![job]).await?;
    let job_id = sent.into_iter().next().map(|job| job.id);
    let changed = job_id.as_deref() == Some(id);
    if changed {
        let tick = now_ms - now_ms.rem_euclid(1_000);
        row.last_job = Some(LastJob { message_id: id.to_owned(), tick, state: None });
        queue.table.write(&[(name, Some(row.clone()))], Admit::State)?;
    }
    Ok(ScheduleAnswer { job_id, ..confirmation(queue, name, row, changed) })
}

fn delete(queue: &Queue<'_>, name: &str, force: bool) -> Result<ScheduleAnswer, Rejection> {
    let Some(entry) = queue.table.index().get(name) else { return Ok(ScheduleAnswer::default()) };
    if entry.owner != Owner::Api && !force {
        return Err(conflict(name, entry.owner));
    }
    queue.table.write(&[(name, None)], Admit::Deletion)?;
    Ok(ScheduleAnswer { changed: true, ..ScheduleAnswer::default() })
}

/// Checks that a schedule has times, and that the job queue with this group takes its jobs.
pub(super) fn check(
    queue: &Queue<'_>,
    schedule: &Declared,
    group: &SubscriptionGroupConfig,
) -> Result<(), Rejection> {
    let Declared { name, definition, .. } = schedule;
    check_name(name).map_err(invalid)?;
    let named = |problem: String| invalid(format!("schedule {name}: {problem}"));
    let now_ms = queue.date();
    let calendar = Calendar::new(&definition.cron, &definition.timezone).map_err(named)?;
    if calendar.next(now_ms).is_none() {
        let cron = &definition.cron;
        return Err(named(format!(
            "the cron expression {cron:?} never fires; check its day and month"
        )));
    }
    template::check(definition, group.consume_message_orderly).map_err(named)?;
    let id = template::job_id(name, now_ms);
    let job = template::job(name, definition, &id, now_ms, now_ms).map_err(named)?;
    let body_max = queue.broker.effective_config().max_message_size;
    if job.body.is_empty() || job.body.len() > body_max {
        return Err(named(format!("the body of a job has 1 to {body_max} bytes")));
    }
    let used = job.properties.len() + properties::DEDUP_KEY.len() + DIGEST_BYTES;
    if used > limits::PROPERTIES_BYTES_MAX {
        return Err(named("the properties of the job are too large".into()));
    }
    let row_max = queue.table.bytes_max().min(super::REQUEST_BYTES_MAX);
    if serde_json::to_vec(definition).unwrap_or_default().len() > row_max {
        return Err(named(format!("its definition exceeds {row_max} bytes; shorten the body")));
    }
    Ok(())
}

/// Describes the problem if a schedule's job has a longer timeout than its queue allows.
pub(super) fn excess_timeout(
    schedule: &Declared,
    group: &SubscriptionGroupConfig,
) -> Option<String> {
    let Declared { name, definition, sidecar_timeout_ms, .. } = schedule;
    let own_ms = OwnSettings::take(&mut definition.job.properties.clone()).job_timeout_ms?;
    let target = &group.group_name;
    let stated_ms = RENEW_MAX_TIME.number(&group.attributes).or(*sidecar_timeout_ms);
    let limit_ms = stated_ms.unwrap_or_else(|| SidecarConfig::default().renew_max_time_ms);
    if own_ms <= limit_ms {
        return None;
    }
    Some(format!(
        "schedule {name}: the job's timeout of {own_ms} ms exceeds that of the job queue {target}, \
         {limit_ms} ms; raise the queue's, and give the other jobs a shorter one"
    ))
}

/// Returns the row of a schedule that is stated anew.
pub(super) fn updated(
    queue: &Queue<'_>,
    old: Option<ScheduleRow>,
    stated: &Declared,
    owner: Owner,
) -> ScheduleRow {
    let now_ms = queue.date();
    let mut row = old.unwrap_or_else(|| plan::create(stated.definition.clone(), owner, now_ms));
    if row.definition != stated.definition {
        let calendar = Calendar::new(&row.definition.cron, &row.definition.timezone).ok();
        let due_ms = calendar.and_then(|calendar| calendar.next(row.after_ms));
        plan::redefine(&mut row, stated.definition.clone(), due_ms, now_ms);
    }
    if let Some(paused) = stated.paused {
        plan::set_paused(&mut row, paused, now_ms);
    }
    row
}

/// Writes a new definition, if the queue has room for it.
pub(super) fn store(queue: &Queue<'_>, name: &str, row: &ScheduleRow) -> Result<(), Rejection> {
    let count_max = queue.broker.effective_config().max_schedules_per_queue;
    let bytes = serde_json::to_vec(row).unwrap_or_default().len();
    let index = queue.table.index();
    let old = index.get(name);
    let growth = bytes.saturating_sub(old.map_or(0, |entry| entry.bytes));
    let problem = if old.is_none() && index.count() >= count_max {
        Some(format!("has {count_max} schedules; delete some, or raise maxSchedulesPerQueue"))
    } else if growth > 0 && index.bytes() + growth > QUEUE_BYTES_MAX {
        Some("has 128 MiB of schedules; delete some, or shorten their bodies".to_owned())
    } else {
        None
    };
    drop(index);
    if let Some(problem) = problem {
        let text = format!("the job queue {} {problem}", queue.name());
        return Err(Rejection::Refused(RefusalKind::TooMany, text));
    }
    Ok(queue.table.write(&[(name, Some(row.clone()))], Admit::Append)?)
}

async fn existing(queue: &Queue<'_>, name: &str) -> Result<ScheduleRow, Rejection> {
    queue.table.read(name).await?.ok_or_else(|| not_found(queue, name))
}

fn view(queue: &Queue<'_>, name: &str, row: ScheduleRow, calendars: &mut Calendars) -> Schedule {
    let ScheduleRow { definition, owner, paused, after_ms, last_job, .. } = row;
    let is_abandoned = queue.table.index().is_abandoned(name, queue.broker.now());
    let mut error = queue.table.index().error(name);
    let mut next = Vec::new();
    if is_abandoned {
        error = Some(ABANDONED.to_owned());
    } else if !paused && let Ok(calendar) = calendars.get(&definition.cron, &definition.timezone) {
        next.extend(calendar.times(after_ms).take(NEXT_TIMES));
    }
    Schedule { name: name.to_owned(), definition, owner, paused, next, last_job, error }
}

/// Returns the response to a change. It shows no job, since a change needs no permission to read.
fn confirmation(queue: &Queue<'_>, name: &str, row: ScheduleRow, changed: bool) -> ScheduleAnswer {
    let definition = Definition { job: JobTemplate::default(), ..row.definition };
    let row = ScheduleRow { definition, last_job: None, ..row };
    let schedules = vec![view(queue, name, row, &mut Calendars::default())];
    ScheduleAnswer { schedules, changed, ..ScheduleAnswer::default() }
}

async fn add_states(queue: &Queue<'_>, schedules: &mut [Schedule]) {
    let mut by_target: BTreeMap<&str, Vec<&mut LastJob>> = BTreeMap::new();
    for Schedule { definition, last_job, .. } in schedules {
        if let Some(job) = last_job {
            by_target.entry(jobs::target(queue, definition)).or_default().push(job);
        }
    }
    for (target, last_jobs) in by_target {
        let ids = last_jobs.iter().map(|job| job.message_id.clone()).collect();
        let states = jobs::find(queue.broker, target, ids, false).await;
        for job in last_jobs {
            job.state = states.get(&job.message_id).copied();
        }
    }
}

fn invalid(text: String) -> Rejection {
    Rejection::Refused(RefusalKind::Invalid, text)
}

fn not_found(queue: &Queue<'_>, name: &str) -> Rejection {
    let text = format!("the job queue {} has no schedule {name:.128}", queue.name());
    Rejection::Refused(RefusalKind::NotFound, text)
}

fn conflict(name: &str, owner: Owner) -> Rejection {
    let text = format!("the schedule {name} belongs to {}; change it there", source(owner));
    Rejection::Refused(RefusalKind::Conflict, text)
}

pub(super) fn source(owner: Owner) -> &'static str {
    match owner {
        Owner::Api => "a command or a call at run time",
        Owner::Code => "the code of the queue's workers",
        Owner::Operator => "the JobQueue resource",
    }
}

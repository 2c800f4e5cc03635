//! Applies the whole list of schedules that a worker's code, or a JobQueue, defines.
//!
//! In a rollout, old and new workers send different lists, and must not undo each other. So while a
//! worker has the stored schedule, only another's first list changes it. Once only others are
//! left, it holds back its jobs, and their next list replaces it, or their lists end it after a
//! while. Without any list, as in a pool at zero, all stays.

use std::collections::BTreeSet;

use tracing::info;
use waybill_protocol::internal::schedules::{
    Declaration, Declared, LastJob, Owner, RefusalKind, ScheduleAnswer,
};
use waybill_protocol::job::JobState;
use waybill_store::Admit;

use super::targets::Targets;
use super::{Queue, Rejection, jobs, requests};
use crate::core::schedules::calendar::{Calendar, read_time};
use crate::core::schedules::workers::UNNAMED;
use crate::core::schedules::{plan, template};
use crate::error::BrokerError;
use crate::rows::schedule::ScheduleRow;

/// The most schedules of one list, which is read in full at each repetition.
const DECLARED_MAX: usize = 10_000;
const WORKER_BYTES_MAX: usize = 512;

pub(super) async fn apply(
    queue: &Queue<'_>,
    list: &Declaration,
) -> Result<ScheduleAnswer, Rejection> {
    let worker = worker_of(list);
    if worker.len() > WORKER_BYTES_MAX {
        let text = format!("the name of a worker has at most {WORKER_BYTES_MAX} bytes");
        return Err(Rejection::Refused(RefusalKind::Invalid, text));
    }
    if list.is_leaving {
        queue.table.index().workers.leave(worker);
        return Ok(ScheduleAnswer::default());
    }
    let names = BTreeSet::from_iter(list.schedules.iter().map(|schedule| schedule.name.as_str()));
    if names.len() < list.schedules.len() || names.len() > DECLARED_MAX {
        let text = format!("a list has at most {DECLARED_MAX} schedules, each with its own name");
        return Err(Rejection::Refused(RefusalKind::Invalid, text));
    }
    let mut answer = ScheduleAnswer::default();
    let mut targets = Targets::default();
    for schedule in &list.schedules {
        let group = &targets.find(queue, &schedule.definition).await?.group;
        requests::check(queue, schedule, group)?;
        if let Some(text) = requests::excess_timeout(schedule, group) {
            // A worker only logs this, since a change of its queue must not keep it from starting.
            if list.owner != Owner::Code {
                return Err(Rejection::Refused(RefusalKind::Invalid, text));
            }
            answer.warnings.push(text);
        }
        tokio::task::coop::consume_budget().await;
    }
    if list.owner == Owner::Code {
        queue.table.index().workers.listed(worker, queue.broker.now());
    }
    for schedule in &list.schedules {
        state_one(queue, list, schedule, &mut answer).await?;
        tokio::task::coop::consume_budget().await;
    }
    let mut absent = queue.table.index().declared_by(list.owner);
    absent.retain(|name| !names.contains(&**name));
    for name in absent {
        if list.owner == Owner::Code {
            queue.table.index().doubt(&name, None, list.is_start, queue.broker.now());
            if is_first_of_new_code(queue, list, &name)
                && let Some(row) = queue.table.read(&name).await?
            {
                Box::pin(withdraw_unattended(queue, &name, &row, &row.unattended)).await;
            }
        } else {
            queue.table.write(&[(name, None)], Admit::Deletion)?;
            answer.changed = true;
        }
    }
    if let Some((name, time)) = &list.tick {
        finish_old_tick(queue, name, time).await?;
    }
    Ok(answer)
}

async fn state_one(
    queue: &Queue<'_>,
    list: &Declaration,
    schedule: &Declared,
    answer: &mut ScheduleAnswer,
) -> Result<(), Rejection> {
    let name = &schedule.name;
    let old = queue.table.read(name).await?;
    if let Some(old) = &old {
        if old.owner != list.owner {
            answer.warnings.push(format!(
                "the schedule {name} of {} belongs to {}, so this definition has no effect; \
                 remove one of the two, or rename it",
                queue.name(),
                requests::source(old.owner)
            ));
            return Ok(());
        }
        let is_repeated = list.owner == Owner::Code && !list.is_start;
        let is_abandoned = queue.table.index().is_abandoned(name, queue.broker.now());
        if is_repeated && !is_abandoned && old.definition != schedule.definition {
            let replacement = Some(schedule.definition.clone());
            queue.table.index().doubt(name, replacement, false, queue.broker.now());
            return Ok(());
        }
    }
    let mut row = requests::updated(queue, old.clone(), schedule, list.owner);
    if old.as_ref() != Some(&row) {
        requests::store(queue, name, &row)?;
        answer.changed = true;
    }
    if list.owner != Owner::Code {
        return Ok(());
    }
    let mut cancelled = Vec::new();
    if let Some(old) = &old
        && old.definition != row.definition
    {
        if is_first_of_new_code(queue, list, name) {
            let times = outdated_times(old, &row);
            cancelled = Box::pin(withdraw_unattended(queue, name, old, &times)).await;
        }
        queue.table.index().workers.forget(name);
    }
    queue.table.index().confirm(name, worker_of(list), queue.broker.now());
    if !cancelled.is_empty() {
        plan::replace_jobs(&mut row, &cancelled);
        queue.table.write(&[(name, Some(row))], Admit::State)?;
    }
    Ok(())
}

fn worker_of(list: &Declaration) -> &str {
    list.worker.as_deref().unwrap_or(UNNAMED)
}

/// Returns whether a worker starts while none runs that has the schedule, as in a pool at zero.
fn is_first_of_new_code(queue: &Queue<'_>, list: &Declaration, name: &str) -> bool {
    list.is_start && !queue.table.index().workers.is_held(name, queue.broker.now())
}

/// Returns the times of the unattended jobs that a new definition would not have sent.
fn outdated_times(old: &ScheduleRow, new: &ScheduleRow) -> Vec<i64> {
    let before = &old.definition;
    let after = &new.definition;
    let mut times = old.unattended.clone();
    if before.job == after.job
        && before.target == after.target
        && let Ok(calendar) = Calendar::new(&after.cron, &after.timezone)
    {
        times.retain(|time| calendar.next(*time - 1) != Some(*time));
    }
    times
}

/// Cancels the jobs of these times that have woken a pool at zero, and returns their times.
async fn withdraw_unattended(
    queue: &Queue<'_>,
    name: &str,
    row: &ScheduleRow,
    times: &[i64],
) -> Vec<i64> {
    let Ok(room_ms) = Targets::default().room_ms(queue, &row.definition).await else {
        return Vec::new();
    };
    let mut times = times.to_vec();
    times.retain(|time| *time >= room_ms);
    if times.is_empty() {
        return times;
    }
    let ids = Vec::from_iter(
        times.iter().map(|time| template::current_id(queue.name(), name, row, *time)),
    );
    let states = jobs::find(queue.broker, jobs::target(queue, &row.definition), ids, true).await;
    times.retain(|time| {
        states.get(&template::current_id(queue.name(), name, row, *time))
            == Some(&JobState::Cancelled)
    });
    times
}

/// Replaces or deletes the schedules that no worker has any more. The caller is the writer.
pub(super) async fn end_outdated(queue: &Queue<'_>) -> Result<(), BrokerError> {
    let outdated = queue.table.index().outdated(queue.broker.now());
    for (name, replacement) in outdated {
        let old = queue.table.read(&name).await?;
        let row = replacement.map(|definition| {
            let stated = Declared::new(name.clone(), definition);
            requests::updated(queue, old, &stated, Owner::Code)
        });
        let action = if row.is_some() { "replacing" } else { "deleting" };
        queue.table.write(&[(&name, row)], Admit::State)?;
        queue.table.index().workers.forget(&name);
        queue.table.index().confirm(&name, UNNAMED, queue.broker.now());
        info!(queue = queue.name(), schedule = name, "{action} a schedule that no worker has");
    }
    Ok(())
}

/// Sends the jobs that a tick of 0.4.0's libraries still stands for.
async fn finish_old_tick(queue: &Queue<'_>, name: &str, time: &str) -> Result<(), Rejection> {
    let (Some(mut row), Some(tick_ms)) = (queue.table.read(name).await?, read_time(time)) else {
        return Ok(());
    };
    let definition = &row.definition;
    let Ok(calendar) = Calendar::new(&definition.cron, &definition.timezone) else { return Ok(()) };
    let now_ms = queue.date();
    let mut last_job = None;
    for tick in plan::of_old_tick(&row, &calendar, tick_ms, now_ms) {
        let id = template::job_id(name, tick);
        let job =
            template::job(name, definition, &id, tick, now_ms).map_err(BrokerError::Illegal)?;
        let sent = jobs::send_all(queue, definition, vec![job]).await?;
        if sent.iter().any(|job| job.id == id) {
            last_job = Some(LastJob { message_id: id, tick, state: None });
        }
    }
    if row.last_job.is_none() && last_job.is_some() {
        row.last_job = last_job;
        queue.table.write(&[(name, Some(row))], Admit::State)?;
    }
    Ok(())
}

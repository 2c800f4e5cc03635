//! Applies the whole list of schedules that a worker's code, or a JobQueue, defines.
//!
//! In a rollout, old and new workers send different lists, and must not undo each other. So only a
//! worker's first list changes a definition at once. Any other difference wins once no worker has
//! confirmed the stored schedule for a while. Without any list, as in a pool at zero, all stays.

use std::collections::BTreeSet;

use tracing::info;
use waybill_protocol::internal::schedules::{
    Declaration, Declared, LastJob, Owner, RefusalKind, ScheduleAnswer,
};
use waybill_store::Admit;

use super::{Queue, Rejection, jobs, requests};
use crate::core::schedules::calendar::{Calendar, read_time};
use crate::core::schedules::{plan, template};
use crate::error::BrokerError;

/// The most schedules of one list, which is read in full at each repetition.
const DECLARED_MAX: usize = 10_000;

pub(super) async fn apply(
    queue: &Queue<'_>,
    list: &Declaration,
) -> Result<ScheduleAnswer, Rejection> {
    let names = BTreeSet::from_iter(list.schedules.iter().map(|schedule| schedule.name.as_str()));
    if names.len() < list.schedules.len() || names.len() > DECLARED_MAX {
        let text = format!("a list has at most {DECLARED_MAX} schedules, each with its own name");
        return Err(Rejection::Refused(RefusalKind::Invalid, text));
    }
    for schedule in &list.schedules {
        requests::check(queue, schedule)?;
        tokio::task::coop::consume_budget().await;
    }
    let mut answer = ScheduleAnswer::default();
    for schedule in &list.schedules {
        state_one(queue, list, schedule, &mut answer).await?;
    }
    let mut absent = queue.table.index().declared_by(list.owner);
    absent.retain(|name| !names.contains(&**name));
    for name in absent {
        if list.owner == Owner::Code {
            queue.table.index().doubt(&name, None, list.is_start, queue.broker.now());
            let is_confirmed = queue.table.index().is_confirmed(&name, queue.broker.now());
            if list.is_start && !is_confirmed {
                Box::pin(withdraw_unattended(queue, &name)).await?;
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
        if list.owner == Owner::Code && !list.is_start && old.definition != schedule.definition {
            let replacement = Some(schedule.definition.clone());
            queue.table.index().doubt(name, replacement, false, queue.broker.now());
            return Ok(());
        }
    }
    let row = requests::updated(queue, old.clone(), schedule, list.owner);
    if old.as_ref() != Some(&row) {
        requests::store(queue, name, &row)?;
        answer.changed = true;
    }
    queue.table.index().confirm(name, queue.broker.now());
    Ok(())
}

/// Cancels the jobs that have woken a pool at zero, whose code no longer has their schedule.
async fn withdraw_unattended(queue: &Queue<'_>, name: &str) -> Result<(), BrokerError> {
    let Some(row) = queue.table.read(name).await? else { return Ok(()) };
    let target = jobs::target(queue, &row.definition);
    let room_ms = jobs::room_ms(queue, target);
    let mut ids = Vec::new();
    for time in &row.unattended {
        if *time >= room_ms {
            ids.push(template::job_id(name, *time));
        }
    }
    if !ids.is_empty() {
        jobs::find(queue.broker, target, ids, true).await;
    }
    Ok(())
}

/// Replaces or deletes the schedules that no worker has any more. The caller is the writer.
pub(super) async fn end_outdated(queue: &Queue<'_>) -> Result<(), BrokerError> {
    let outdated = queue.table.index().outdated(queue.broker.now());
    for (name, replacement) in outdated {
        let old = queue.table.read(&name).await?;
        let row = replacement.map(|definition| {
            let stated = Declared { name: name.clone(), definition, paused: None };
            requests::updated(queue, old, &stated, Owner::Code)
        });
        let action = if row.is_some() { "replacing" } else { "deleting" };
        queue.table.write(&[(&name, row)], Admit::State)?;
        queue.table.index().confirm(&name, queue.broker.now());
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

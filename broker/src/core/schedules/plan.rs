//! The rules of one schedule: which times get a job, and which earlier jobs give way. Pure.

use waybill_protocol::internal::schedules::{Definition, Missed, Owner};

use super::calendar::Calendar;
use crate::rows::schedule::ScheduleRow;

/// The most times that `missed: all` catches up.
const MISSED_MAX: usize = 100;
/// With `missed: none`, no job begins later than this for lack of a broker or of a worker.
const ON_TIME_MS: i64 = 5 * 60_000;
/// A clock that goes back by more was wrong, and a schedule does not wait for it to catch up. A
/// time that comes twice has one id, so its second job is recognised as a repeat.
pub(super) const CORRECTION_MS: i64 = 60_000;

/// What a schedule does now.
pub(crate) struct Firing {
    /// The planned times that get a job, oldest first.
    pub(crate) times: Vec<i64>,
    /// The first time that gets none, if the schedule is too late for some.
    pub(crate) skipped_from: Option<i64>,
    /// The planned times whose jobs are cancelled unless they have begun.
    pub(crate) withdrawn: Vec<i64>,
    /// The schedule once that is done.
    pub(crate) row: ScheduleRow,
}

/// Returns a schedule whose first time follows `now_ms`.
pub(crate) fn create(definition: Definition, owner: Owner, now_ms: i64) -> ScheduleRow {
    ScheduleRow {
        definition,
        owner,
        paused: false,
        created_ms: now_ms,
        after_ms: now_ms,
        last_job: None,
        unattended: Vec::new(),
        replaced: Vec::new(),
        plain_until_ms: None,
    }
}

/// Replaces a definition. `due_ms` is the next time by the old one.
pub(crate) fn redefine(row: &mut ScheduleRow, new: Definition, due_ms: Option<i64>, now_ms: i64) {
    // A change at 02:30:00.001 must not lose the 02:30 that both expressions have. Otherwise the
    // new times begin now, so that one which has just passed does not run.
    let start_ms = due_ms.map_or(now_ms, |due_ms| now_ms.min(due_ms - 1));
    row.after_ms = row.after_ms.max(start_ms);
    row.definition = new;
}

/// Goes back before the `times`, whose jobs were cancelled for a new definition. That decides anew
/// which times since then get a job.
pub(crate) fn replace_jobs(row: &mut ScheduleRow, times: &[i64]) {
    let Some(first_ms) = times.iter().copied().min() else { return };
    row.after_ms = row.after_ms.min(first_ms - 1);
    row.unattended.retain(|time| *time < first_ms);
    row.replaced.extend(times);
    let surplus = row.replaced.len().saturating_sub(2 * MISSED_MAX);
    row.replaced.drain(..surplus);
}

/// Pauses or resumes a schedule. The times of a pause are not caught up.
pub(crate) fn set_paused(row: &mut ScheduleRow, paused: bool, now_ms: i64) {
    if row.paused && !paused {
        row.after_ms = row.after_ms.max(now_ms);
    }
    row.paused = paused;
}

/// Returns the time at which [`fire`] next has work, if any.
pub(crate) fn wake_ms(row: &ScheduleRow, calendar: &Calendar, now_ms: i64) -> Option<i64> {
    if row.after_ms > now_ms + CORRECTION_MS {
        return Some(now_ms);
    }
    let next_ms = if row.paused { None } else { calendar.next(row.after_ms) };
    let oldest = if row.definition.missed == Missed::None { row.unattended.first() } else { None };
    next_ms.into_iter().chain(oldest.map(|time| too_late_ms(row, *time))).min()
}

/// Returns the times after `after_ms` and up to `now_ms` that get a job.
pub(crate) fn due(calendar: &Calendar, missed: Missed, after_ms: i64, now_ms: i64) -> Vec<i64> {
    match missed {
        Missed::Latest => calendar.last(1, after_ms, now_ms),
        Missed::All => calendar.last(MISSED_MAX, after_ms, now_ms),
        Missed::None => calendar.last(1, after_ms.max(now_ms - ON_TIME_MS), now_ms),
    }
}

/// Decides the work of a schedule, with at most `jobs_max` jobs. The rest stays due.
///
/// A queue without a worker still gets its job, which wakes its pool. But a week like that must not
/// leave a week of jobs, so `missed` also applies to the times since `room_ms`, when the queue last
/// had a worker. Earlier jobs keep their places, however busy the workers are.
pub(crate) fn fire(
    mut row: ScheduleRow,
    calendar: &Calendar,
    room_ms: i64,
    jobs_max: usize,
    now_ms: i64,
) -> Firing {
    if row.after_ms > now_ms + CORRECTION_MS {
        row.after_ms = now_ms;
        row.unattended.clear();
    }
    let missed = row.definition.missed;
    let mut times = Vec::new();
    let mut skipped_from = None;
    if let Some(first_ms) = calendar.next(row.after_ms).filter(|ms| *ms <= now_ms && !row.paused) {
        times = due(calendar, missed, row.after_ms, now_ms);
        skipped_from = Some(first_ms).filter(|first_ms| times.first() != Some(first_ms));
        row.after_ms = times.get(jobs_max).map_or(now_ms, |left_ms| left_ms - 1);
        times.truncate(jobs_max);
    }
    row.unattended.retain(|time| *time >= room_ms);
    row.unattended.extend(&times);
    // A job with a delay replaces the others only once it is due, or none would ever be.
    let due_jobs = row.unattended.partition_point(|time| job_due_ms(&row, *time) <= now_ms);
    let replaced = due_jobs.saturating_sub(1);
    let surplus = match missed {
        Missed::Latest => replaced,
        Missed::All => 0,
        Missed::None => {
            row.unattended.partition_point(|time| too_late_ms(&row, *time) <= now_ms).max(replaced)
        }
    };
    let surplus = surplus.max(row.unattended.len().saturating_sub(MISSED_MAX));
    let withdrawn = Vec::from_iter(row.unattended.drain(..surplus));
    Firing { times, skipped_from, withdrawn, row }
}

/// Returns the times that a tick of 0.4.0's libraries stands for, and that [`fire`] does not send.
pub(crate) fn of_old_tick(
    row: &ScheduleRow,
    calendar: &Calendar,
    tick_ms: i64,
    now_ms: i64,
) -> Vec<i64> {
    if row.paused || calendar.next(tick_ms - 1) != Some(tick_ms) {
        return Vec::new();
    }
    // Somebody has run the tick before its time, which sends its job early.
    if tick_ms > now_ms {
        return vec![tick_ms];
    }
    let mut times = due(calendar, row.definition.missed, tick_ms - 1, now_ms);
    times.retain(|time| *time <= row.created_ms);
    times
}

fn too_late_ms(row: &ScheduleRow, time_ms: i64) -> i64 {
    job_due_ms(row, time_ms).saturating_add(ON_TIME_MS)
}

fn job_due_ms(row: &ScheduleRow, time_ms: i64) -> i64 {
    let delay_ms = i64::try_from(row.definition.job.delay_ms.unwrap_or(0)).unwrap_or(i64::MAX);
    time_ms.saturating_add(delay_ms)
}

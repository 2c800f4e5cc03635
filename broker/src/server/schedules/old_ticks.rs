//! Finds out whether a library of 0.4.0 may send the jobs of a schedule to another queue too.
//!
//! Its ids lack the schedule's queue. Only the same id keeps a planned time from getting two jobs.

use waybill_protocol::internal::schedules::Overlap;

use super::{Queue, jobs};
use crate::core::schedules::calendar::{Calendar, time_text};
use crate::core::schedules::{plan, template};
use crate::rows::schedule::ScheduleRow;

/// The times for which such a library keeps a tick, which is a delayed job in the schedule's queue.
const TICKS_AHEAD: usize = 3;

/// Returns the time up to which the jobs need that library's ids, if any that are due now do.
pub(super) async fn plain_until_ms(
    queue: &Queue<'_>,
    name: &str,
    row: &ScheduleRow,
    calendar: &Calendar,
    now_ms: i64,
) -> Option<i64> {
    let tick_id = |time_ms: i64| format!("tick/{name}/{}", time_text(time_ms));
    let mut times = plan::due(calendar, row.definition.missed, row.after_ms, now_ms);
    times.extend(calendar.next(row.after_ms));
    times.extend(calendar.times(now_ms).take(TICKS_AHEAD));
    times.sort_unstable();
    times.dedup();
    let ids = Vec::from_iter(times.iter().map(|time| tick_id(*time)));
    let ticks = jobs::find(queue.broker, queue.name(), ids, false).await;
    // A late tick also stands for the times since its own.
    if let Some(last_ms) = times.into_iter().rfind(|time| ticks.contains_key(&tick_id(*time))) {
        return Some(last_ms.max(now_ms));
    }
    // The unique key changes with the ids, so that waits for the end of the last job with the old.
    let last = row.last_job.as_ref()?;
    if row.definition.overlap != Overlap::Skip
        || last.message_id != template::job_id(name, last.tick)
    {
        return None;
    }
    let target = jobs::target(queue, &row.definition);
    let states = jobs::find(queue.broker, target, vec![last.message_id.clone()], false).await;
    if states.values().all(|state| state.has_ended()) { None } else { Some(now_ms) }
}

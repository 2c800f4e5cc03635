//! The invariants of an outage, from what the workers and a status have shown.

use waybill_protocol::job::JobState;
use waybill_sidecar::http::wire::Job;

use super::schedule::{GONE_AFTER_MS, Kind, LEASE_MS, Role, Schedule, Worker};

/// Sidecars vouch at least this often, and a worker that is back is heard of within this time.
const REPORT_MS: i64 = 10_000;
/// Time for a sidecar to find a broker again, and for a receive to follow.
const SLACK_MS: i64 = 8_000;
/// A broker that has crashed may date its outage this much too early.
const UNNOTICED_MS: i64 = 24_000;

/// A further delivery of a job.
pub(super) struct Redelivery<'a> {
    pub(super) job: String,
    pub(super) to: &'a Worker,
    pub(super) at: i64,
}

/// Returns the invariant that the job of `owner` has broken. `status` is that at the end.
pub(super) fn judge(
    schedule: &Schedule,
    owner: &Worker,
    again: Option<&Redelivery<'_>>,
    status: &Job,
) -> Option<String> {
    let (name, Job { state, attempts, .. }) = (&owner.name, status);
    if let Some(Redelivery { to, at, .. }) = again {
        let broken = match (owner.role, to.role) {
            (Role::Dies, _) => (*at > due(schedule, owner)).then_some("Dead"),
            (_, Role::Joins) => (!is_missed(schedule, owner, *at)).then_some("Kept"),
            _ => Some("Together"),
        };
        return broken.map(|it| format!("{it}: {} begins the job of {name} at {at} ms", to.name));
    }
    let (invariant, holds) = match owner.role {
        Role::Dies => ("Dead", *state == JobState::Failed && schedule.retries == 0),
        Role::Finishes => ("Finished", *state == JobState::Succeeded),
        _ => ("Kept", *state == JobState::Running),
    };
    (!holds || *attempts != 1)
        .then(|| format!("{invariant}: the job of {name} is {state:?} at attempt {attempts}"))
}

/// Returns whether a worker outlives the outage with a job that no newcomer asks for.
pub(super) fn cannot_fail(schedule: &Schedule, worker: &Worker) -> bool {
    matches!(worker.role, Role::Works | Role::Finishes)
        && schedule.workers.iter().all(|it| it.role != Role::Joins)
}

/// Returns whether a living worker has been away for long enough to look dead, and is not back.
fn is_missed(schedule: &Schedule, worker: &Worker, at: i64) -> bool {
    let Some((gone, back)) = schedule.sidecar else { return false };
    let heard = (back + worker.pause_ms).max(schedule.span().1) + REPORT_MS;
    (gone - REPORT_MS + GONE_AFTER_MS..=heard).contains(&at)
}

/// Returns the time by which a dead worker's job has begun again.
fn due(schedule: &Schedule, dead: &Worker) -> i64 {
    let (died, over) = schedule.span();
    let patience_ms = if dead.kind == Kind::Http { LEASE_MS + UNNOTICED_MS } else { GONE_AFTER_MS };
    let available = (schedule.broker.map_or(died, |(_, back)| back) + patience_ms).max(over);
    let has_newcomer = schedule.workers.iter().any(|it| it.role == Role::Joins);
    let Some((_, back)) = schedule.sidecar.filter(|_| !has_newcomer) else {
        return available + SLACK_MS;
    };
    // Only the workers that were cut off with it wait for it.
    let living = schedule.workers.iter().filter(|it| it.role != Role::Dies);
    let first = living.map(|it| back + it.pause_ms).min().unwrap_or(back).max(over);
    let awaited = match dead.kind {
        Kind::Http => over + patience_ms,
        kind => back + kind.pause_max_ms(back - died + UNNOTICED_MS),
    };
    available.max(first.max(awaited) + REPORT_MS) + SLACK_MS
}

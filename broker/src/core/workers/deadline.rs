//! How far an interruption moves the deadline of a lease.

use super::contact::Comeback;
use super::kind::{ADOPTION_MS, MANAGED_GRACE_MS, PLAIN_GRACE_MS, WorkerKind};
use crate::core::ledger::Lease;
use crate::rows::stranded::StrandedLease;

/// Deadlines are rounded up to this, so that most passes during an outage change nothing.
const STEP_MS: i64 = 1_000;

/// A reason why a lease could not be extended.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) enum Interruption<'a> {
    /// The broker has accepted no extension.
    Outage(Outage),
    /// The write of the delivery is slow. Its receiver can extend it only after the response, and
    /// counts its duration from then.
    SlowDelivery { invisible_ms: i64 },
    /// The worker's sidecar may be away, and the broker waits for the worker until this time.
    Silence { until_ms: i64 },
    /// The worker is back. The copy shows the lease as it was when the worker went away.
    Return(Comeback, &'a StrandedLease),
    /// The worker is away, but a request shows that this one job still runs.
    Work(&'a StrandedLease),
}

/// An outage of the broker, in lease time.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Outage {
    pub(in crate::core) since_ms: i64,
    /// The time up to which an earlier pass has moved the deadlines.
    pub(in crate::core) passed_ms: Option<i64>,
    /// A date that has gone back hides the outage, so the step stands in for its length.
    pub(in crate::core) hidden_ms: i64,
}

/// Returns the later deadline of a lease, or `None` if the interruption leaves it as it is.
///
/// `row` is `None` if the lease was a last attempt, and has become a dead letter.
pub(in crate::core) fn deadline(
    interruption: Interruption<'_>,
    row: Option<&Lease>,
    now_ms: i64,
) -> Option<i64> {
    let until_ms = match interruption {
        Interruption::Outage(outage) => {
            // The deadline of a released job is its retry delay, which an outage moves too.
            let lease = row?;
            return Some(after_outage(outage, lease, now_ms))
                .filter(|ms| *ms != lease.deadline_ms());
        }
        Interruption::SlowDelivery { invisible_ms } => {
            row.filter(|lease| lease.is_managed() || lease.client_chose_duration)?;
            now_ms + invisible_ms
        }
        // A worker that extends its own leases has chosen how long they last without it.
        Interruption::Silence { until_ms } => {
            row.filter(|lease| lease.is_adoptable())?;
            until_ms
        }
        Interruption::Return(comeback, copy) => after_return(comeback, copy, row)?,
        Interruption::Work(_) if row.is_some_and(|lease| lease.is_leased(now_ms)) => return None,
        Interruption::Work(copy) => (now_ms + copy.left_ms).max(original(copy).deadline_ms()),
    };
    let running = row.filter(|lease| !lease.is_released());
    let least_ms = running.map_or(now_ms, |lease| lease.deadline_ms().max(now_ms));
    Some(until_ms).filter(|ms| *ms > least_ms)
}

/// A lease keeps the time that it had left, and gets at least a grace period from now.
fn after_outage(outage: Outage, lease: &Lease, now_ms: i64) -> i64 {
    let old_ms = lease.deadline_ms();
    let lost_ms = now_ms - outage.passed_ms.unwrap_or(outage.since_ms).max(lease.pop_time_ms);
    let grace_ms = if lease.is_managed() { MANAGED_GRACE_MS } else { PLAIN_GRACE_MS };
    let grace_end_ms = (now_ms / STEP_MS + 1) * STEP_MS + grace_ms;
    // A quick restart must not hold back what is about to be redelivered.
    let added_max_ms = (now_ms - outage.since_ms).max(outage.hidden_ms).saturating_mul(2);
    old_ms + (grace_end_ms - old_ms).clamp(0, added_max_ms).max(lost_ms)
}

fn after_return(comeback: Comeback, copy: &StrandedLease, row: Option<&Lease>) -> Option<i64> {
    let before = original(copy);
    // A receive may announce the return, but only the next heartbeat lets the sidecar adopt.
    if before.is_adoptable() {
        return Some(comeback.back_ms + ADOPTION_MS);
    }
    let until_ms = match row {
        // A simple consumer fails a job by letting its lease expire, and a second expiry would show
        // the readers of the dead-letter topic a second letter.
        None if comeback.absence.kind == WorkerKind::Grpc => return None,
        Some(lease) if lease.is_released() => comeback.back_ms + copy.left_ms,
        _ => comeback.resumed_until_ms(copy.left_ms),
    };
    // After a reboot with an earlier date, the comeback may lie before the outage began.
    Some(until_ms.max(before.deadline_ms()))
}

fn original(copy: &StrandedLease) -> Lease {
    Lease::restore(copy.lease)
}

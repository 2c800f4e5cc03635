//! Decides whether a worker's request about its delivery still counts. Pure.

use waybill_protocol::internal::sessions::StopReason;
use waybill_protocol::job::JobOutcome;

use super::facts::{DeliveryFacts, End, Listing};
use crate::core::ledger::LeaseEvent;

/// A request about one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Request {
    /// RocketMQ's ack.
    Ack,
    /// A report. RocketMQ's request for a dead letter counts as the report of a failure.
    Report(JobOutcome),
    /// RocketMQ's change of the invisible duration.
    Change(LeaseEvent),
}

/// The answer to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Verdict {
    /// The request goes to the ledger.
    Apply,
    /// It succeeds without an effect, because its delivery has an outcome already.
    Repeat,
    /// It is a success that withdraws the job's dead letter.
    ReplaceEnd,
    /// It has no effect, and its worker should stop.
    TooLate(Refusal),
    /// The job has ended, and only its stored records can say more.
    NeedsRead,
}

/// Explains why a request is too late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// What has come first.
    pub obstacle: Obstacle,
    /// The reason why the worker should stop, as its session would be told.
    pub reason: StopReason,
}

/// The event that has come before a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The delivery's own outcome, or the stall timeout, has ended the delivery.
    EndOfDelivery,
    /// The job was delivered again.
    Redelivery,
    /// A reset has dropped the lease, or there never was one.
    Reset,
    /// The job has ended.
    EndOfJob,
    /// The job was cancelled or has expired, which is known before a report is examined.
    Cancellation,
}

impl Refusal {
    /// The answer to a report on a job whose note has its end.
    pub(in crate::core) const CANCELLED: Self =
        Self { obstacle: Obstacle::Cancellation, reason: StopReason::Cancelled };
}

/// Returns what becomes of a request.
#[inline]
pub(in crate::core) fn judge(facts: &DeliveryFacts, request: Request) -> Verdict {
    let outcome = match request {
        Request::Change(event) => return judge_change(facts, event),
        Request::Ack => JobOutcome::Succeed,
        Request::Report(outcome) => outcome,
    };
    // The first outcome of a delivery stands. A worker on a RocketMQ client reports through another
    // connection, and its listener then still has to return something, which must raise no error.
    if facts.has_reported {
        if outcome.ends_delivery() {
            return Verdict::Repeat;
        }
        return too_late(facts, Obstacle::EndOfDelivery);
    }
    if facts.is_latest {
        return Verdict::Apply;
    }
    if facts.job.lease.is_some() {
        if is_late_success(facts, request) || is_late_failure(facts, outcome) {
            return Verdict::Apply;
        }
        return too_late(facts, Obstacle::Redelivery);
    }
    if !facts.job.is_passed {
        return too_late(facts, Obstacle::Reset);
    }
    // With the rule for a redelivery above, this is the table "A late success" in the manual.
    match (facts.job.end, facts.listing) {
        (None, _) => Verdict::NeedsRead,
        _ if !outcome.ends_delivery() => too_late(facts, Obstacle::EndOfJob),
        (Some(End::Failed | End::Expired { .. }), _) if is_late_success(facts, request) => {
            Verdict::ReplaceEnd
        }
        (Some(_), Listing::Unlisted) => too_late(facts, Obstacle::EndOfJob),
        // A worker repeats an outcome whose answer was lost. If no record says whose outcome has
        // counted, a refusal might tell that worker that its accepted success was void.
        (Some(_), Listing::Listed | Listing::Unknown) => Verdict::Repeat,
    }
}

/// Returns whether a request is a success that counts although its lease is gone.
fn is_late_success(facts: &DeliveryFacts, request: Request) -> bool {
    match request {
        // A client may ack a handle that it has nacked, so the delivery must be known as late.
        Request::Ack => facts.is_late,
        Request::Report(JobOutcome::Succeed) => facts.is_late || facts.is_earlier,
        Request::Report(_) | Request::Change(_) => false,
    }
}

/// Returns whether a failure ends the delivery that has followed its own.
///
/// Without results, only a timeout makes a delivery late, and its worker keeps the last word. With
/// results, any lost lease does, and then only a success may overtake the next worker.
fn is_late_failure(facts: &DeliveryFacts, outcome: JobOutcome) -> bool {
    outcome == JobOutcome::Fail && facts.is_late && !facts.keeps_results
}

/// Finds the changes that would undo an outcome or a stall. The lease's state decides on the rest.
fn judge_change(facts: &DeliveryFacts, event: LeaseEvent) -> Verdict {
    use LeaseEvent::{Change, Extend, Interrupt, Nack, Refund, Renew, Reschedule, Snooze};
    let job = &facts.job;
    // The worker of a stalled job lives, so its renewals and extensions go on arriving.
    if facts.is_stalled
        && let Some(lease) = job.lease
        && lease.is_released()
    {
        let is_extension = matches!(event, Renew | Extend { .. } | Change { .. })
            || (event == Nack && lease.client_chose_duration);
        if is_extension {
            return too_late(facts, Obstacle::EndOfDelivery);
        }
    }
    match event {
        // An administrator or the broker may move the delay that an outcome has set.
        Reschedule | Refund => Verdict::Apply,
        Renew if facts.has_reported => too_late(facts, Obstacle::EndOfDelivery),
        // A listener may return a failure after its worker has reported the job's end. That end has
        // removed the note, so the group's setting has to stand in for it.
        Nack | Snooze | Interrupt | Change { .. } if job.lease.is_none() => {
            if facts.has_tokens && job.is_passed && job.end.is_none() {
                Verdict::Repeat
            } else {
                Verdict::Apply
            }
        }
        _ if facts.has_reported => Verdict::Repeat,
        _ => Verdict::Apply,
    }
}

#[cold]
fn too_late(facts: &DeliveryFacts, obstacle: Obstacle) -> Verdict {
    Verdict::TooLate(Refusal { obstacle, reason: stop_reason(facts) })
}

/// Returns why a job was taken from the worker of a delivery.
pub(in crate::core) fn stop_reason(facts: &DeliveryFacts) -> StopReason {
    match facts.job.end {
        _ if facts.is_timed_out => StopReason::Timeout,
        Some(End::Cancelled | End::Expired { is_noted: true }) => StopReason::Cancelled,
        _ => StopReason::Lost,
    }
}

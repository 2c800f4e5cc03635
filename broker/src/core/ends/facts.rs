//! What is known of a job and of one of its deliveries, whichever records it comes from. Pure.

use waybill_protocol::job::JobState;

use crate::core::ledger::Lease;
use crate::rows::note::JobNote;

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum End {
    Succeeded,
    /// A late success in a group without results, whose jobs never read as succeeded.
    Finished,
    Failed,
    Cancelled,
    Expired {
        /// Whether the job's note says so, which makes it count like a cancel.
        is_noted: bool,
    },
    /// A reset, a filter or retention has moved the group past the job.
    Skipped,
    /// The job goes on at another broker.
    Transferred,
    /// No record says how. That is the usual end of a success in a group without results.
    Unknown,
}

impl End {
    /// Returns the end that a row, a result or a dead letter states.
    pub(super) fn stated(state: JobState) -> Self {
        match state {
            JobState::Succeeded => Self::Succeeded,
            JobState::Failed => Self::Failed,
            JobState::Cancelled => Self::Cancelled,
            JobState::Expired => Self::Expired { is_noted: false },
            _ => Self::Finished,
        }
    }

    /// Returns the end in a job's note, if it has one.
    pub(in crate::core) fn noted(note: &JobNote) -> Option<Self> {
        match note.cancelled_ms {
            Some(_) if note.is_expired => Some(Self::Expired { is_noted: true }),
            Some(_) => Some(Self::Cancelled),
            None => None,
        }
    }

    pub(super) fn state(self) -> JobState {
        match self {
            Self::Succeeded => JobState::Succeeded,
            Self::Failed | Self::Skipped => JobState::Failed,
            Self::Cancelled => JobState::Cancelled,
            Self::Expired { .. } => JobState::Expired,
            Self::Finished | Self::Transferred | Self::Unknown => JobState::Finished,
        }
    }
}

/// What is known of a job in a message queue.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct JobFacts {
    /// Its row in the ledger, which names its latest delivery.
    pub(in crate::core) lease: Option<Lease>,
    /// Whether the group is past the job.
    pub(in crate::core) is_passed: bool,
    /// A job that is passed may have none here, until its stored records have been read.
    pub(in crate::core) end: Option<End>,
}

impl JobFacts {
    pub(in crate::core) fn unfinished(lease: Option<&Lease>) -> Self {
        Self { lease: lease.copied(), is_passed: false, end: None }
    }

    pub(in crate::core) fn passed(end: Option<End>) -> Self {
        Self { lease: None, is_passed: true, end }
    }
}

/// Returns the state of a job at the lease time `now_ms`.
pub(in crate::core) fn state(job: &JobFacts, now_ms: i64) -> JobState {
    if let Some(end) = job.end {
        return end.state();
    }
    match job.lease {
        _ if job.is_passed => JobState::Finished,
        Some(lease) if lease.is_leased(now_ms) => JobState::Running,
        Some(lease) if lease.is_released() && lease.is_live(now_ms) => JobState::Retrying,
        _ => JobState::Waiting,
    }
}

/// Whether the records of a job's end name a delivery among those whose outcomes were accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Listing {
    Listed,
    #[default]
    Unlisted,
    /// No record has such a list.
    Unknown,
}

/// What is known of one delivery, with its job and the settings of its group.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct DeliveryFacts {
    pub(in crate::core) job: JobFacts,
    pub(super) keeps_results: bool,
    /// Whether the group's RocketMQ clients may report through another connection.
    pub(super) has_tokens: bool,
    /// Whether the job's lease is that of this delivery, even if it has expired.
    pub(super) is_latest: bool,
    /// Whether the job's note has an outcome of this delivery.
    pub(super) has_reported: bool,
    /// Whether the delivery is known to have ended without its worker, who may still succeed.
    pub(super) is_late: bool,
    /// Whether it is one of the earlier deliveries that a group without results does not list.
    pub(super) is_earlier: bool,
    /// Whether the job timeout or the stall timeout has ended it.
    pub(in crate::core) is_timed_out: bool,
    pub(super) is_stalled: bool,
    pub(super) listing: Listing,
}

//! The kinds of workers, and the times that apply to them.

use waybill_protocol::internal::members::HEARTBEAT_PERIOD_MS;
use waybill_protocol::internal::sessions::is_session;

/// The normal interval between sweeps.
pub(super) const SWEEP_MS: i64 = 1_000;
/// After this silence, a sidecar has missed a heartbeat.
pub(in crate::core) const OVERDUE_MS: i64 = HEARTBEAT_PERIOD_MS + SWEEP_MS;
/// A sidecar adopts a lease from the response to a heartbeat. Two of them fall into this time,
/// which makes up for a lost response.
pub(in crate::core) const ADOPTION_MS: i64 = HEARTBEAT_PERIOD_MS * 5 / 2;
/// Time for a worker that has reconnected to make a call, and for its sidecar to adopt its leases.
pub(in crate::core) const RESUME_MS: i64 = 10_000;
/// After the broker's outage: time for a sidecar to find the broker again and renew a lease, or for
/// the next sidecar to adopt it.
pub(in crate::core) const MANAGED_GRACE_MS: i64 = 30_000;
/// After the broker's outage: time for a worker to repeat its own extension or ack.
pub(super) const PLAIN_GRACE_MS: i64 = 5_000;
/// gRPC's longest pause between two tries to connect, with its jitter.
pub(super) const RECONNECT_PAUSE_MAX_MS: i64 = 144_000;
/// The time after which a worker is taken to be gone for good.
pub(super) const DAY_MS: i64 = 24 * 3_600_000;

/// The way in which a worker talks to its sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkerKind {
    /// A library or another HTTP worker with a session.
    Session,
    /// `waybill work`.
    Work,
    /// One of RocketMQ's clients.
    Grpc,
    /// An HTTP worker without a session, which connects when it has a call to make.
    Polling,
}

/// The times in which the kinds differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Times {
    /// The longest pause between two tries to reach a sidecar. `None` if the worker does not try.
    pub(super) reconnect_pause_max_ms: Option<i64>,
    /// How long a worker that its own sidecar has lost can get its jobs back.
    pub(super) return_after_loss_ms: i64,
    /// The most time that a lease which the worker extends itself gets back after an outage.
    pub(super) left_max_ms: i64,
}

impl WorkerKind {
    /// Goes by the ids that `waybill work` and the sidecar's HTTP calls make. The id is all that a
    /// broker stores of a worker.
    pub(crate) fn of(id: &str) -> Self {
        if id.split('@').nth(1) == Some("http") {
            Self::Polling
        } else if is_session(id) {
            Self::Session
        } else if id.split('@').any(|part| part == "waybill-work") {
            Self::Work
        } else {
            Self::Grpc
        }
    }

    pub(super) fn times(self) -> Times {
        let prompt = Times {
            reconnect_pause_max_ms: Some(0),
            return_after_loss_ms: DAY_MS,
            left_max_ms: i64::MAX,
        };
        match self {
            Self::Session | Self::Work => prompt,
            // These clients drop an ack after some minutes. The next sidecar would renew the lease
            // of that finished job up to the job timeout.
            Self::Grpc => Times {
                reconnect_pause_max_ms: Some(RECONNECT_PAUSE_MAX_MS),
                return_after_loss_ms: 240_000,
                ..prompt
            },
            // A new process may use a dead one's name, and would then hold its jobs back.
            Self::Polling => Times { reconnect_pause_max_ms: None, left_max_ms: 120_000, ..prompt },
        }
    }

    /// Returns the time in which the worker is back after its sidecar was away for `outage_ms`.
    pub(super) fn reconnect_ms(self, outage_ms: i64) -> i64 {
        let Some(pause_max_ms) = self.times().reconnect_pause_max_ms else { return 0 };
        // gRPC's pauses grow by 1.6 with a jitter of a fifth, so each is below 3/4 of those before.
        let pause_ms = (outage_ms / 4 * 3).min(pause_max_ms);
        (pause_ms + RESUME_MS).min(outage_ms.saturating_mul(2))
    }

    /// Returns whether the worker may keep jobs in a buffer before it begins them.
    pub(in crate::core) fn may_buffer(self) -> bool {
        matches!(self, Self::Grpc | Self::Polling)
    }
}

/// Returns the host or pod of a worker, with which every kind begins its id.
pub(in crate::core) fn host_of(id: &str) -> &str {
    id.split('@').next().unwrap_or_default()
}

/// A request that suggests that a delivery's worker lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignOfWork {
    /// A sidecar renews the lease.
    Renewal,
    /// The job reports on itself.
    Report,
    /// The worker checks or extends the lease.
    Call,
    /// The worker ends the delivery.
    End,
}

impl SignOfWork {
    /// Returns whether the sign outweighs a sidecar's report that it has lost such a worker.
    pub(super) fn disproves_death_of(self, kind: WorkerKind) -> bool {
        match self {
            Self::Renewal => false,
            // A program or a handler can outlive its `waybill work`.
            Self::Report => kind == WorkerKind::Session,
            Self::Call | Self::End => true,
        }
    }
}

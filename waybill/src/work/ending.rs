//! The end of a job, whether a program or a handler has run it.

use std::time::Duration;

use bytes::Bytes;
use waybill_protocol::job::RESULT_BYTES_MAX;

/// How much of a job's own output its error has.
pub(super) const ERROR_BYTES: usize = 2_048;

/// What becomes of a job's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It is acknowledged.
    Succeeded,
    /// The attempt counts. The next one follows after this time, or else the group's delay.
    Failed(Option<Duration>),
    /// It is dead-lettered at once.
    FailedForGood,
    /// Like `Failed`, but the attempt does not count.
    Snoozed(Option<Duration>),
    /// It is released, and the attempt does not count.
    Released,
    /// Like `Released`, for a job that has begun and may have caused its own interruption.
    Interrupted,
    /// Like `Released`, for one of several jobs with which the handler has died or was blocked.
    Crashed,
}

/// A reason to expect that the next jobs would fail too, and use up the backlog's attempts.
///
/// The broker notices a worker that fails beside sound ones. These reasons may apply to all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// A script lacks a command.
    MissingCommand,
    /// The handler rejects the path, the method or the credentials.
    WrongRequest,
    /// A proxy cannot reach the application.
    BadGateway,
    /// The handler has dropped several requests. A broker does not count those as failures.
    Crash,
    /// The handler is overloaded, perhaps for a time that it has named.
    Overload(Option<Duration>),
    /// The handler accepts no connection, is blocked, or says that it is not ready.
    NotReady,
    /// The group would reject the job's result.
    NoResults,
    /// No check of the lease was answered within `--offline-timeout`.
    Offline,
    /// The server rejects those checks.
    NoLeaseChecks,
}

impl Trouble {
    /// Returns whether a single job can cause it too, as a deleted record causes a 404.
    pub(super) fn is_ambiguous(self) -> bool {
        matches!(self, Self::MissingCommand | Self::WrongRequest | Self::BadGateway | Self::Crash)
    }
}

/// All that the worker learns from a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ending {
    pub(super) outcome: Outcome,
    pub(super) error: Option<String>,
    pub(super) result: Option<Bytes>,
    pub(super) trouble: Option<Trouble>,
}

impl Ending {
    pub(super) fn new(outcome: Outcome) -> Self {
        Self { outcome, error: None, result: None, trouble: None }
    }

    /// Returns an ending whose error is the job's own `output`, followed by the worker's `reason`.
    pub(super) fn with_error(outcome: Outcome, output: &str, reason: &str) -> Self {
        let error = format!("{output}\n({reason})").trim_start().to_owned();
        Self { error: Some(error), ..Self::new(outcome) }
    }

    pub(super) fn success(result: Option<Bytes>) -> Self {
        Self { result, ..Self::new(Outcome::Succeeded) }
    }
}

/// Returns the reason why a result cannot be stored. A retry would only produce it again.
pub(super) fn oversize(result: &[u8]) -> Option<String> {
    (result.len() > RESULT_BYTES_MAX).then(|| {
        format!("the result exceeds {RESULT_BYTES_MAX} bytes; store the data elsewhere and name it")
    })
}

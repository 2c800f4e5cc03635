//! What a worker says about its job, and the bodies of REPORT_JOBS.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::remoting::JsonBody;

/// The most bytes of a checkpoint.
pub const CHECKPOINT_BYTES_MAX: usize = 8 * 1024;
/// The most bytes of [`Progress::text`].
pub const PROGRESS_TEXT_BYTES_MAX: usize = 256;
/// The most bytes of a result. A lower `maxMessageSize` of the broker applies too.
pub const RESULT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// What becomes of a delivery. The first of `Succeed`, `Fail`, `Retry` and `Snooze` stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum JobOutcome {
    /// The work goes on, and the lease stays as it is.
    #[default]
    Continue,
    /// The work goes on until a new deadline.
    Extend {
        /// The new invisible duration, from now.
        invisible_ms: i64,
    },
    /// The job has succeeded.
    Succeed,
    /// The job has failed for good, and becomes a dead letter at once.
    Fail,
    /// The attempt has failed.
    Retry {
        /// The time until the redelivery; by default the group's delay for the attempt.
        delay_ms: Option<i64>,
    },
    /// The job is put off. That changes neither its attempt nor later delays.
    Snooze {
        /// As for `Retry`.
        delay_ms: Option<i64>,
    },
}

impl JobOutcome {
    /// Returns whether the worker is done with the delivery.
    #[must_use]
    pub fn ends_delivery(self) -> bool {
        !matches!(self, Self::Continue | Self::Extend { .. })
    }

    /// Returns the duration that the worker has named.
    #[must_use]
    pub fn duration_ms(self) -> Option<i64> {
        match self {
            Self::Extend { invisible_ms } => Some(invisible_ms),
            Self::Retry { delay_ms } | Self::Snooze { delay_ms } => delay_ms,
            Self::Continue | Self::Succeed | Self::Fail => None,
        }
    }
}

/// How far a running job is. Brokers keep it in memory, until the delivery ends.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// From 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fraction: Option<f64>,
    /// One line.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub text: String,
}

/// One statement of a worker. It takes effect as a whole or not at all.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Report {
    /// What becomes of the delivery.
    pub outcome: JobOutcome,
    /// Why the attempt has failed. A long one is [shortened](super::shorten_error).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The text for later deliveries. An empty one removes the checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// How far the job is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The body of the result, with `Succeed` or `Fail` in a group that keeps results.
    #[serde(skip_serializing_if = "Option::is_none", with = "super::base64_bytes")]
    pub result: Option<Bytes>,
}

/// The reason why a [`Report`] is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant explains it")]
pub enum ReportError {
    #[error(
        "the checkpoint has {0} bytes, the limit is {max}; store the data elsewhere and name it",
        max = CHECKPOINT_BYTES_MAX
    )]
    CheckpointTooLarge(usize),
    #[error("a checkpoint cannot contain the bytes 0, 1 and 2; encode it, as with base64")]
    CheckpointNotText,
    #[error(
        "the result has {bytes} bytes, the limit is {max}; store the data elsewhere and name it"
    )]
    ResultTooLarge { bytes: usize, max: usize },
    #[error("only a job that succeeds or fails for good has a result")]
    ResultWithoutEnd,
    #[error("the fraction of a progress must be from 0 to 1")]
    Fraction,
    #[error(
        "the text of a progress must be one line of at most {max} bytes",
        max = PROGRESS_TEXT_BYTES_MAX
    )]
    ProgressText,
}

impl From<JobOutcome> for Report {
    fn from(outcome: JobOutcome) -> Self {
        Self { outcome, ..Self::default() }
    }
}

impl Report {
    /// Checks the rules that depend on no setting.
    ///
    /// # Errors
    /// The first rule that the report breaks.
    pub fn check(&self) -> Result<(), ReportError> {
        if let Some(checkpoint) = &self.checkpoint {
            if checkpoint.len() > CHECKPOINT_BYTES_MAX {
                return Err(ReportError::CheckpointTooLarge(checkpoint.len()));
            }
            // These end a variable of the environment, or a property.
            if checkpoint.bytes().any(|byte| byte <= 2) {
                return Err(ReportError::CheckpointNotText);
            }
        }
        if let Some(Progress { fraction, text }) = &self.progress {
            if fraction.is_some_and(|fraction| !(0.0..=1.0).contains(&fraction)) {
                return Err(ReportError::Fraction);
            }
            if text.len() > PROGRESS_TEXT_BYTES_MAX || text.contains(char::is_control) {
                return Err(ReportError::ProgressText);
            }
        }
        let Some(result) = &self.result else { return Ok(()) };
        if !matches!(self.outcome, JobOutcome::Succeed | JobOutcome::Fail) {
            return Err(ReportError::ResultWithoutEnd);
        }
        if result.len() > RESULT_BYTES_MAX {
            return Err(ReportError::ResultTooLarge { bytes: result.len(), max: RESULT_BYTES_MAX });
        }
        Ok(())
    }

    /// Returns the bytes of error, checkpoint and result.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.error.as_ref().map_or(0, String::len)
            + self.checkpoint.as_ref().map_or(0, String::len)
            + self.result.as_ref().map_or(0, Bytes::len)
    }
}

/// A report with its delivery.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReportEntry {
    /// The queue of the message.
    pub queue_id: u32,
    /// Its offset.
    pub offset: u64,
    /// The pop time of the delivery.
    pub pop_time: i64,
    /// The report.
    pub report: Report,
}

/// The body of REPORT_JOBS.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ReportBatch {
    /// The reports, which take effect in this order.
    pub entries: Vec<ReportEntry>,
}

/// The answer to one report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReportAnswer {
    /// A response code. NO_MESSAGE means that the lease is lost.
    pub code: i32,
    /// The reason of a rejection.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub remark: String,
    /// The invisible duration from the pop time, if the report has left the job unfinished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invisible_time: Option<i64>,
    /// The same deadline in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
}

/// The body of the response to REPORT_JOBS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportAnswers {
    /// One answer for each report.
    pub entries: Vec<ReportAnswer>,
}

impl JsonBody for ReportBatch {}
impl JsonBody for ReportAnswers {}

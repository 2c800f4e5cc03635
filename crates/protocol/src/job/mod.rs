//! The life of a job: what its worker reports, and what callers learn. A Waybill extension.
//!
//! A job is one message in one consumer group.

mod errors;
mod record;
mod report;
pub mod results;
mod status;
mod token;

pub use errors::{ERROR_BYTES_MAX, error_line, shorten_error, without_ansi};
pub use record::{
    Attempt, AwaitedJoin, JobJoins, JobRecord, JoinOutline, SKIPPED, UNKNOWN, WITH_MESSAGE,
    WITH_TENANT,
};
pub use report::{
    CHECKPOINT_BYTES_MAX, JobOutcome, PROGRESS_TEXT_BYTES_MAX, Progress, RESULT_BYTES_MAX, Report,
    ReportAnswer, ReportAnswers, ReportBatch, ReportEntry, ReportError,
};
pub use status::{JobList, JobName, JobState, JobStatus, LIST_MAX, WAIT_MS_MAX, status_request};
pub use token::{DeliveryToken, TokenError};

/// The user property with a [`DeliveryToken`], in groups that ask for it.
pub const DELIVERY: &str = "WAYBILL_DELIVERY";
/// The user property with the last checkpoint of an earlier delivery.
pub const CHECKPOINT: &str = "WAYBILL_CHECKPOINT";
/// The property of a dead letter that had attempts left: [`FAILED_FOR_GOOD`] or `expired`.
pub const CAUSE: &str = "WAYBILL_CAUSE";
/// The [`CAUSE`] after [`JobOutcome::Fail`].
pub const FAILED_FOR_GOOD: &str = "failed for good";
/// The header and the user property with a W3C trace context.
pub const TRACEPARENT: &str = "traceparent";
/// The header and the user property with the vendors' part of that context.
pub const TRACESTATE: &str = "tracestate";

/// Optional bytes as a string of JSON.
mod base64_bytes {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(it: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
        it.as_ref().map(|bytes| BASE64_STANDARD.encode(bytes)).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Bytes>, D::Error> {
        let Some(text) = Option::<String>::deserialize(from)? else { return Ok(None) };
        let bytes = BASE64_STANDARD.decode(text).map_err(serde::de::Error::custom)?;
        Ok(Some(bytes.into()))
    }
}

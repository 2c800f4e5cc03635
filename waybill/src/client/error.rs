//! Errors of gRPC calls, named by their API codes.

use waybill_protocol::grpc::v2;
use waybill_protocol::job::results;

use crate::failure::{Cause, Failure};

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The server responded with an API error code.
    Refused { code: i32, message: String },
    /// The call itself failed.
    Transport { code: tonic::Code, message: String },
}

impl CallError {
    /// The connection failed, or the server does not speak gRPC.
    pub(super) fn unavailable(reason: impl ToString) -> Self {
        Self::Transport { code: tonic::Code::Unavailable, message: reason.to_string() }
    }

    /// The response did not come in time.
    pub(super) fn late() -> Self {
        tonic::Status::cancelled("Timeout expired").into()
    }

    /// Returns the text of the error, without its code.
    pub(crate) fn message(&self) -> &str {
        let (Self::Refused { message, .. } | Self::Transport { message, .. }) = self;
        message
    }

    /// Whether a receive was refused because its group is paused. Only the text, which is Apache's,
    /// tells that from a lack of rights.
    pub(crate) fn is_paused(&self) -> bool {
        self.is(v2::Code::Forbidden) && self.message().contains("subscription group no permission")
    }

    /// Whether the server is away or overloaded, so that the same call may succeed later.
    pub(crate) fn is_outage(&self) -> bool {
        use tonic::Code::{DataLoss, InvalidArgument, Unimplemented};
        match self {
            Self::Transport { code, .. } => {
                !matches!(code, DataLoss | InvalidArgument | Unimplemented)
            }
            Self::Refused { .. } => {
                self.is(v2::Code::TooManyRequests) || self.is(v2::Code::RequestTimeout)
            }
        }
    }

    /// Whether a result exceeds a limit. A broker's own limit shows only in the text.
    pub(crate) fn is_too_large(&self) -> bool {
        self.is(v2::Code::PayloadTooLarge) || self.message().contains("the result has ")
    }

    /// Whether the server answered with this code.
    pub(crate) fn is(&self, wanted: v2::Code) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == i32::from(wanted))
    }

    /// Returns a short name for the kind of error: `TOPIC_NOT_FOUND`, `gRPC Unavailable`.
    pub(crate) fn label(&self) -> String {
        match self {
            Self::Refused { code, .. } => v2::Code::try_from(*code)
                .map_or_else(|_unknown| code.to_string(), |code| code.as_str_name().to_owned()),
            Self::Transport { code, .. } => format!("gRPC {code:?}"),
        }
    }
}

impl From<tonic::Status> for CallError {
    fn from(status: tonic::Status) -> Self {
        Self::Transport { code: status.code(), message: status.message().to_owned() }
    }
}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> Self {
        let message = error.to_string();
        match tonic::Status::from(error).code() {
            // tonic reports broken connections under these codes.
            tonic::Code::Unknown | tonic::Code::Internal => Self::unavailable(message),
            code => Self::Transport { code, message },
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        let label = error.label();
        match &error {
            CallError::Refused { code, message } => {
                let mut failure = Self::failed(format!("{label}: {message}"));
                if error.is(v2::Code::TopicNotFound) && message.contains(results::PREFIX) {
                    return failure.hint("waybill group update <GROUP> --results on");
                }
                if error.is(v2::Code::TopicNotFound) || error.is(v2::Code::ConsumerGroupNotFound) {
                    failure = failure.caused_by(Cause::UnknownName(None));
                } else if error.is(v2::Code::MessagePropertyConflictWithType) {
                    failure = failure.caused_by(Cause::TypeConflict);
                }
                match v2::Code::try_from(*code).ok().and_then(remedy) {
                    Some(remedy) => failure.hint(remedy),
                    None => failure,
                }
            }
            CallError::Transport { code, message } => {
                let text = format!("{label}: {message}");
                match code {
                    tonic::Code::Unimplemented => Self::failed(text)
                        .hint("a newer server: this one does not support the call"),
                    tonic::Code::Unavailable
                    | tonic::Code::DeadlineExceeded
                    | tonic::Code::Cancelled => Self::unavailable(text)
                        .hint("the server may be starting, overloaded or gone: see its log"),
                    _other => Self::failed(text),
                }
            }
        }
    }
}

/// Returns advice for an error code, if there is any.
fn remedy(code: v2::Code) -> Option<&'static str> {
    Some(match code {
        v2::Code::TopicNotFound => "waybill topic create <TOPIC>",
        v2::Code::ConsumerGroupNotFound => "waybill group create <GROUP>",
        v2::Code::IllegalInvisibleTime => "--invisible between 10s and 12h",
        v2::Code::InvalidReceiptHandle => {
            "receive the message again: its lease has expired, or it was redelivered"
        }
        v2::Code::MessagePropertyConflictWithType => {
            "waybill topic update <TOPIC> --type with the message's type; --type priority \
             --default-priority 0 takes plain messages, --delay and --priority, behind a \
             sidecar of 0.3.0 or newer"
        }
        v2::Code::IllegalDeliveryTime => {
            "a shorter delay, or raise maxDelayTimeMills of the sidecar (--sidecar-config) and \
             timerMaxDelaySec of the broker"
        }
        v2::Code::TooManyRequests => "again a little later: the server is overloaded",
        v2::Code::ProxyTimeout | v2::Code::MasterPersistenceTimeout => {
            "again: the broker did not answer in time, but the request may have succeeded"
        }
        _other => return None,
    })
}

/// Fails if the status is missing, or is neither OK nor MULTIPLE_RESULTS.
pub(super) fn check(status: Option<v2::Status>) -> Result<(), CallError> {
    let v2::Status { code, message } = status.unwrap_or_default();
    if code == i32::from(v2::Code::Ok) || code == i32::from(v2::Code::MultipleResults) {
        return Ok(());
    }
    Err(CallError::Refused { code, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: i32) -> Option<v2::Status> {
        Some(v2::Status { code, message: "said".into() })
    }

    #[test]
    fn only_ok_and_multiple_results_pass() {
        assert_eq!(check(status(20000)), Ok(()));
        assert_eq!(check(status(30000)), Ok(()));
        let error = check(status(40402)).expect_err("refused");
        assert!(error.is(v2::Code::TopicNotFound));
        assert_eq!(error.label(), "TOPIC_NOT_FOUND");
        assert_eq!(check(status(12345)).expect_err("unknown").label(), "12345");
        assert!(check(None).is_err(), "no status is no success");
    }

    #[test]
    fn a_refusal_reports_what_to_do() {
        let failure = Failure::from(check(status(40402)).expect_err("refused"));
        assert_eq!(
            failure,
            Failure::failed("TOPIC_NOT_FOUND: said")
                .caused_by(Cause::UnknownName(None))
                .hint("waybill topic create <TOPIC>")
        );
    }

    #[test]
    fn a_missing_result_topic_comes_with_its_group() {
        let message = "topic %RESULT%g does not exist".to_owned();
        let wanted = Failure::failed(format!("TOPIC_NOT_FOUND: {message}"))
            .hint("waybill group update <GROUP> --results on");
        assert_eq!(Failure::from(CallError::Refused { code: 40402, message }), wanted);
    }

    #[test]
    fn a_type_conflict_does_not_advise_mixed_which_rejects_priorities() {
        let advice = remedy(v2::Code::MessagePropertyConflictWithType).expect("advice");
        assert!(advice.contains("--priority") && !advice.contains("mixed"), "{advice}");
    }

    #[test]
    fn a_reset_keeps_its_grpc_code_unless_that_says_nothing() {
        let label = |reason| CallError::from(h2::Error::from(reason)).label();
        assert_eq!(label(h2::Reason::ENHANCE_YOUR_CALM), "gRPC ResourceExhausted");
        assert_eq!(label(h2::Reason::PROTOCOL_ERROR), "gRPC Unavailable");
    }

    #[test]
    fn a_missing_server_is_unavailable() {
        let failure = Failure::from(CallError::from(tonic::Status::unavailable("closed")));
        assert!(matches!(failure, f if f == Failure::unavailable("gRPC Unavailable: closed")
            .hint("the server may be starting, overloaded or gone: see its log")));
    }
}

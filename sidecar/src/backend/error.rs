//! Errors of broker requests, and their mapping from remoting response codes.

use waybill_net::remoting::TransportError;
use waybill_protocol::internal::unfinished::TOPIC_FULL;
use waybill_protocol::remoting::{Command, codes::response};

use super::types::LeaseRef;

/// A failed broker request.
///
/// Each adapter maps these to its own codes, so higher layers never see a remoting code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No name server and no broker knows the topic.
    #[error("topic {0} does not exist")]
    TopicNotFound(String),
    /// A broker does not know the consumer group and may not create it. The text names the group,
    /// and the broker if that is known.
    #[error("consumer group {0} does not exist")]
    GroupNotFound(String),
    /// The handle names no live delivery: it is expired, outdated, from another broker or
    /// malformed.
    #[error("receipt handle is not valid: {0}")]
    InvalidReceiptHandle(String),
    /// The topic, the group or the broker does not permit the operation.
    #[error("not permitted: {0}")]
    NoPermission(String),
    /// The broker is overloaded; a later retry may succeed.
    #[error("broker is busy: {0}")]
    Busy(String),
    /// The request timed out. The broker may or may not have applied it.
    #[error("no answer from the broker in time")]
    Timeout,
    /// The broker does not support this request.
    #[error("the broker does not support this request")]
    NotSupported,
    /// The broker rejected the content of the request.
    #[error("refused by the broker: {0}")]
    Illegal(String),
    /// The due time exceeds the broker's maximum delay.
    #[error("refused by the broker: {0}")]
    DeliveryTooFar(String),
    /// The operation is no longer possible for this message.
    #[error("refused by the broker: {0}")]
    TooLate(String),
    /// There is no such message.
    #[error("{0}")]
    MessageNotFound(String),
    /// The filter expression cannot be parsed.
    #[error("illegal filter expression: {0}")]
    IllegalFilter(String),
    /// The broker cannot be reached or is shutting down; another one, or the same one later, may
    /// answer.
    #[error("broker is not available: {0}")]
    Unavailable(String),
    /// Like [`Self::Unavailable`], for a broker that has gone silent without closing its connection.
    #[error("broker is not available: {0}")]
    Silent(String),
    /// The topic has reached a bound, or its share of the space. Nothing was stored.
    #[error("{0}")]
    TopicFull(String),
    /// The parent has as many lite topics as it may.
    #[error("{0}")]
    LiteTopicQuota(String),
    /// The client or its group has as many lite subscriptions as it may.
    #[error("{0}")]
    LiteSubscriptionQuota(String),
    /// No route names this broker.
    #[error("unknown broker {0}")]
    UnknownBroker(String),
    /// Any other answer.
    #[error("broker answered {code}: {remark}")]
    Other {
        /// The remoting response code.
        code: i32,
        /// The broker's remark, possibly empty.
        remark: String,
    },
}

impl BackendError {
    /// Returns the error for an entry that is missing from a batch response.
    pub(super) fn unanswered_entry() -> Self {
        Self::Other {
            code: response::SYSTEM_ERROR,
            remark: "the broker did not answer for this entry".to_owned(),
        }
    }

    /// Returns whether a retry, on this broker or another, may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Busy(_)
                | Self::Timeout
                | Self::Unavailable(_)
                | Self::Silent(_)
                | Self::TopicFull(_)
                | Self::Other { code: response::SYSTEM_ERROR, .. }
        )
    }
}

/// The subject of a request, needed because a response code's meaning depends on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    /// The topic to report in `TopicNotFound`.
    pub(crate) topic: &'a str,
    /// The consumer group to report in `GroupNotFound`.
    pub(crate) group: &'a str,
    /// The request carried a receipt handle, so "no such message" means the handle is bad.
    pub(crate) by_handle: bool,
}

impl<'a> Subject<'a> {
    /// A request about a topic.
    pub(crate) fn topic(topic: &'a str) -> Self {
        Self { topic, group: "", by_handle: false }
    }

    /// A request that carries a receipt handle.
    pub(super) fn handle(lease: &'a LeaseRef) -> Self {
        Self { topic: &lease.topic, group: &lease.group, by_handle: true }
    }
}

/// Converts a failed response to an error.
pub(crate) fn from_response(answer: &Command, subject: Subject<'_>) -> BackendError {
    let remark = answer.remark.as_deref().unwrap_or_default();
    if answer.ext.get(TOPIC_FULL).is_some() {
        return BackendError::TopicFull(remark.to_owned());
    }
    from_code(answer.code, remark, subject)
}

/// Converts the code of a failed batch entry to an error. Entries carry no remark.
pub(crate) fn from_entry(code: i32, subject: Subject<'_>) -> BackendError {
    let remark = match code {
        response::NO_MESSAGE => "it names no live delivery",
        _ => "the broker rejected this entry",
    };
    from_code(code, remark, subject)
}

/// The prefix of the remark with which Waybill and Apache brokers reject an excessive delay.
const TIMER_REFUSES: &str = "timer message illegal";

/// The table of remoting response codes: the only one in this crate.
fn from_code(code: i32, text: &str, subject: Subject<'_>) -> BackendError {
    let remark = || text.to_owned();
    match code {
        response::SYSTEM_BUSY | response::FLOW_CONTROL => BackendError::Busy(remark()),
        response::REQUEST_CODE_NOT_SUPPORTED => BackendError::NotSupported,
        response::SERVICE_NOT_AVAILABLE | response::GO_AWAY => BackendError::Unavailable(remark()),
        // Without this explanation, a client would suspect its own credentials.
        response::NO_PERMISSION if remark().contains("access key") => {
            let cause = "the broker rejects the sidecar; check its brokerCredentialsPath";
            BackendError::NoPermission(format!("{} ({cause})", remark()))
        }
        response::NO_PERMISSION => BackendError::NoPermission(remark()),
        response::TOPIC_NOT_EXIST => BackendError::TopicNotFound(subject.topic.to_owned()),
        response::SUBSCRIPTION_GROUP_NOT_EXIST => {
            let broker = text.rfind(" on broker ").and_then(|at| text.get(at..));
            BackendError::GroupNotFound([subject.group, broker.unwrap_or_default()].concat())
        }
        response::LMQ_QUOTA_EXCEEDED => BackendError::LiteTopicQuota(remark()),
        response::LITE_SUBSCRIPTION_QUOTA_EXCEEDED => BackendError::LiteSubscriptionQuota(remark()),
        response::SUBSCRIPTION_PARSE_FAILED => BackendError::IllegalFilter(remark()),
        response::NO_MESSAGE | response::MESSAGE_ILLEGAL if subject.by_handle => {
            BackendError::InvalidReceiptHandle(remark())
        }
        response::MESSAGE_ILLEGAL if text.starts_with(TIMER_REFUSES) => {
            BackendError::DeliveryTooFar(remark())
        }
        response::MESSAGE_ILLEGAL | response::INVALID_PARAMETER | response::ILLEGAL_OPERATION => {
            BackendError::Illegal(remark())
        }
        code => BackendError::Other { code, remark: remark() },
    }
}

impl From<TransportError> for BackendError {
    fn from(error: TransportError) -> Self {
        match error {
            TransportError::Timeout => Self::Timeout,
            TransportError::Overloaded => Self::Busy(error.to_string()),
            TransportError::Silent(_) => Self::Silent(error.to_string()),
            TransportError::Connection(_) | TransportError::Unreachable(_) => {
                Self::Unavailable(error.to_string())
            }
        }
    }
}

/// Returns the error for a response that violates the protocol.
pub(super) fn unreadable(error: impl std::fmt::Display) -> BackendError {
    BackendError::Other {
        code: response::SYSTEM_ERROR,
        remark: format!("the broker's answer cannot be read: {error}"),
    }
}

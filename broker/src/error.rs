//! Request errors and their remoting response codes.

use waybill_ops::config::Invalid;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::shell::quote;
use waybill_protocol::internal::turns::GAVE_WAY;
use waybill_protocol::internal::unfinished::TOPIC_FULL;
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::codes::{own_response, response};
use waybill_protocol::remoting::{Command, ENDS_TURN, SLOT_EPOCH};
use waybill_schedule::Shortfall;
use waybill_store::StoreError;

/// Tools find a group by its retry topic, so a mistyped group shows as a missing topic.
fn missing_topic(name: &str) -> String {
    let remedy = match name.starts_with(RETRY_PREFIX) {
        true => "check the name of its consumer group (waybill group list)".to_owned(),
        false => {
            let name = quote(name);
            format!("create it first (waybill topic create {name}) or set autoCreateTopicEnable")
        }
    };
    format!("topic[{name}] not exist, {remedy}")
}

/// The reason why a request was rejected or failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BrokerError {
    /// The topic does not exist here.
    #[error("{}", missing_topic(.0))]
    TopicNotFound(String),
    /// The consumer group does not exist here.
    #[error(
        "subscription group[{0}] not exist, create it first (waybill group create {quoted}) or \
         set autoCreateSubscriptionGroup",
        quoted = quote(.0)
    )]
    GroupNotFound(String),
    /// The broker, topic or group forbids the operation.
    #[error("{0}")]
    NoPermission(String),
    /// A parameter is missing, malformed or out of range.
    #[error("{0}")]
    InvalidParameter(String),
    /// The message or batch is invalid and was rejected as a whole.
    #[error("{0}")]
    Illegal(String),
    /// The operation does not apply to this message, or no longer does.
    #[error("{0}")]
    IllegalOperation(String),
    /// The receipt handle does not name a live delivery.
    #[error("the receipt handle names no live delivery: {0}")]
    StaleHandle(String),
    /// A conditional deletion found messages in the topic.
    #[error("topic[{0}] has messages")]
    TopicNotEmpty(String),
    /// The requested message or offset does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The newest job with a key is gone without a known end, so no earlier job may stand for it.
    #[error("topic {topic} has no such job on this broker")]
    JobDropped {
        /// The job's topic.
        topic: String,
        /// The time at which it was stored, in milliseconds since 1970.
        stored_ms: i64,
    },
    /// The transaction already has a different decision.
    #[error("{0}")]
    Decided(String),
    /// This release does not support the request.
    #[error("{0}")]
    NotSupported(String),
    /// The filter expression cannot be parsed.
    #[error("{0}")]
    IllegalFilter(String),
    /// No message arrived before the poll ended.
    #[error("no new message")]
    PollingTimeout,
    /// The same, although a message is due.
    #[error("no new message")]
    Blocked(Blocked, Shortfall),
    /// Another sidecar has counted the client's leases since this pop's did, in this epoch.
    #[error("the client also receives through another sidecar; count its leases again")]
    SlotsOutdated(u64),
    /// Too many polls are waiting.
    #[error("too many polls are waiting, limit {0}")]
    PollingFull(usize),
    /// A send would create one lite topic too many.
    #[error("{0}")]
    LiteTopicQuota(String),
    /// A client or a group would subscribe to too many lite topics.
    #[error("{0}")]
    LiteSubscriptionQuota(String),
    /// The group has no consumer online.
    #[error("no consumer of group {0} is online")]
    NoConsumer(String),
    /// The disk is full. Sends are rejected, but stored messages can still be consumed.
    #[error("the disk is full: {0}; sends resume automatically once there is free space")]
    DiskFull(String),
    /// Sends are rejected for another reason than a full disk. Messages can still be consumed.
    #[error("{0}; sends then resume automatically")]
    SendsSuspended(String),
    /// The same for one topic, which has reached a bound or its share of the space.
    #[error("{0}; sends then resume automatically")]
    TopicFull(String),
    /// The store rejects writes until the broker has reopened it. Retry.
    #[error("the store is not available, retry: {0}")]
    Unavailable(String),
    /// The request is for another broker, which does not respond.
    #[error("{0}")]
    PeerUnavailable(String),
    /// The broker is stopping. Retry elsewhere or later.
    #[error("the broker is stopping, retry")]
    Stopping,
    /// Too much work is waiting. Retry later.
    #[error("[OVERLOAD]{0}")]
    Busy(String),
    /// A defect or a damaged record; details are in the log.
    #[error("{0}")]
    Internal(String),
}

impl BrokerError {
    /// Returns the remoting response code for this error.
    pub fn code(&self) -> i32 {
        match self {
            Self::TopicNotFound(_) => response::TOPIC_NOT_EXIST,
            Self::GroupNotFound(_) => response::SUBSCRIPTION_GROUP_NOT_EXIST,
            Self::NoPermission(_) => response::NO_PERMISSION,
            Self::InvalidParameter(_) => response::INVALID_PARAMETER,
            Self::Illegal(_) => response::MESSAGE_ILLEGAL,
            Self::StaleHandle(_) => response::NO_MESSAGE,
            Self::IllegalOperation(_) => response::ILLEGAL_OPERATION,
            Self::TopicNotEmpty(_) => own_response::TOPIC_NOT_EMPTY,
            Self::NotFound(_) | Self::JobDropped { .. } => response::QUERY_NOT_FOUND,
            Self::Decided(_) => response::ILLEGAL_OPERATION,
            Self::NotSupported(_) => response::REQUEST_CODE_NOT_SUPPORTED,
            Self::IllegalFilter(_) => response::SUBSCRIPTION_PARSE_FAILED,
            Self::LiteTopicQuota(_) => response::LMQ_QUOTA_EXCEEDED,
            Self::LiteSubscriptionQuota(_) => response::LITE_SUBSCRIPTION_QUOTA_EXCEEDED,
            Self::PollingTimeout | Self::Blocked(..) | Self::SlotsOutdated(_) => {
                response::POLLING_TIMEOUT
            }
            Self::PollingFull(_) => response::POLLING_FULL,
            Self::DiskFull(_)
            | Self::SendsSuspended(_)
            | Self::TopicFull(_)
            | Self::Unavailable(_)
            | Self::PeerUnavailable(_)
            | Self::Stopping => response::SERVICE_NOT_AVAILABLE,
            Self::Busy(_) => response::SYSTEM_BUSY,
            Self::NoConsumer(_) | Self::Internal(_) => response::SYSTEM_ERROR,
        }
    }

    /// Builds the response for this error.
    pub fn to_response(&self) -> Command {
        let mut response = Command::response(self.code(), self.to_string());
        if let Self::SlotsOutdated(epoch) = self {
            response.ext.set_number(SLOT_EPOCH, *epoch);
        } else if let Self::JobDropped { stored_ms, .. } = self {
            response.ext.set_number(waybill_protocol::internal::DROPPED_STORED_AT, *stored_ms);
        } else if let Self::TopicFull(_) = self {
            response.ext.set(TOPIC_FULL, "true");
        } else if let Self::Blocked(reason, shortfall) = self {
            reason.add_to(&mut response);
            match shortfall {
                Shortfall::Nothing => {}
                Shortfall::GaveWay => response.ext.set(ENDS_TURN, GAVE_WAY),
                Shortfall::AtLimit => response.ext.set(ENDS_TURN, "true"),
            }
        }
        response
    }
}

impl From<waybill_ops::budget::Exhausted> for BrokerError {
    fn from(reason: waybill_ops::budget::Exhausted) -> Self {
        Self::Busy(reason.to_string())
    }
}

impl From<Invalid> for BrokerError {
    fn from(Invalid { key, reason }: Invalid) -> Self {
        Self::InvalidParameter(format!("{key}: {reason}"))
    }
}

impl From<StoreError> for BrokerError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::DiskFull => Self::DiskFull(error.to_string()),
            StoreError::PutsRejected(_) => Self::SendsSuspended(error.to_string()),
            StoreError::Busy => Self::Busy(error.to_string()),
            StoreError::NotFound(_) => Self::NotFound(error.to_string()),
            StoreError::TooLarge { .. } => Self::Illegal(error.to_string()),
            StoreError::Corrupt { .. }
            | StoreError::OutOfOrder { .. }
            | StoreError::Unusable(_)
            | StoreError::Options { .. } => Self::Internal(error.to_string()),
            StoreError::Locked(_) => Self::Internal(format!(
                "{error}; stop the other process or choose another directory"
            )),
            StoreError::Failed(_)
            | StoreError::Fenced
            | StoreError::Away(_)
            | StoreError::ObjectStore(_)
            | StoreError::BadObject { .. }
            | StoreError::Closed
            | StoreError::Io { .. }
            | StoreError::Index(_) => Self::Unavailable(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_suggested_command_quotes_a_name() {
        for missing in [BrokerError::TopicNotFound, BrokerError::GroupNotFound] {
            let text = missing("a|b".to_owned()).to_string();
            assert!(text.contains("[a|b] not exist") && text.contains("create 'a|b')"), "{text}");
        }
    }
}

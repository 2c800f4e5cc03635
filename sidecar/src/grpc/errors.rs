//! Maps every failure of a call to the status that the client gets.
//!
//! Each failure is a [`Problem`]. Its text reaches the client unchanged, and [`Problem::code`]
//! alone chooses its code.

use waybill_protocol::grpc::v2::{Code, Status};

use crate::backend::BackendError;
use crate::messaging::{Problem, ResourceKind};

impl Problem {
    /// Returns the code that the client gets.
    ///
    /// Its name is the code of the HTTP calls too.
    #[must_use]
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Access(refusal) if refusal.is_forbidden() => Code::Forbidden,
            Self::Access(_) => Code::Unauthorized,
            Self::ClientIdRequired | Self::ClientIdTooLong => Code::ClientIdRequired,
            Self::NoSettings | Self::WrongClientType(_) => Code::UnrecognizedClientType,
            Self::TooManyClients | Self::FlowLimit | Self::Exhausted(_) | Self::PollingFull => {
                Code::TooManyRequests
            }

            Self::TopicBlank
            | Self::TopicTooLong(_)
            | Self::TopicCharacters(_)
            | Self::TopicOfSystem => Code::IllegalTopic,
            Self::GroupBlank
            | Self::GroupTooLong(_)
            | Self::GroupCharacters(_)
            | Self::GroupOfSystem => Code::IllegalConsumerGroup,
            Self::Namespace { of: ResourceKind::Topic, .. } => Code::IllegalTopic,
            Self::Namespace { of: ResourceKind::Group, .. } => Code::IllegalConsumerGroup,
            Self::Endpoints(_) => Code::IllegalAccessPoint,

            Self::NoMessage | Self::TopicsDiffer | Self::BodyEncoding(_) => Code::MessageCorrupted,
            Self::MessagesTooLarge(_) => Code::PayloadTooLarge,
            Self::BodyEmpty => Code::MessageBodyEmpty,
            Self::BodyTooLarge(_) => Code::MessageBodyTooLarge,
            Self::TooManyProperties(_)
            | Self::UserPropertiesTooLarge(_)
            | Self::PropertiesTooLarge => Code::MessagePropertiesTooLarge,
            Self::PropertyNameless
            | Self::PropertyReserved(_)
            | Self::PropertyKeyControl
            | Self::PropertyValueControl => Code::IllegalMessagePropertyKey,
            Self::TagBlank | Self::TagPipe | Self::TagControl => Code::IllegalMessageTag,
            Self::KeyBlank | Self::KeyControl => Code::IllegalMessageKey,
            Self::MessageGroupBlank | Self::MessageGroupTooLong(_) | Self::MessageGroupControl => {
                Code::IllegalMessageGroup
            }
            Self::MessageIdBlank | Self::MessageIdControl => Code::IllegalMessageId,
            Self::DeliveryTooFar(_) => Code::IllegalDeliveryTime,
            Self::TransactionIdBlank | Self::TransactionId(_) => Code::InvalidTransactionId,
            Self::TypeConflict { .. }
            | Self::QueueUnordered
            | Self::QueueOrdered
            | Self::TransactionDelayed => Code::MessagePropertyConflictWithType,
            Self::NoReadableQueue => Code::Forbidden,

            Self::InvisibleTooShort(_) | Self::InvisibleTooLong(_) => Code::IllegalInvisibleTime,
            Self::PollingTime { old_client: false } => Code::IllegalPollingTime,
            Self::Filter(_) => Code::IllegalFilterExpression,
            Self::HandleMalformed(_) => Code::InvalidReceiptHandle,
            Self::NoNewMessage | Self::NoMatchingMessage => Code::MessageNotFound,

            Self::LiteTopic(_) => Code::IllegalLiteTopic,
            Self::NoLiteGroup(_) | Self::OnlyLiteConsumers(_) => Code::IllegalConsumerGroup,
            Self::OtherParent { .. } => Code::IllegalTopic,

            Self::FlushDiskTimeout => Code::MasterPersistenceTimeout,
            Self::FlushSlaveTimeout => Code::SlavePersistenceTimeout,
            Self::SlaveNotAvailable => Code::HaNotAvailable,

            Self::PollingTime { old_client: true }
            | Self::TooManyMessages
            | Self::EarlierFailed(_)
            | Self::NoSystemProperties
            | Self::TextControl(_)
            | Self::RecoveryTooLong(_)
            | Self::PriorityNegative(_)
            | Self::AttemptIdTooLong
            | Self::RecallHandle(_)
            | Self::NoEntry
            | Self::Report(_)
            | Self::TooManyEntries
            | Self::SessionOfOtherGroup
            | Self::NoPublishingOrSubscription
            | Self::SettingsTooLarge => Code::BadRequest,

            Self::Defect => Code::InternalServerError,
            Self::NotImplemented(_) => Code::NotImplemented,
            Self::Backend(error) | Self::Stopped(error, _) => backend_code(error),
        }
    }

    /// Returns the status for a response body.
    #[must_use]
    pub(super) fn status(&self) -> Status {
        Status { code: self.code().into(), message: self.to_string() }
    }

    /// Returns the error that ends a telemetry stream, which cannot carry a status before its
    /// settings.
    ///
    /// Client mistakes are INVALID_ARGUMENT, as in Apache's proxy. Temporary failures are
    /// UNAVAILABLE, so that clients retry.
    #[must_use]
    pub(super) fn stream_error(&self) -> tonic::Status {
        let text = match self {
            Self::NoPublishingOrSubscription | Self::ClientIdRequired | Self::Access(_) => {
                self.to_string()
            }
            _ => format!("process client telemetryCommand failed. {self}"),
        };
        match (self, self.code() as i32) {
            (Self::Access(refusal), _) if refusal.is_forbidden() => {
                tonic::Status::permission_denied(text)
            }
            (Self::Access(_), _) => tonic::Status::unauthenticated(text),
            (Self::Backend(error), _) if error.is_retryable() => tonic::Status::unavailable(text),
            (Self::TooManyClients | Self::FlowLimit | Self::Exhausted(_), _) => {
                tonic::Status::resource_exhausted(text)
            }
            (Self::NotImplemented(_), _) => tonic::Status::unimplemented(text),
            (_, 40_000..=49_999) => tonic::Status::invalid_argument(text),
            _ => tonic::Status::internal(text),
        }
    }
}

fn backend_code(error: &BackendError) -> Code {
    match error {
        BackendError::TopicNotFound(_) => Code::TopicNotFound,
        BackendError::GroupNotFound(_) => Code::ConsumerGroupNotFound,
        BackendError::InvalidReceiptHandle(_) | BackendError::UnknownBroker(_) => {
            Code::InvalidReceiptHandle
        }
        BackendError::NoPermission(_) => Code::Forbidden,
        BackendError::Busy(_) => Code::TooManyRequests,
        BackendError::Timeout => Code::ProxyTimeout,
        BackendError::NotSupported => Code::NotImplemented,
        BackendError::Illegal(_) => Code::BadRequest,
        BackendError::DeliveryTooFar(_) => Code::IllegalDeliveryTime,
        // Published clients do not know PRECONDITION_FAILED and read MESSAGE_NOT_FOUND as an empty
        // receive.
        BackendError::TooLate(_) => Code::BadRequest,
        BackendError::LiteTopicQuota(_) => Code::LiteTopicQuotaExceeded,
        BackendError::LiteSubscriptionQuota(_) => Code::LiteSubscriptionQuotaExceeded,
        BackendError::MessageNotFound(_) => Code::NotFound,
        BackendError::IllegalFilter(_) => Code::IllegalFilterExpression,
        BackendError::Unavailable(_)
        | BackendError::Silent(_)
        | BackendError::TopicFull(_)
        | BackendError::Other { .. } => Code::InternalServerError,
    }
}

/// Returns the success status.
#[must_use]
pub(super) fn ok() -> Status {
    Status { code: Code::Ok.into(), message: "OK".to_owned() }
}

/// Returns the code that all entries share, MULTIPLE_RESULTS if they differ, or `empty` if there
/// are none.
#[must_use]
pub(super) fn overall<'a>(
    entries: impl IntoIterator<Item = &'a Status>,
    empty: &Problem,
) -> Status {
    let mut entries = entries.into_iter();
    let Some(first) = entries.next() else { return empty.status() };
    if entries.all(|entry| entry.code == first.code) {
        return Status { code: first.code, message: name(first.code).to_owned() };
    }
    Status {
        code: Code::MultipleResults.into(),
        message: Code::MultipleResults.as_str_name().to_owned(),
    }
}

/// Returns a code's name for messages and metrics. Unknown numbers share one name.
#[must_use]
pub(super) fn name(code: i32) -> &'static str {
    Code::try_from(code).unwrap_or(Code::Unspecified).as_str_name()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: Code) -> Status {
        Status { code: code.into(), message: "x".into() }
    }

    #[test]
    fn every_failure_of_a_broker_has_a_code() {
        let text = String::new;
        for (error, code) in [
            (BackendError::TopicNotFound(text()), Code::TopicNotFound),
            (BackendError::GroupNotFound(text()), Code::ConsumerGroupNotFound),
            (BackendError::InvalidReceiptHandle(text()), Code::InvalidReceiptHandle),
            (BackendError::UnknownBroker(text()), Code::InvalidReceiptHandle),
            (BackendError::NoPermission(text()), Code::Forbidden),
            (BackendError::Busy(text()), Code::TooManyRequests),
            (BackendError::Timeout, Code::ProxyTimeout),
            (BackendError::NotSupported, Code::NotImplemented),
            (BackendError::Illegal(text()), Code::BadRequest),
            (BackendError::DeliveryTooFar(text()), Code::IllegalDeliveryTime),
            (BackendError::TooLate(text()), Code::BadRequest),
            (BackendError::MessageNotFound(text()), Code::NotFound),
            (BackendError::IllegalFilter(text()), Code::IllegalFilterExpression),
            (BackendError::Unavailable(text()), Code::InternalServerError),
            (BackendError::Other { code: 1, remark: text() }, Code::InternalServerError),
        ] {
            assert_eq!(Problem::from(error.clone()).code(), code, "{error}");
        }
    }

    /// docs/errors.md lists exactly the codes that this file can return.
    #[test]
    fn every_code_is_explained_to_users() {
        let source = include_str!("errors.rs").split("#[cfg(test)]").next().unwrap_or_default();
        let named =
            |code: &Code| source.contains(&format!("Code::{code:?}")) && *code != Code::Unspecified;
        let codes = (0..100_000).filter_map(|number| Code::try_from(number).ok()).filter(named);
        let mut in_code: Vec<String> =
            codes.map(|code| format!("`{}` | {}", code.as_str_name(), code as i32)).collect();
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/errors.md");
        let page = std::fs::read_to_string(page).expect("docs/errors.md");
        let cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
        let number = |rest: &str| rest.split(" |").next().and_then(|cell| cell.parse::<i32>().ok());
        let mut in_page: Vec<String> =
            cells.filter_map(|(name, rest)| Some(format!("{name} | {}", number(rest)?))).collect();
        in_code.sort();
        in_page.sort();
        assert!(in_code.len() > 30, "{in_code:?}");
        assert_eq!(in_page, in_code);
    }

    #[test]
    fn entry_statuses_combine_into_one() {
        let overall = |codes: &[Code]| {
            let entries = codes.iter().copied().map(status).collect::<Vec<_>>();
            super::overall(&entries, &Problem::NoEntry)
        };
        assert_eq!(overall(&[]).code(), Code::BadRequest);
        let same = overall(&[Code::InvalidReceiptHandle; 3]);
        assert_eq!(
            (same.code(), same.message.as_str()),
            (Code::InvalidReceiptHandle, "INVALID_RECEIPT_HANDLE")
        );
        assert_eq!(overall(&[Code::Ok, Code::Ok]).message, "OK");
        let mixed = overall(&[Code::Ok, Code::InvalidReceiptHandle]);
        assert_eq!(
            (mixed.code(), mixed.message.as_str()),
            (Code::MultipleResults, "MULTIPLE_RESULTS")
        );
    }

    #[test]
    fn telemetry_errors_map_to_grpc_statuses() {
        let code = |problem: Problem| problem.stream_error().code();
        assert_eq!(code(Problem::GroupBlank), tonic::Code::InvalidArgument);
        assert_eq!(
            code(BackendError::GroupNotFound("g".into()).into()),
            tonic::Code::InvalidArgument
        );
        assert_eq!(code(BackendError::Timeout.into()), tonic::Code::Unavailable);
        assert_eq!(code(Problem::TooManyClients), tonic::Code::ResourceExhausted);
        assert_eq!(code(BackendError::NotSupported.into()), tonic::Code::Internal);
        let text = Problem::NoPublishingOrSubscription.stream_error();
        assert_eq!(text.message(), "there is no publishing or subscription data in settings");
    }
}

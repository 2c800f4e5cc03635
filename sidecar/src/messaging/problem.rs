//! Every failure of a call. Its text reaches the client unchanged; each adapter chooses a code.

use waybill_protocol::internal::sessions::StopReason;
use waybill_protocol::internal::shell::quote;
use waybill_protocol::job::ReportError;
use waybill_protocol::{lite::InvalidName, message::MAX_PROPERTIES, names::NameError};

use crate::access::AccessError;
use crate::backend::BackendError;
use crate::limits;

/// The failure of a call or of one of its entries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant explains it")]
pub enum Problem {
    // The caller
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error("client id cannot be empty")]
    ClientIdRequired,
    #[error("client id cannot be longer than {} bytes", limits::CLIENT_ID_BYTES)]
    ClientIdTooLong,
    #[error("this session belongs to another group; use a name of its own for each group")]
    SessionOfOtherGroup,
    #[error("cannot find client settings for this client")]
    NoSettings,
    #[error("a client of this type has no {0}")]
    WrongClientType(&'static str),
    #[error("too many clients, max is {}", limits::CLIENTS)]
    TooManyClients,
    #[error("flow limit")]
    FlowLimit,
    #[error("flow limit: {0}")]
    Exhausted(#[from] waybill_ops::budget::Exhausted),

    // Names
    #[error("The specified topic is blank")]
    TopicBlank,
    #[error("The specified topic is longer than topic max length {0}.")]
    TopicTooLong(usize),
    #[error(
        "The specified topic[{0}] contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"
    )]
    TopicCharacters(String),
    #[error("cannot access system topic")]
    TopicOfSystem,
    #[error("the specified group is blank")]
    GroupBlank,
    #[error("the specified group is longer than group max length {0}.")]
    GroupTooLong(usize),
    #[error(
        "the specified group[{0}] contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"
    )]
    GroupCharacters(String),
    #[error("cannot use system consumer group")]
    GroupOfSystem,
    #[error("the namespace[{name}] of the {of} {why}")]
    Namespace { name: String, of: ResourceKind, why: String },
    #[error("the endpoints are malformed: {0}")]
    Endpoints(&'static str),

    // Messages to be stored
    #[error("no message to send")]
    NoMessage,
    #[error("too many messages in one call, max is {}", limits::SEND_MESSAGES)]
    TooManyMessages,
    #[error("the total size of the messages in one call cannot exceed the max {0}")]
    MessagesTooLarge(i64),
    #[error("topic in message is not same")]
    TopicsDiffer,
    #[error("not sent, because an earlier message of its message group or lite topic has failed")]
    EarlierFailed(Box<Self>),
    #[error("message has no system properties")]
    NoSystemProperties,
    #[error("message body cannot be empty")]
    BodyEmpty,
    #[error("message body cannot exceed the max {0}")]
    BodyTooLarge(i64),
    #[error("too many user properties, max is {0}")]
    TooManyProperties(i64),
    #[error("the total size of user property is too large, max is {0}")]
    UserPropertiesTooLarge(i64),
    #[error("the total size of all properties is too large, max is {}", MAX_PROPERTIES)]
    PropertiesTooLarge,
    #[error("the key of property cannot be empty")]
    PropertyNameless,
    #[error("property is used by system: {0}")]
    PropertyReserved(String),
    #[error("the key of property cannot contain control character")]
    PropertyKeyControl,
    #[error("the value of property cannot contain control character")]
    PropertyValueControl,
    #[error("{0} cannot contain control character")]
    TextControl(&'static str),
    #[error("tag cannot be the char sequence of whitespace")]
    TagBlank,
    #[error("tag cannot contain '|'")]
    TagPipe,
    #[error("tag cannot contain control character")]
    TagControl,
    #[error("key cannot be the char sequence of whitespace")]
    KeyBlank,
    #[error("key cannot contain control character")]
    KeyControl,
    #[error("message group cannot be the char sequence of whitespace")]
    MessageGroupBlank,
    #[error("message group exceed the max size {0}")]
    MessageGroupTooLong(i64),
    #[error("message group cannot contain control character")]
    MessageGroupControl,
    #[error("message id cannot be empty")]
    MessageIdBlank,
    #[error("message id cannot contain control character")]
    MessageIdControl,
    #[error("the max delay time of message is too large, max is {0} ms (maxDelayTimeMills)")]
    DeliveryTooFar(i64),
    #[error("the orphaned transaction recovery duration is too long, max is {0} seconds")]
    RecoveryTooLong(i64),
    #[error("transaction id cannot be empty")]
    TransactionIdBlank,
    #[error("transaction id is not valid: {0}")]
    TransactionId(String),
    #[error("the message of a transaction cannot have a delivery timestamp")]
    TransactionDelayed,
    #[error("priority is {0}, expected 0 or more")]
    PriorityNegative(i32),
    #[error(
        "TopicMessageType validate failed, the expected type is {expected}, but actual type is {actual}"
    )]
    TypeConflict { expected: &'static str, actual: &'static str },
    #[error(
        "this job queue is not ordered, so a job cannot have a message group (an order key); \
         leave it out, or create another job queue with the setting `ordered`"
    )]
    QueueUnordered,
    #[error("this job queue is ordered, so a job cannot have a priority; leave it out")]
    QueueOrdered,
    #[error("no readable queue")]
    NoReadableQueue,

    // Deliveries
    #[error("the invisibleTime is too small. min is {0}")]
    InvisibleTooShort(i64),
    #[error("the invisibleTime is too large. max is {0}")]
    InvisibleTooLong(i64),
    #[error(
        "The deadline time remaining is not enough for polling, please check network condition"
    )]
    PollingTime { old_client: bool },
    #[error("illegal filter expression: {0}")]
    Filter(String),
    #[error("attempt id is longer than {} bytes", limits::ATTEMPT_ID_BYTES)]
    AttemptIdTooLong,
    #[error("receipt handle is malformed: {0}")]
    HandleMalformed(String),
    #[error("recall handle is not valid: {0}")]
    RecallHandle(String),
    #[error("body encoding {0} is not known; use IDENTITY (1) or GZIP (2)")]
    BodyEncoding(i32),
    #[error("no entry to acknowledge")]
    NoEntry,
    #[error("too many entries in one call, max is {}", limits::ACK_ENTRIES)]
    TooManyEntries,
    #[error("no new message")]
    NoNewMessage,
    #[error("no match message")]
    NoMatchingMessage,
    #[error("polling full")]
    PollingFull,
    #[error(transparent)]
    Report(#[from] ReportError),

    // Lite topics
    #[error(transparent)]
    LiteTopic(InvalidName),
    #[error("group {0} reads no lite topics; create one with `waybill group create --lite-parent`")]
    NoLiteGroup(String),
    #[error("group {0} reads lite topics; use a lite consumer, or another group")]
    OnlyLiteConsumers(String),
    #[error(
        "group {group} does not read the lite topics of {topic}; create one with `waybill group \
         create --lite-parent {quoted}`",
        quoted = quote(.topic)
    )]
    OtherParent { group: String, topic: String },

    // Stored, but less durably than requested
    #[error("stored, but not known to be on disk")]
    FlushDiskTimeout,
    #[error("stored, but the replica did not answer in time")]
    FlushSlaveTimeout,
    #[error("stored, but there is no replica")]
    SlaveNotAvailable,

    // Telemetry
    #[error("there is no publishing or subscription data in settings")]
    NoPublishingOrSubscription,
    #[error("the settings cannot exceed the max {}", limits::SETTINGS_BYTES)]
    SettingsTooLarge,

    #[error("internal error; see the sidecar's log")]
    Defect,
    #[error("{0} is not implemented")]
    NotImplemented(&'static str),
    #[error("{0}")]
    Backend(#[from] BackendError),
    /// A report is too late, and its worker should stop the job for this reason.
    #[error("{0}")]
    Stopped(BackendError, StopReason),
}

/// The kind of resource that a name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the text of each variant explains it")]
pub enum ResourceKind {
    Topic,
    Group,
}

impl std::fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Topic => "topic",
            Self::Group => "group",
        })
    }
}

/// The maximum length of a name quoted in an error.
const NAME_CHARS_SHOWN: usize = 128;

impl Problem {
    /// Returns the problem for an invalid topic name.
    #[must_use]
    pub(crate) fn of_topic(name: &str, error: NameError) -> Self {
        match error {
            NameError::Blank => Self::TopicBlank,
            NameError::IllegalCharacter(_) => Self::TopicCharacters(shown(name)),
            NameError::TooLong { max, .. } => Self::TopicTooLong(max),
            NameError::System => Self::TopicOfSystem,
        }
    }

    /// Returns the problem for an invalid consumer group name.
    #[must_use]
    pub(crate) fn of_group(name: &str, error: NameError) -> Self {
        match error {
            NameError::Blank => Self::GroupBlank,
            NameError::IllegalCharacter(_) => Self::GroupCharacters(shown(name)),
            NameError::TooLong { max, .. } => Self::GroupTooLong(max),
            NameError::System => Self::GroupOfSystem,
        }
    }

    /// Returns the problem for an invalid namespace of a topic or group.
    #[must_use]
    pub(crate) fn of_namespace(name: &str, of: ResourceKind, error: NameError) -> Self {
        let why = match error {
            NameError::IllegalCharacter(_) => {
                "contains illegal characters, allowing only ^[a-zA-Z0-9_-]+$".to_owned()
            }
            NameError::TooLong { max, .. } => format!("is longer than namespace max length {max}."),
            other => other.to_string(),
        };
        Self::Namespace { name: shown(name), of, why }
    }
}

fn shown(name: &str) -> String {
    name.chars().take(NAME_CHARS_SHOWN).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echoed_names_are_truncated() {
        let name = "é".repeat(100_000);
        let declared = Problem::of_topic(&name, NameError::IllegalCharacter('é')).to_string();
        assert!(declared.len() < 1_000, "{}", declared.len());
    }
}

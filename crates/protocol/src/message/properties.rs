//! Message properties as they are sent and stored: `name` 0x01 `value` 0x02, repeated.

/// Ends a name.
pub const NAME_VALUE_SEPARATOR: char = '\u{1}';
/// Ends a value. It is optional after the last one.
pub const PROPERTY_SEPARATOR: char = '\u{2}';

/// Declares the property names as constants and marks the reserved ones.
macro_rules! names {
    (@reserved reserved) => { true };
    (@reserved internal) => { false };
    ($( $(#[$doc:meta])* $name:ident = $text:literal $class:ident, )*) => {
        $( $(#[$doc])* pub const $name: &str = $text; )*

        /// Returns true for a system property, which users can neither set nor see.
        pub fn is_reserved(name: &str) -> bool {
            match name {
                $( $text => names!(@reserved $class), )*
                _ => false,
            }
        }
    };
}

names! {
    /// Lookup keys, separated by spaces.
    KEYS = "KEYS" reserved,
    /// The tag.
    TAGS = "TAGS" reserved,
    /// Whether the producer waits for the store.
    WAIT = "WAIT" reserved,
    /// The delay level set by a 4.x producer.
    DELAY = "DELAY" reserved,
    /// The topic a retried message came from.
    RETRY_TOPIC = "RETRY_TOPIC" reserved,
    /// The destination topic of a delayed or half message.
    REAL_TOPIC = "REAL_TOPIC" reserved,
    /// The destination queue of a delayed or half message.
    REAL_QID = "REAL_QID" reserved,
    /// `true` for a half message.
    TRAN_MSG = "TRAN_MSG" reserved,
    /// Producer group of a transaction.
    PGROUP = "PGROUP" reserved,
    /// This bound of the queue at the time of delivery.
    MIN_OFFSET = "MIN_OFFSET" reserved,
    /// This bound of the queue at the time of delivery.
    MAX_OFFSET = "MAX_OFFSET" reserved,
    /// Unused.
    BUYER_ID = "BUYER_ID" reserved,
    /// The id of the original of a retried message.
    ORIGIN_MESSAGE_ID = "ORIGIN_MESSAGE_ID" reserved,
    /// Unused.
    TRANSFER_FLAG = "TRANSFER_FLAG" reserved,
    /// Unused.
    CORRECTION_FLAG = "CORRECTION_FLAG" reserved,
    /// Unused.
    MQ2_FLAG = "MQ2_FLAG" reserved,
    /// The number of attempts by a 4.x consumer.
    RECONSUME_TIME = "RECONSUME_TIME" reserved,
    /// The broker's region.
    MSG_REGION = "MSG_REGION" reserved,
    /// Whether clients should record traces.
    TRACE_ON = "TRACE_ON" reserved,
    /// The message id assigned by the producer.
    UNIQ_KEY = "UNIQ_KEY" reserved,
    /// Unused.
    EXTEND_UNIQ_INFO = "EXTEND_UNIQ_INFO" reserved,
    /// The number of retries before the message is dead-lettered.
    MAX_RECONSUME_TIMES = "MAX_RECONSUME_TIMES" reserved,
    /// The time at which a 4.x consumer started processing.
    CONSUME_START_TIME = "CONSUME_START_TIME" reserved,
    /// Messages in an inner batch.
    INNER_NUM = "INNER_NUM" internal,
    /// First offset of an inner batch.
    INNER_BASE = "INNER_BASE" internal,
    /// Marks duplicates.
    DUP_INFO = "DUP_INFO" reserved,
    /// The delay before the first transaction check.
    CHECK_IMMUNITY_TIME_IN_SECONDS = "CHECK_IMMUNITY_TIME_IN_SECONDS" internal,
    /// The queue offset of the half message.
    TRAN_PREPARED_QUEUE_OFFSET = "TRAN_PREPARED_QUEUE_OFFSET" reserved,
    /// Id of the transaction.
    TRANSACTION_ID = "__transactionId__" internal,
    /// The number of transaction checks so far.
    TRANSACTION_CHECK_TIMES = "TRANSACTION_CHECK_TIMES" internal,
    /// Unused.
    INSTANCE_ID = "INSTANCE_ID" reserved,
    /// Ties a reply to its request.
    CORRELATION_ID = "CORRELATION_ID" reserved,
    /// The client that awaits a reply.
    REPLY_TO_CLIENT = "REPLY_TO_CLIENT" reserved,
    /// The timeout for a reply.
    TTL = "TTL" reserved,
    /// The time at which a reply reached the broker.
    ARRIVE_TIME = "ARRIVE_TIME" reserved,
    /// The time at which a reply was pushed.
    PUSH_REPLY_TIME = "PUSH_REPLY_TIME" reserved,
    /// The cluster a reply is for.
    CLUSTER = "CLUSTER" reserved,
    /// `reply` for replies.
    MSG_TYPE = "MSG_TYPE" reserved,
    /// The receipt handle.
    POP_CK = "POP_CK" reserved,
    /// The offset at which the handle was stored.
    POP_CK_OFFSET = "POP_CK_OFFSET" reserved,
    /// The time of the first delivery, in Unix milliseconds.
    FIRST_POP_TIME = "1ST_POP_TIME" reserved,
    /// The message group of FIFO messages.
    SHARDING_KEY = "__SHARDINGKEY" internal,
    /// Unused.
    FORWARD_QUEUE_ID = "PROPERTY_FORWARD_QUEUE_ID" internal,
    /// Unused.
    REDIRECT = "REDIRECT" internal,
    /// Additional queues that receive the message.
    INNER_MULTI_DISPATCH = "INNER_MULTI_DISPATCH" internal,
    /// The offsets in those additional queues.
    INNER_MULTI_QUEUE_OFFSET = "INNER_MULTI_QUEUE_OFFSET" reserved,
    /// Context of a distributed trace.
    TRACE_CONTEXT = "TRACE_CONTEXT" internal,
    /// Delay in seconds.
    TIMER_DELAY_SEC = "TIMER_DELAY_SEC" reserved,
    /// The due time, in Unix milliseconds.
    TIMER_DELIVER_MS = "TIMER_DELIVER_MS" reserved,
    /// Delay in milliseconds.
    TIMER_DELAY_MS = "TIMER_DELAY_MS" reserved,
    /// The producer's address, if it sent through a proxy.
    BORN_HOST = "__BORNHOST" reserved,
    /// The creation time, if the producer sent through a proxy.
    BORN_TIMESTAMP = "BORN_TIMESTAMP" reserved,
    /// The time at which the message entered the timer.
    TIMER_ENQUEUE_MS = "TIMER_ENQUEUE_MS" reserved,
    /// The time at which the message left the timer.
    TIMER_DEQUEUE_MS = "TIMER_DEQUEUE_MS" reserved,
    /// The number of timer rollovers.
    TIMER_ROLL_TIMES = "TIMER_ROLL_TIMES" reserved,
    /// The due time within the timer.
    TIMER_OUT_MS = "TIMER_OUT_MS" reserved,
    /// The message that a recall cancels.
    TIMER_DEL_UNIQKEY = "TIMER_DEL_UNIQKEY" reserved,
    /// The delay level.
    TIMER_DELAY_LEVEL = "TIMER_DELAY_LEVEL" reserved,
    /// Checksum of all properties.
    CRC32 = "__CRC32#" reserved,
    /// The topic a dead letter came from.
    DLQ_ORIGIN_TOPIC = "DLQ_ORIGIN_TOPIC" reserved,
    /// The original id of a dead letter.
    DLQ_ORIGIN_MESSAGE_ID = "DLQ_ORIGIN_MESSAGE_ID" reserved,
    /// The number of holders that died with this dead letter. A Waybill extension.
    HOLDER_DEATHS = "HOLDER_DEATHS" internal,
    /// The last error that a consumer reported for this dead letter. A Waybill extension.
    LAST_ERROR = "WAYBILL_LAST_ERROR" internal,
    /// The digest by which repeats of the message are recognised. A Waybill extension.
    DEDUP_KEY = "__DEDUP_KEY" reserved,
    /// The time at which the original of a transferred message was stored. A Waybill extension.
    DEDUP_SINCE = "__DEDUP_SINCE" reserved,
    /// The hash of the user who can still withdraw the message. A Waybill extension.
    DEDUP_SENDER = "__DEDUP_SENDER" reserved,
    /// The times at which a transferred message was first and last stored. A Waybill extension.
    FIRST_STORED = "__FIRST_STORED" reserved,
    /// The lite topic.
    LITE_TOPIC = "__LITE_TOPIC" reserved,
    /// The priority.
    PRIORITY = "_SYS_MSG_PRIORITY_" reserved,
    /// The group that a message originates from.
    ORIGIN_GROUP = "ORIGIN_GROUP" reserved,
}

/// Prefix of properties that are not stored.
pub const TRANSIENT_PREFIX: &str = "__RMQ.TRANSIENT.";

/// The reason why properties cannot be encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PropertyError {
    /// A property without a name.
    #[error("a property has no name")]
    EmptyName,
    /// The named property has a separator in its name or value.
    #[error("the property {0:?} contains a separator (0x01 or 0x02)")]
    Separator(String),
    /// The total size exceeds [`MAX_PROPERTIES`](super::MAX_PROPERTIES).
    #[error("the properties have {0} bytes, the limit is {max}", max = super::MAX_PROPERTIES)]
    TooLong(usize),
}

/// Returns the value of a property, or the last value if the name is repeated.
pub fn get<'a>(raw: &'a str, name: &str) -> Option<&'a str> {
    // Every send and delivery makes several lookups, and `rsplit` costs more.
    let mut end = raw.len();
    loop {
        let separator = memchr::memrchr(PROPERTY_SEPARATOR as u8, raw.as_bytes().get(..end)?);
        let start = separator.map_or(0, |at| at + 1);
        let property = raw.as_bytes().get(start..end)?;
        if property.get(name.len()) == Some(&(NAME_VALUE_SEPARATOR as u8))
            && property.starts_with(name.as_bytes())
        {
            return raw.get(start + name.len() + 1..end);
        }
        end = separator?;
    }
}

/// Iterates over the properties in order, skipping entries without a name or separator.
pub fn iter(raw: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = raw;
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (property, after) = split_once(rest, PROPERTY_SEPARATOR).unwrap_or((rest, ""));
            rest = after;
            let pair = split_once(property, NAME_VALUE_SEPARATOR);
            if pair.is_some_and(|(name, _)| !name.is_empty()) {
                return pair;
            }
        }
        None
    })
}

/// Unlike [`str::split_once`], this searches with vector instructions.
fn split_once(text: &str, separator: char) -> Option<(&str, &str)> {
    let at = memchr::memchr(separator as u8, text.as_bytes())?;
    text.get(..at).zip(text.get(at + 1..))
}

/// Encodes properties.
///
/// # Errors
/// A name is empty, a name or value contains a separator, or the total size is too large.
pub fn encode<N, V>(pairs: impl IntoIterator<Item = (N, V)>) -> Result<String, PropertyError>
where
    N: AsRef<str>,
    V: AsRef<str>,
{
    // Enough for an id, a host and a tag.
    let mut raw = String::with_capacity(128);
    for (name, value) in pairs {
        let (name, value) = (name.as_ref(), value.as_ref());
        if name.is_empty() {
            return Err(PropertyError::EmptyName);
        }
        if has_separator(name) || has_separator(value) {
            return Err(PropertyError::Separator(name.to_owned()));
        }
        push(&mut raw, name, value);
    }
    if raw.len() > super::MAX_PROPERTIES { Err(PropertyError::TooLong(raw.len())) } else { Ok(raw) }
}

/// Sets or replaces a property. Meant for trusted input: separators are silently removed.
pub fn set(raw: &mut String, name: &str, value: &str) {
    remove(raw, name);
    add(raw, name, value);
}

/// Adds a property that is not set yet. Meant for trusted input: separators are silently removed.
pub fn add(raw: &mut String, name: &str, value: &str) {
    if !raw.is_empty() && !raw.ends_with(PROPERTY_SEPARATOR) {
        raw.push(PROPERTY_SEPARATOR);
    }
    if has_separator(name) || has_separator(value) {
        push(raw, &name.replace(is_separator, ""), &value.replace(is_separator, ""));
    } else {
        push(raw, name, value);
    }
}

/// Removes every occurrence of a property.
pub fn remove(raw: &mut String, name: &str) {
    if get(raw, name).is_none() {
        return;
    }
    let kept: String = raw
        .split_inclusive(PROPERTY_SEPARATOR)
        .filter(|property| property.split_once(NAME_VALUE_SEPARATOR).is_none_or(|(n, _)| n != name))
        .collect();
    *raw = kept;
}

fn push(raw: &mut String, name: &str, value: &str) {
    raw.reserve(name.len() + value.len() + 2);
    raw.push_str(name);
    raw.push(NAME_VALUE_SEPARATOR);
    raw.push_str(value);
    raw.push(PROPERTY_SEPARATOR);
}

fn has_separator(text: &str) -> bool {
    memchr::memchr2(NAME_VALUE_SEPARATOR as u8, PROPERTY_SEPARATOR as u8, text.as_bytes()).is_some()
}

fn is_separator(c: char) -> bool {
    matches!(c, NAME_VALUE_SEPARATOR | PROPERTY_SEPARATOR)
}

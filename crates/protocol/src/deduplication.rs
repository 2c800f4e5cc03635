//! A topic's window of deduplication, a Waybill extension: its attributes and its answers.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::message::properties;
use crate::remoting::JsonBody;

/// The attribute with the window in milliseconds. Without it, a topic stores every send.
pub const WINDOW: &str = "waybill.dedup.window.ms";
/// The attribute with the [`DedupBy`]. The default is `id`.
pub const BY: &str = "waybill.dedup.by";
/// The attribute that keeps a key taken while its job is unfinished, if `true`.
///
/// It needs a [`BY`] other than `id`, and a [`WINDOW`], which may then be 0.
pub const UNFINISHED: &str = "waybill.dedup.unfinished";
/// The valid windows: a second to 30 days.
pub const WINDOW_MS: RangeInclusive<i64> = 1_000..=30 * 86_400_000;
/// The valid values of [`BY`], for errors.
pub const BY_EXPECTED: &str =
    "id, key or property:NAME, with a name of 1 to 128 letters, digits, '_', '-' or '.'";
/// The field of a send that names its user, as established by the port that admitted it.
pub const SENDER: &str = "waybillSender";
/// The field of a send's response with the number of repeats, if there are any.
pub const REPEATS: &str = "repeats";
/// The field beside [`REPEATS`] with their indexes in the send, from 0 and separated by commas.
pub const REPEAT_INDEXES: &str = "repeatIndexes";
/// The message of the status of a repeat's entry in a gRPC response. Its code is OK.
pub const REPEAT_STATUS: &str = "REPEAT";
/// The field of a send's response that is `true` if a broker could not be asked for repeats.
pub const UNCHECKED: &str = "unchecked";
/// Like [`REPEAT_STATUS`], for a message that was stored [`UNCHECKED`].
pub const UNCHECKED_STATUS: &str = "UNCHECKED";

/// What makes two messages the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DedupBy<'a> {
    /// The producer-assigned id.
    Id,
    /// All keys, as they were sent.
    Key,
    /// The value of a user property.
    Property(&'a str),
}

impl<'a> DedupBy<'a> {
    /// Parses the form that [`BY_EXPECTED`] describes.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let is_name = |name: &&str| {
            (1..=128).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
                && !properties::is_reserved(name)
        };
        match text {
            "id" => Some(Self::Id),
            "key" => Some(Self::Key),
            _ => text.strip_prefix("property:").filter(is_name).map(Self::Property),
        }
    }

    /// Returns the deduplication key in a message's raw properties, unless it is missing or empty.
    #[must_use]
    pub fn key(self, raw: &str) -> Option<Cow<'_, str>> {
        let name = match self {
            Self::Id => properties::UNIQ_KEY,
            Self::Key => properties::KEYS,
            Self::Property(name) => name,
        };
        let mut key = Cow::Borrowed(properties::get(raw, name)?);
        if self == Self::Key && key.contains(' ') {
            // Some clients keep keys in a set.
            let mut keys: Vec<&str> = key.split(' ').filter(|key| !key.is_empty()).collect();
            keys.sort_unstable();
            keys.dedup();
            key = Cow::Owned(keys.join(" "));
        }
        Some(key).filter(|key| !key.is_empty())
    }
}

impl fmt::Display for DedupBy<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => formatter.write_str("id"),
            Self::Key => formatter.write_str("key"),
            Self::Property(name) => write!(formatter, "property:{name}"),
        }
    }
}

/// A topic's settings for deduplication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deduplication<'a> {
    /// The time after a message was stored during which its repeats are not.
    pub window_ms: i64,
    /// What makes a message a repeat.
    pub by: DedupBy<'a>,
}

impl<'a> Deduplication<'a> {
    /// Reads a topic's attributes. Returns `None` if deduplication is off or they are invalid.
    #[must_use]
    #[inline]
    pub fn of(attributes: &'a BTreeMap<String, String>) -> Option<Self> {
        let is_valid = |ms: &i64| WINDOW_MS.contains(ms) || (*ms == 0 && is_unique(attributes));
        let window_ms = attributes.get(WINDOW)?.parse().ok().filter(is_valid)?;
        let by = attributes.get(BY).map_or(Some(DedupBy::Id), |text| DedupBy::parse(text))?;
        Some(Self { window_ms, by })
    }

    /// Checks the attributes of a topic.
    ///
    /// # Errors
    /// The text names the attribute and its valid values.
    pub fn check(attributes: &BTreeMap<String, String>) -> Result<(), String> {
        let (least, most) = (WINDOW_MS.start(), WINDOW_MS.end());
        match (attributes.get(WINDOW), attributes.get(BY)) {
            (_, Some(by)) if DedupBy::parse(by).is_none() => {
                Err(format!("{BY} is {by:?}, expected {BY_EXPECTED}"))
            }
            (_, by) if is_unique(attributes) && by.is_none_or(|by| by == "id") => {
                Err(format!("{UNFINISHED} needs {BY} to be key or property:NAME"))
            }
            (None, Some(_)) => Err(format!("{BY} has no effect without {WINDOW}; set that too")),
            (Some(window), _) if Deduplication::of(attributes).is_none() => {
                Err(format!("{WINDOW} is {window:?}, expected {least} to {most}"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether a topic stores no message while an unfinished job has its key.
#[must_use]
pub fn is_unique(attributes: &BTreeMap<String, String>) -> bool {
    attributes.get(UNFINISHED).is_some_and(|value| value == "true")
}

/// The answer that the send of one message got.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Receipt {
    /// The broker that has the message.
    pub broker_name: String,
    /// The producer-assigned id, which may be empty.
    pub message_id: String,
    /// The broker-assigned id.
    pub offset_message_id: String,
    /// The queue.
    pub queue_id: i32,
    /// The offset, or the log position of a delayed or half message.
    pub queue_offset: i64,
    /// The handle that recalls a delayed message.
    pub recall_handle: Option<String>,
}

/// The body of the response to a send that had a repeat, if a Waybill program sent it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receipts {
    /// One for each message of the send.
    pub receipts: Vec<Receipt>,
}

impl JsonBody for Receipts {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_a_set_and_an_empty_value_is_no_key() {
        let key = |by: DedupBy<'_>, raw: &str| by.key(raw).map(Cow::into_owned);
        assert_eq!(key(DedupBy::Key, "KEYS\x01b  a b").as_deref(), Some("a b"));
        assert_eq!(key(DedupBy::Property("p"), "p\x01b a").as_deref(), Some("b a"));
        assert_eq!((key(DedupBy::Key, "KEYS\x01 "), key(DedupBy::Id, "p\x01v")), (None, None));
    }
}

//! A topic's message type, its other attributes, and its permission bits.

use std::fmt;
use std::str::FromStr;

use crate::group_settings::Attributes;
use crate::internal::transient::is_transient;
use crate::names::SYSTEM_TOPIC_PREFIX;
use crate::remoting::TopicConfig;

/// The attribute with the [`MessageType`].
pub const MESSAGE_TYPE: &str = "message.type";
/// The attribute with a topic's own retention in hours. If absent or -1, the broker's applies.
pub const RESERVE_TIME: &str = "reserve.time";
/// The longest [`RESERVE_TIME`]: a hundred years.
pub const RESERVE_HOURS_MAX: i64 = 876_000;
/// The attribute that says whether messages stay until they are finished: `true` or `false`.
pub const KEEP_UNFINISHED: &str = "waybill.keep.unfinished";
/// The attribute with the priority of messages that have none, for the type PRIORITY.
pub const DEFAULT_PRIORITY: &str = "waybill.priority.default";
/// A value of [`MESSAGE_TYPE`] that stands for none.
pub const UNSPECIFIED: &str = "UNSPECIFIED";
/// The topic to which clients send message traces by default.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

/// The bits of a topic's `perm` and of `brokerPermission`.
pub mod perm {
    /// Topics that are created on first use may inherit from this one.
    pub const INHERIT: i32 = 1;
    /// Clients may send.
    pub const WRITE: i32 = 2;
    /// Clients may receive.
    pub const READ: i32 = 4;
    /// Clients may send and receive.
    pub const READ_WRITE: i32 = READ | WRITE;
}

macro_rules! message_types {
    ($( #[doc = $meaning:literal] $name:ident = $wire:literal, $option:literal; )+) => {
        /// The type of messages that a topic accepts.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum MessageType {
            $( #[doc = $meaning] $name, )+
        }

        impl MessageType {
            /// Returns the spelling in attributes and resources.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $( Self::$name => $wire, )+ }
            }

            /// Returns the spelling in options and forms.
            #[must_use]
            pub const fn option(self) -> &'static str {
                match self { $( Self::$name => $option, )+ }
            }

            /// Describes the messages, for help.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $( Self::$name => $meaning.trim_ascii(), )+ }
            }
        }

        impl FromStr for MessageType {
            type Err = UnknownMessageType;

            #[inline]
            fn from_str(text: &str) -> Result<Self, UnknownMessageType> {
                match text {
                    $( $wire => Ok(Self::$name), )+
                    _ => Err(UnknownMessageType),
                }
            }
        }
    };
}

message_types! {
    /// Messages without order or delay
    Normal = "NORMAL", "normal";
    /// Messages delivered in order within their message group
    Fifo = "FIFO", "fifo";
    /// Messages delivered at a later time
    Delay = "DELAY", "delay";
    /// Messages that become visible when a transaction commits
    Transaction = "TRANSACTION", "transaction";
    /// Messages of any type but priority and lite
    Mixed = "MIXED", "mixed";
    /// Messages delivered by priority, the most urgent first
    Priority = "PRIORITY", "priority";
    /// Messages of many short-lived streams within the topic
    Lite = "LITE", "lite";
}

/// A text is no [`MessageType`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown message type")]
pub struct UnknownMessageType;

impl MessageType {
    /// The types that a topic can have at Waybill's brokers.
    pub const SUPPORTED: &[Self] = &[
        Self::Normal,
        Self::Fifo,
        Self::Delay,
        Self::Transaction,
        // After the types that it includes.
        Self::Mixed,
        Self::Priority,
        Self::Lite,
    ];

    /// Returns a topic's type. A missing or unknown one is NORMAL, so that clients can start.
    #[must_use]
    #[inline]
    pub fn of(attributes: &Attributes) -> Self {
        declared_type(attributes).parse().unwrap_or(Self::Normal)
    }

    /// Returns the type with this spelling, if it is one of [`Self::SUPPORTED`].
    #[must_use]
    pub fn supported(text: &str) -> Option<Self> {
        text.parse().ok().filter(|kind| Self::SUPPORTED.contains(kind))
    }

    /// Returns the attribute that gives a topic this type.
    #[must_use]
    pub fn attribute(self) -> (String, String) {
        (MESSAGE_TYPE.to_owned(), self.as_str().to_owned())
    }
}

impl fmt::Display for MessageType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

/// Returns a topic's type as it is stored, known or not. It is NORMAL if the topic has none.
#[must_use]
#[inline]
pub fn declared_type(attributes: &Attributes) -> &str {
    attributes.get(MESSAGE_TYPE).map_or(MessageType::Normal.as_str(), String::as_str)
}

/// Returns a topic's own retention in hours, if it has one.
#[must_use]
pub fn retention_hours(attributes: &Attributes) -> Option<i64> {
    attributes.get(RESERVE_TIME)?.parse().ok().filter(|hours| *hours > 0)
}

/// Returns whether a topic's attributes say that it keeps its messages until they are finished.
///
/// Most topics say nothing; [`TopicConfig::keeps_unfinished`] knows their default.
#[must_use]
pub fn keeps_unfinished(attributes: &Attributes) -> bool {
    unfinished_choice(attributes) == Some(true)
}

/// Returns the value of [`KEEP_UNFINISHED`], if a topic has one.
#[must_use]
pub fn unfinished_choice(attributes: &Attributes) -> Option<bool> {
    attributes.get(KEEP_UNFINISHED)?.parse().ok()
}

impl TopicConfig {
    /// Returns whether Waybill's brokers keep the topic's messages until they are finished.
    ///
    /// They do unless the topic names a loss: by [`KEEP_UNFINISHED`], by a retention time of its
    /// own, or by the name of a transient, trace or internal topic.
    #[must_use]
    pub fn keeps_unfinished(&self) -> bool {
        unfinished_choice(&self.attributes).unwrap_or_else(|| {
            let name = self.topic_name.as_str();
            retention_hours(&self.attributes).is_none()
                && !is_transient(name)
                && name != TRACE_TOPIC
                && !name.starts_with(SYSTEM_TOPIC_PREFIX)
        })
    }
}

/// Returns the priority that a topic gives to messages without one, if it accepts those.
#[must_use]
pub fn default_priority(attributes: &Attributes) -> Option<u32> {
    attributes.get(DEFAULT_PRIORITY)?.parse().ok()
}

/// Encodes a change of attributes for a broker, which rejects the removal of an absent key.
#[must_use]
pub fn changes(old: Option<&Attributes>, wanted: &Attributes) -> String {
    let gone = old.into_iter().flat_map(Attributes::keys).filter(|key| !wanted.contains_key(*key));
    let set = wanted.iter().map(|(key, value)| format!("+{key}={value}"));
    set.chain(gone.map(|key| format!("-{key}"))).collect::<Vec<_>>().join(",")
}

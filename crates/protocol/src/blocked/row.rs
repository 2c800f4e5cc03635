//! The macro that turns the table of reasons into `Blocked`, and a reason's form in JSON.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One row of the table of reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReasonRow {
    /// The name in JSON and in metrics. It never changes.
    pub label: &'static str,
    /// Completes "3 wait: …". `{name}` stands for a field of the reason.
    pub sentence: &'static str,
    /// The advice, as a whole sentence.
    pub remedy: &'static str,
    /// Whether another worker would start the job, so that autoscalers count it.
    pub needs_worker: bool,
    /// Completes "The group …" in a critical notice. Reasons of normal operation have none.
    pub alarm: Option<&'static str>,
    /// The sentence in the words of job queues, if it differs. `TENANT` stands for the tenant.
    pub queue_sentence: Option<&'static str>,
    /// The advice for a job queue, if it differs. `QUEUE` stands for the queue's name.
    pub queue_remedy: Option<&'static str>,
    /// Completes "The job queue …", if that differs from [`Self::alarm`].
    pub queue_alarm: Option<&'static str>,
}

/// A reason that only a newer peer knows, with the texts that it sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnknownReason {
    #[serde(rename = "reason")]
    pub(super) label: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) until: Option<i64>,
    pub(super) sentence: String,
    pub(super) remedy: String,
    pub(super) needs_worker: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) alarm: Option<String>,
}

/// Every reason travels with its texts, since its reader may be older than its row.
#[derive(Serialize, Deserialize)]
pub(super) struct WireReason {
    #[serde(flatten)]
    pub(super) texts: UnknownReason,
    /// The fields of the variant, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) values: Vec<Value>,
}

macro_rules! reasons {
    (@optional) => { None };
    (@optional $value:expr) => { Some($value) };
    ($(
        $(#[$about:meta])*
        $name:ident $({ $($field:ident: $kind:ty),* })? => {
            label: $label:literal,
            sentence: $sentence:literal,
            remedy: $remedy:literal,
            needs_worker: $needs_worker:literal,
            $(alarm: $alarm:literal,)?
            $(until: $until:ident,)?
            $(queue_sentence: $queue_sentence:literal,)?
            $(queue_remedy: $queue_remedy:literal,)?
            $(queue_alarm: $queue_alarm:literal,)?
        }
    )*) => {
        use super::row::{ReasonRow, UnknownReason, WireReason};

        /// Why a job waits. If several reasons apply, the least is the job's reason.
        ///
        /// It displays as its sentence. Times are Unix milliseconds.
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(from = "WireReason", into = "WireReason")]
        #[non_exhaustive]
        pub enum Blocked {
            $(
                #[doc = concat!("`", $label, "`: ", $sentence, ".")]
                $(#[$about])*
                #[allow(missing_docs, reason = "the sentence explains the fields")]
                $name $({ $($field: $kind),* })?,
            )*
            /// A reason from a newer peer.
            Other(Box<UnknownReason>),
        }

        impl Blocked {
            /// The reasons that this version knows, in their order.
            pub const ROWS: &[ReasonRow] = &[$(ReasonRow {
                label: $label,
                sentence: $sentence,
                remedy: $remedy,
                needs_worker: $needs_worker,
                alarm: super::row::reasons!(@optional $($alarm)?),
                queue_sentence: super::row::reasons!(@optional $($queue_sentence)?),
                queue_remedy: super::row::reasons!(@optional $($queue_remedy)?),
                queue_alarm: super::row::reasons!(@optional $($queue_alarm)?),
            }),*];

            /// Returns the name in JSON and in metrics.
            #[must_use]
            pub fn label(&self) -> &str {
                match self {
                    $(Self::$name { .. } => $label,)*
                    Self::Other(other) => &other.label,
                }
            }

            /// Returns the advice, as a whole sentence.
            #[must_use]
            pub fn remedy(&self) -> &str {
                match self {
                    $(Self::$name { .. } => $remedy,)*
                    Self::Other(other) => &other.remedy,
                }
            }

            /// Returns whether another worker would start the job.
            #[must_use]
            pub fn needs_worker(&self) -> bool {
                match self {
                    $(Self::$name { .. } => $needs_worker,)*
                    Self::Other(other) => other.needs_worker,
                }
            }

            /// Returns the end of "The group …", if the reason deserves a critical notice.
            #[must_use]
            pub fn alarm(&self) -> Option<&str> {
                match self {
                    $(Self::$name { .. } => super::row::reasons!(@optional $($alarm)?),)*
                    Self::Other(other) => other.alarm.as_deref(),
                }
            }

            /// Returns the time at which the reason ends by itself, if it has one.
            #[must_use]
            pub fn until_ms(&self) -> Option<i64> {
                match self {
                    $(Self::$name { $($until,)? .. } => {
                        super::row::reasons!(@optional $(*$until)?)
                    })*
                    Self::Other(other) => other.until,
                }
            }

            /// Drops the time, and the value that ends the sentence, for a caller that lacks them.
            pub(super) fn without_values(self) -> Self {
                let mut texts = WireReason::from(self).texts;
                texts.until = None;
                if let Some(start) = texts.sentence.rfind(" (") {
                    texts.sentence.truncate(start);
                }
                Self::Other(Box::new(texts))
            }

            fn from_known(wire: &WireReason) -> Option<Self> {
                let mut values = wire.values.iter();
                match wire.texts.label.as_str() {
                    $($label => Some(Self::$name $({
                        $($field: serde::Deserialize::deserialize(values.next()?).ok()?),*
                    })?),)*
                    _ => None,
                }
            }
        }

        impl std::fmt::Display for Blocked {
            #[allow(unused_variables, reason = "a sentence need not name every field")]
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {
                    $(Self::$name $({ $($field),* })? => write!(formatter, $sentence),)*
                    Self::Other(other) => formatter.write_str(&other.sentence),
                }
            }
        }

        impl From<WireReason> for Blocked {
            fn from(wire: WireReason) -> Self {
                Self::from_known(&wire).unwrap_or_else(|| Self::Other(Box::new(wire.texts)))
            }
        }

        impl From<Blocked> for WireReason {
            fn from(reason: Blocked) -> Self {
                let texts = UnknownReason {
                    label: reason.label().to_owned(),
                    until: reason.until_ms(),
                    sentence: reason.to_string(),
                    remedy: reason.remedy().to_owned(),
                    needs_worker: reason.needs_worker(),
                    alarm: reason.alarm().map(str::to_owned),
                };
                let values = match reason {
                    $(Blocked::$name $({ $($field),* })? => vec![$($($field.into()),*)?],)*
                    Blocked::Other(_) => Vec::new(),
                };
                Self { texts, values }
            }
        }
    };
}
pub(super) use reasons;

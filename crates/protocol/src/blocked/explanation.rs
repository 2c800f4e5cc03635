//! Reasons on the wire: beside counts, descriptions and views, and in an empty pop's response.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backlog::Backlog;
use super::reasons::Blocked;
use crate::remoting::{Command, JsonBody};

/// Ext field of COUNT_MESSAGES, DESCRIBE_MESSAGE and INSPECT: `true` asks for an [`Explanation`].
pub const EXPLAIN: &str = "explain";
/// Ext field of COUNT_MESSAGES: `true` asks only for the names of the groups that may have lag.
///
/// An older broker answers with all groups.
pub const ONLY_UNFINISHED: &str = "onlyUnfinished";
/// Ext field of the response to a pop that got nothing although jobs wait: a [`Blocked`] as JSON.
pub const BLOCKED: &str = "blocked";

/// The reasons for the subjects of a response, under the key `explanation` of its body.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Explanation {
    /// The counted groups. Those without lag and members, or beyond a size limit, may be absent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, Backlog>,
    /// The described messages that wait, once for each group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<BlockedMessage>,
    /// The listed fairness keys whose jobs wait.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<BlockedKey>,
    /// In a summary, some of the topics whose messages no group reads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<UnreadTopic>,
    /// In a summary, recent losses that the counts no longer show.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<RecentLoss>,
}

/// The jobs and workers that a group has lost on a topic, the last of them within an hour.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentLoss {
    /// The consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// Unfinished messages that retention has dropped.
    pub dropped: u64,
    /// The times that workers have died with jobs since the last success.
    pub deaths: u64,
}

/// A topic that has messages, but no consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnreadTopic {
    /// The topic.
    pub topic: String,
    /// Its stored messages.
    pub messages: u64,
    /// The age of the oldest.
    pub oldest_ms: u64,
}

/// The reason why one message waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedMessage {
    /// The message's log position.
    pub position: u64,
    /// The consumer group, or `None` if the message is in no queue yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The reason.
    pub reason: Blocked,
}

/// The reason why the next job of a fairness key waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedKey {
    /// The topic of the job.
    pub topic: String,
    /// The value of the key.
    pub key: String,
    /// The reason.
    pub reason: Blocked,
}

impl Explanation {
    /// Makes a request ask for an explanation. Older brokers ignore that.
    #[must_use]
    pub fn request(mut request: Command) -> Command {
        request.ext.set(EXPLAIN, "true");
        request
    }

    /// Returns whether a request asks for an explanation.
    #[must_use]
    pub fn is_requested(request: &Command) -> bool {
        request.ext.get(EXPLAIN) == Some("true")
    }

    /// Encodes a response body with this explanation.
    pub fn beside(&self, answer: &impl JsonBody) -> Bytes {
        #[derive(Serialize)]
        struct Body<'a, T> {
            #[serde(flatten)]
            answer: &'a T,
            explanation: &'a Explanation,
        }
        serde_json::to_vec(&Body { answer, explanation: self }).unwrap_or_default().into()
    }

    /// Reads the explanation of a response, if it has a valid one.
    #[must_use]
    pub fn of(response: &Command) -> Option<Self> {
        #[derive(Deserialize)]
        struct Body {
            explanation: Option<Explanation>,
        }
        serde_json::from_slice::<Body>(&response.body).ok()?.explanation
    }

    /// Returns the reason of a message in a group, or without a group that of a parked message.
    #[must_use]
    pub fn of_message(&self, position: u64, group: Option<&str>) -> Option<&Blocked> {
        let is_wanted =
            |one: &&BlockedMessage| one.position == position && one.group.as_deref() == group;
        self.messages.iter().find(is_wanted).map(|message| &message.reason)
    }
}

impl Blocked {
    /// Reads the reason in the response to a pop, if it has a valid one.
    #[must_use]
    pub fn of(response: &Command) -> Option<Self> {
        serde_json::from_str(response.ext.get(BLOCKED)?).ok()
    }

    /// Sets the reason in the response to a pop.
    pub fn add_to(&self, response: &mut Command) {
        response.ext.set(BLOCKED, serde_json::to_string(self).unwrap_or_default());
    }
}

//! Where a job queue lives: at one broker, its *home*, or spread over all.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::job::results;
use crate::names::{DLQ_PREFIX, RETRY_PREFIX};
use crate::remoting::Command;

/// Ext field of each response about a placed queue: the version of the placement that the broker
/// knows. A caller whose route is older looks it up again.
///
/// A poll has this field if its sidecar waits only at the queue's home, as of that version.
pub const PLACEMENT_VERSION: &str = "placementVersion";
/// Ext field of such a response from the only broker of the queue.
pub const IS_ONLY_BROKER: &str = "isOnlyBroker";
/// Ext field of the response to a lookup of a route, topic or group: the [`Placement`] as JSON.
const PLACEMENT: &str = "placement";

/// The brokers of a job queue, as a majority of all brokers has agreed on them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    /// Rises with each change, from 1.
    pub version: u64,
    /// The broker that takes and delivers the jobs. Without one, every broker does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The brokers that still have to hand their part of the queue over to the home.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub leaving: BTreeSet<String>,
    /// The queue was deleted, so its name is as free as one without a placement.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

impl Placement {
    /// Returns whether a broker may have a part of the queue.
    #[must_use]
    pub fn includes(&self, broker: &str) -> bool {
        self.is_served_by(broker) || self.leaving.contains(broker)
    }

    /// Returns whether a broker takes and delivers the queue's jobs.
    #[must_use]
    pub fn is_served_by(&self, broker: &str) -> bool {
        self.home.as_deref().is_none_or(|home| home == broker)
    }

    /// Returns the home and the brokers that are leaving, or nothing for a spread queue.
    pub fn brokers(&self) -> impl Iterator<Item = &String> {
        self.home.iter().chain(&self.leaving)
    }

    /// Returns the home, unless the queue is still moving there.
    #[must_use]
    pub fn only_broker(&self) -> Option<&str> {
        if self.leaving.is_empty() { self.home.as_deref() } else { None }
    }

    /// Describes the home in a few words, if there is one.
    #[must_use]
    pub fn describe(&self) -> Option<String> {
        let home = self.home.as_ref()?;
        if self.leaving.is_empty() {
            return Some(home.clone());
        }
        let leaving = Vec::from_iter(self.leaving.iter().map(String::as_str)).join(", ");
        Some(format!("{home}, moving from {leaving}"))
    }

    /// Returns the placement with the highest version.
    pub fn newest(all: impl IntoIterator<Item = Self>) -> Option<Self> {
        all.into_iter().max_by_key(|placement| placement.version)
    }

    /// Reads the placement that [`Self::add_to`] has put into a response.
    #[must_use]
    pub fn of(answer: &Command) -> Option<Self> {
        serde_json::from_str(answer.ext.get(PLACEMENT)?).ok()
    }

    /// Adds the whole placement to a response.
    pub fn add_to(&self, answer: &mut Command) {
        answer.ext.set(PLACEMENT, serde_json::to_string(self).unwrap_or_default());
    }

    /// Returns the [`PLACEMENT_VERSION`] of a response.
    #[must_use]
    pub fn version_in(answer: &Command) -> Option<u64> {
        answer.ext.get(PLACEMENT_VERSION)?.parse().ok()
    }
}

/// Where an administrator wants a job queue. Its text is `auto`, `none` or a broker's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HomeChoice {
    /// The home that it has, or else the broker with the most room.
    Auto,
    /// On all brokers.
    Spread,
    /// At the broker with this name.
    Broker(String),
}

impl From<&str> for HomeChoice {
    fn from(text: &str) -> Self {
        match text {
            "auto" => Self::Auto,
            "none" => Self::Spread,
            name => Self::Broker(name.to_owned()),
        }
    }
}

/// Returns the job queue that would have this topic for its jobs, failed jobs or results.
#[must_use]
pub fn queue_of(topic: &str) -> Cow<'_, str> {
    if let Some(group) = topic.strip_prefix(DLQ_PREFIX).or(topic.strip_prefix(RETRY_PREFIX)) {
        return Cow::Borrowed(group);
    }
    match topic.split_once(results::PREFIX) {
        Some((namespace, group)) => Cow::Owned(format!("{namespace}{group}")),
        None => Cow::Borrowed(topic),
    }
}

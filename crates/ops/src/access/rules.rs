//! Permissions on topics and consumer groups, evaluated as in Apache RocketMQ.
//!
//! The most specific matching permission wins: an exact name, then the longest prefix, then `*`. In
//! a tie, DENY wins. Without a match, access is denied.

use serde::{Deserialize, Serialize};
use waybill_protocol::job::results;
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX, dlq_topic};

/// An operation on a topic or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Action {
    /// Send to a topic.
    Pub,
    /// Consume from a topic, or as a member of a group.
    Sub,
    /// Create, change, pause and delete the job queue that has the topic's name.
    Manage,
}

/// The target of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A topic, by its name on the brokers.
    Topic(&'a str),
    /// A consumer group, by its name on the brokers.
    Group(&'a str),
    /// The dead-letter topic of a group.
    DeadLetters(&'a str),
}

impl std::fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::Group(name) => write!(f, "group {name}"),
            Self::DeadLetters(group) => write!(f, "topic {}", dlq_topic(group)),
        }
    }
}

/// A permission that a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need<'a> {
    /// The topic or group.
    pub resource: Resource<'a>,
    /// The actions, of which one must be allowed.
    pub any_of: &'static [Action],
    /// Whether the call changes nothing, so that a read-only user may make it.
    pub only_reads: bool,
}

impl<'a> Need<'a> {
    /// Administration. No permission grants an empty list of actions, so only a super user passes.
    pub const SUPER_USER: Self = Self::new(Resource::Topic(""), &[]);

    /// Returns the need of a call that may change something.
    #[must_use]
    #[inline]
    pub const fn new(resource: Resource<'a>, any_of: &'static [Action]) -> Self {
        Self { resource, any_of, only_reads: false }
    }

    /// Returns the same need for a call that changes nothing.
    #[must_use]
    #[inline]
    pub const fn to_read(self) -> Self {
        Self { only_reads: true, ..self }
    }
}

/// The effect of a permission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Decision {
    /// Allows the actions.
    #[default]
    Allow,
    /// Denies the actions.
    Deny,
}

/// A permission on either topics or groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Permission {
    /// A topic name, a prefix followed by `*`, or `*`.
    #[serde(default)]
    pub topic: Option<String>,
    /// A group name, a prefix followed by `*`, or `*`.
    #[serde(default)]
    pub group: Option<String>,
    /// The actions on a topic. For a group, SUB is implied.
    #[serde(default)]
    pub actions: Vec<Action>,
    /// The effect.
    #[serde(default)]
    pub decision: Decision,
}

impl Permission {
    /// Returns how specific the match is, or `None` if resource or action do not match.
    fn specificity(&self, resource: Resource<'_>, action: Action) -> Option<usize> {
        let (pattern, name, about) = match resource {
            Resource::Topic(name) => (self.topic.as_deref()?, name, self.actions.contains(&action)),
            Resource::Group(name) => (self.group.as_deref()?, name, action == Action::Sub),
            Resource::DeadLetters(_) => return None,
        };
        if !about {
            return None;
        }
        match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix).then_some(prefix.len()),
            None => (pattern == name).then_some(usize::MAX),
        }
    }

    /// Returns the reason why the permission is invalid, if it is.
    pub(super) fn problem(&self) -> Option<&'static str> {
        let (name, is_group) = match (&self.topic, &self.group) {
            (Some(name), None) => (name, false),
            (None, Some(name)) => (name, true),
            _ => return Some("set either topic or group"),
        };
        let bare = name.strip_suffix('*').unwrap_or(name);
        let allowed = |c: char| c.is_ascii_alphanumeric() || "_-%|".contains(c);
        if name.is_empty() || !bare.chars().all(allowed) {
            return Some(
                "a name has letters, digits, _, -, % and |, and may end in * to match a prefix",
            );
        }
        match (is_group, self.actions.as_slice()) {
            (false, []) => Some("a topic needs actions: PUB, SUB or both"),
            (true, actions) if actions.iter().any(|action| *action != Action::Sub) => {
                Some("a group has no action but SUB")
            }
            _ => None,
        }
    }
}

/// Whether the permissions allow one of the required actions.
pub(super) fn permit(permissions: &[Permission], need: Need<'_>) -> bool {
    let given = |resource| need.any_of.iter().any(|action| decide(permissions, resource, *action));
    if given(need.resource) {
        return true;
    }
    // Consumers of a group may also read its retries, its dead letters and its results.
    match need.resource {
        Resource::Topic(name) if need.any_of.contains(&Action::Sub) => owning_group(name)
            .is_some_and(|group| {
                !denied(permissions, need.resource)
                    && decide(permissions, Resource::Group(&group), Action::Sub)
            }),
        Resource::DeadLetters(group) => {
            permit(permissions, Need::new(Resource::Topic(&dlq_topic(group)), need.any_of))
        }
        _ => false,
    }
}

/// Returns the group that owns a retry topic, a dead-letter topic or a result topic.
fn owning_group(topic: &str) -> Option<String> {
    match [RETRY_PREFIX, DLQ_PREFIX].into_iter().find_map(|prefix| topic.strip_prefix(prefix)) {
        Some(group) => Some(group.to_owned()),
        None => {
            Some(topic.replacen(results::PREFIX, "", 1)).filter(|it| results::topic(it) == topic)
        }
    }
}

fn denied(permissions: &[Permission], resource: Resource<'_>) -> bool {
    decision(permissions, resource, Action::Sub) == Some(Decision::Deny)
}

fn decide(permissions: &[Permission], resource: Resource<'_>, action: Action) -> bool {
    decision(permissions, resource, action) == Some(Decision::Allow)
}

fn decision(
    permissions: &[Permission],
    resource: Resource<'_>,
    action: Action,
) -> Option<Decision> {
    let matching = permissions
        .iter()
        .filter_map(|one| Some((one.specificity(resource, action)?, one.decision)));
    matching
        .max_by_key(|(exact, decision)| (*exact, *decision == Decision::Deny))
        .map(|(_, decision)| decision)
}

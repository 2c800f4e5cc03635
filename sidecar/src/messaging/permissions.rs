//! The permissions that sending and consuming require. Names include their namespace.

use crate::access::{Action, Need, Resource};

/// Returns the permission to send to a topic.
#[must_use]
pub fn sending(topic: &str) -> Need<'_> {
    Need { resource: Resource::Topic(topic), any_of: &[Action::Pub] }
}

/// Returns the permission to consume in a group.
#[must_use]
pub fn in_group(name: &str) -> Need<'_> {
    Need { resource: Resource::Group(name), any_of: &[Action::Sub] }
}

/// Returns the permissions to consume a topic in a group.
#[must_use]
pub fn consuming<'a>(topic: &'a str, group: &'a str) -> [Need<'a>; 2] {
    [Need { resource: Resource::Topic(topic), any_of: &[Action::Sub] }, in_group(group)]
}

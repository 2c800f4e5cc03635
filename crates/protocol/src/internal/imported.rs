//! Topics and groups that were imported from Apache RocketMQ.
//!
//! Apache's proxy ignores the namespace of a gRPC client, so its users may state any, and expect
//! the plain name. An imported name therefore serves each namespace that has no such name itself.

use serde::{Deserialize, Serialize};

use crate::group_settings::Attributes;
use crate::remoting::JsonBody;

/// The attribute that marks an imported topic or group, with the value `true`.
pub const IMPORTED: &str = "waybill.imported";

/// Returns whether these are the attributes of an imported topic or group.
#[must_use]
pub fn is_imported(attributes: &Attributes) -> bool {
    attributes.contains_key(IMPORTED)
}

/// Marks a topic or group as imported.
pub fn mark_imported(attributes: &mut Attributes) {
    attributes.insert(IMPORTED.to_owned(), "true".to_owned());
}

/// The body of RESOLVE_NAME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NameQuery {
    /// The client's namespace.
    pub namespace: String,
    /// The name as the client knows it.
    pub name: String,
    /// Whether it names a group, and not a topic.
    pub is_group: bool,
}

/// The response to RESOLVE_NAME: the topic or group that one broker has for the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "match")]
pub enum NameMatch {
    /// The namespace has its own.
    Own,
    /// Only an imported one has the name, and it is no job queue.
    Imported,
    /// Neither exists.
    Missing,
}

impl JsonBody for NameQuery {}
impl JsonBody for NameMatch {}

//! Keyspace `Topic`: one row per topic.
//!
//! - Key: the name, UTF-8.
//! - Value: [`TopicInfo`] as JSON, `{"id":u32,"createdMs":i64,"config":{…as on the wire}}`.
//!   Versions that do not know the optional `idSalts` ignore it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use waybill_protocol::remoting::TopicConfig;

use super::settings;

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicInfo {
    /// The topic's id: at least 1, and never reused.
    pub id: u32,
    /// Creation time in milliseconds since 1970.
    pub created_ms: i64,
    /// In a result topic: the salts of the ids that other brokers have transferred, each with the
    /// offset of its newest message in the topic of ids.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub id_salts: BTreeMap<u32, u64>,
    /// The settings.
    pub config: TopicConfig,
}

/// Decodes a row, or returns the reason why it is unreadable.
pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<TopicInfo, String> {
    settings::read(key, value, |info: &TopicInfo| info.config.topic_name.as_str())
}

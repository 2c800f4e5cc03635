//! Keyspace `Topic`: one row per topic.
//!
//! - Key: the name, UTF-8.
//! - Value: [`TopicInfo`] as JSON, `{"id":u32,"createdMs":i64,"config":{…as on the wire}}`.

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
    /// The settings.
    pub config: TopicConfig,
}

/// Decodes a row, or returns the reason why it is unreadable.
pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<TopicInfo, String> {
    settings::read(key, value, |info: &TopicInfo| info.config.topic_name.as_str())
}

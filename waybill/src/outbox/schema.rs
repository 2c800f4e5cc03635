//! The tables and functions in the application's database.
//!
//! A release that changes `schema.sql` raises [`VERSION`], and adds a step `IF installed < N` for
//! any change of a table. Steps only add, because old and new relays run side by side in an upgrade.
//! The script has no `%`, `?` or `:name`, which tools for migrations would take for parameters.

use std::fmt;

use waybill_protocol::internal::job_queue::DELAY_MAX_MS;
use waybill_protocol::job::results;
use waybill_protocol::names::MAX_TOPIC;

pub(super) const VERSION: i32 = 1;
const SCRIPT: &str = include_str!("schema.sql");
const NAME_BYTES_MAX: usize = 63;

/// The name of a schema. It is displayed in quotes, for SQL.
#[derive(Debug, Clone)]
pub(super) struct Schema(String);

impl Schema {
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            return Err(format!("use 1 to {NAME_BYTES_MAX} lower-case letters, digits or _"));
        }
        Ok(Self(name.to_owned()))
    }

    pub(super) fn name(&self) -> &str {
        &self.0
    }

    /// Returns the statement that installs or upgrades the outbox.
    pub(super) fn script(&self) -> String {
        SCRIPT
            .replace("@schema@", &self.to_string())
            .replace("@name@", self.name())
            .replace("@version@", &VERSION.to_string())
            .replace("@delay_max@", &DELAY_MAX_MS.to_string())
            .replace("@name_max@", &(MAX_TOPIC - results::PREFIX.len()).to_string())
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0)
    }
}

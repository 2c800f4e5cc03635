//! Requests of administrators and their tools.

pub(crate) mod backup;
pub(crate) mod broker_config;
pub(crate) mod counts;
mod explain;
pub(crate) mod groups;
pub(crate) mod inspect;
pub(crate) mod key_values;
pub(crate) mod paging;
pub(crate) mod query;
pub(crate) mod redrive;
pub(crate) mod reset;
pub(crate) mod runtime_info;
pub(crate) mod stats;
pub(crate) mod tools;
pub(crate) mod topics;
pub(crate) mod transfer;
pub(crate) mod user_changes;
pub(crate) mod users;

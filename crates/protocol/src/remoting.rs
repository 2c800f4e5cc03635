//! RocketMQ's remoting protocol: frames over a byte stream, a header of named fields, and an opaque
//! body.
//!
//! [`decode`] and [`encode`] turn bytes into a [`Command`] and back; [`Header`]s are typed views of
//! its fields, [`body`] has the JSON bodies, [`codes`] the numbers.

pub mod admin;
mod binary;
pub mod body;
mod changed_by;
mod code_lists;
mod command;
mod ext;
mod frame;
mod header;
mod headers;
mod holder;
mod json;
mod language;
pub mod pop_info;
pub mod queue_table;
pub mod removal;
pub mod requests;
mod silent;
mod subscribed;

/// Request and response codes, with RocketMQ's names.
pub mod codes {
    pub use super::code_lists::{client_error, own_response, request, response};
    pub use super::requests::{canonical, own};
}

pub use body::*;
pub use changed_by::{CHANGED_BY, ChangedBy};
pub use command::{Command, FLAG_ONEWAY, FLAG_RESPONSE, SerializeType, VERSION};
pub use ext::{ExtFields, MAX_EXT_FIELDS};
pub use frame::{DEFAULT_MAX_FRAME, FrameError, decode, encode, encode_head};
pub use header::{Header, HeaderError};
pub use headers::*;
pub use holder::{HELD_MAX, HOLDER_DIED_WITH, HOLDER_WORKS_ON, NAMED_BY_CLIENT, UNRENEWED};
pub use language::Language;
pub use queue_table::MessageQueue;
pub use requests::Treatment;
pub use silent::SILENT;
pub use subscribed::SUBSCRIBED_TOPICS;

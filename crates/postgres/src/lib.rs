//! Connections to PostgreSQL, for the store and for the relay of an outbox: the login, TLS, and the
//! search for the primary among the hosts of a URL.

#![forbid(unsafe_code)]

mod errors;
mod login;
mod search;
mod tls;

pub use self::errors::{Error, SettingNames, classify, server_text};
pub use self::login::{Endpoint, Login, Password, address};
pub use self::search::find_primary;

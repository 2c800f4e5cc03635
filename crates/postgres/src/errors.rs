//! Decides which failures of a connection a repeat can cure, and says what to do about the others.

use std::error::Error as _;
use std::io;

use tokio_postgres::error::DbError;

use crate::tls;

/// The reason why a request to the database failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The database is unreachable or overloaded.
    #[error("{0}")]
    Unavailable(String),
    /// The login or the request is unacceptable. The text ends with a remedy.
    #[error("{0}")]
    Rejected(String),
}

/// The names of a program's settings, for its errors.
#[derive(Debug, Clone, Copy)]
pub struct SettingNames {
    /// The setting with the database's URL.
    pub url: &'static str,
    /// The setting with the password.
    pub credentials: &'static str,
    /// The setting with the authorities of the server's certificate.
    pub ca: &'static str,
    /// The way to name a schema.
    pub schema: &'static str,
}

/// Judges an error of the network, of TLS or of the login. Any other counts as an outage, so a
/// caller first picks out the errors of its own statements.
#[must_use]
pub fn classify(error: &tokio_postgres::Error, names: SettingNames) -> Error {
    if let Some(error) = error.as_db_error() {
        return of_server(error, names);
    }
    let Some(cause) = error.source() else { return Error::Unavailable(error.to_string()) };
    let text = format!("{error}: {cause}");
    let remedy = match cause.downcast_ref::<io::Error>() {
        Some(io) => match io.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(handshake) => tls::remedy(handshake, names),
            None => return Error::Unavailable(text),
        },
        // The driver tells its kinds of errors apart only by their texts.
        None if text.contains("TLS") => {
            format!(
                "turn on ssl at the server, or add sslmode=disable to {} for plain text",
                names.url
            )
        }
        None if text.contains("channel binding") => format!(
            "channel binding needs TLS, a SCRAM password, and a server's certificate that is not \
             signed with RSA-PSS, Ed25519 or ECDSA with SHA-512; correct that, or replace \
             channel_binding=require in {} with sslmode=verify-full",
            names.url
        ),
        None => check_login(names),
    };
    Error::Rejected(format!("{text}; {remedy}"))
}

/// Returns the server's message with its code.
#[must_use]
pub fn server_text(error: &DbError) -> String {
    format!("{} (SQLSTATE {})", error.message(), error.code().code())
}

fn of_server(error: &DbError, names: SettingNames) -> Error {
    let text = server_text(error);
    let remedy = match error.code().code() {
        "28000" | "28P01" => check_login(names),
        "3D000" => format!("create the database, or correct {}", names.url),
        // PgBouncer has one code for all its errors.
        "08P01" if text.contains("unsupported startup parameter") => {
            format!("remove options from {}, and name any schema with {}", names.url, names.schema)
        }
        _ => return Error::Unavailable(text),
    };
    Error::Rejected(format!("{text}; {remedy}"))
}

fn check_login(names: SettingNames) -> String {
    format!("check the user, the password in {}, and the server's pg_hba.conf", names.credentials)
}

pub(crate) fn unavailable(text: &str) -> Error {
    Error::Unavailable(text.to_owned())
}

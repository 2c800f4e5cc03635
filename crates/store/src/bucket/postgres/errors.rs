//! Decides which failures a repeat can cure, and says what to do about the others.

use std::error::Error as _;
use std::io;

use tokio_postgres::Error;
use tokio_postgres::error::DbError;

use super::tls;
use crate::bucket::interface::ObjectError;

const CHECK_LOGIN: &str =
    "check the user, the password in objectStoreCredentialsPath, and the server's pg_hba.conf";

const MAKE_ROOM: &str = "enlarge the database's disk, and set logBytesMax and postgresBytesMax";

pub(super) fn classify(error: Error) -> ObjectError {
    if let Some(error) = error.as_db_error() {
        return of_server(error);
    }
    let Some(cause) = error.source() else { return ObjectError::Unavailable(error.to_string()) };
    let text = format!("{error}: {cause}");
    let remedy = match cause.downcast_ref::<io::Error>() {
        Some(io) => match io.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(handshake) => tls::remedy(handshake),
            None => return ObjectError::Unavailable(text),
        },
        // The driver tells its kinds of errors apart only by their texts.
        None if text.contains("TLS") => {
            "turn on ssl at the server, or add sslmode=disable to objectStoreUrl for plain text"
        }
        None => CHECK_LOGIN,
    };
    ObjectError::Rejected(format!("{text}; {remedy}"))
}

fn of_server(error: &DbError) -> ObjectError {
    let code = error.code().code();
    let text = format!("{} (SQLSTATE {code})", error.message());
    let remedy = match code {
        "28000" | "28P01" => CHECK_LOGIN,
        "3D000" => "create the database, or correct objectStoreUrl",
        "3F000" | "42501" => {
            "grant the broker CREATE on its schema, or SELECT, INSERT and DELETE on an existing \
             waybill_objects, and EXECUTE on pg_logical_emit_message"
        }
        "42P01" => "the table is gone, so check that this is the right database and search_path",
        "53100" => MAKE_ROOM,
        // PgBouncer has one code for all its errors.
        "08P01" if text.contains("unsupported startup parameter") => {
            "remove options from objectStoreUrl, and name any schema with schema=NAME"
        }
        _ if code.starts_with("42") => {
            "compare the server's version and waybill_objects with docs/postgres.md"
        }
        _ => return ObjectError::Unavailable(text),
    };
    ObjectError::Rejected(format!("{text}; {remedy}"))
}

pub(super) fn is_disk_full(error: &ObjectError) -> bool {
    matches!(error, ObjectError::Rejected(text) if text.ends_with(MAKE_ROOM))
}

pub(super) fn unavailable(text: &str) -> ObjectError {
    ObjectError::Unavailable(text.to_owned())
}

pub(super) fn rejected(text: &str) -> ObjectError {
    ObjectError::Rejected(text.to_owned())
}

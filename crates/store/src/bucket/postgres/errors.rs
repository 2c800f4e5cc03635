//! Decides which failures a repeat can cure, and says what to do about the others.

use tokio_postgres::Error;
use waybill_postgres::{SettingNames, server_text};

use crate::bucket::interface::ObjectError;
use crate::bucket::options::{CA_KEY, CREDENTIALS_KEY, URL_KEY};

pub(super) const KEYS: SettingNames =
    SettingNames { url: URL_KEY, credentials: CREDENTIALS_KEY, ca: CA_KEY, schema: "schema=NAME" };

const MAKE_ROOM: &str = "enlarge the database's disk, and set logBytesMax and postgresBytesMax";

pub(super) fn classify(error: Error) -> ObjectError {
    if let Some(error) = error.as_db_error()
        && let Some(remedy) = remedy(error.code().code())
    {
        return ObjectError::Rejected(format!("{}; {remedy}", server_text(error)));
    }
    of_connection(waybill_postgres::classify(&error, KEYS))
}

fn remedy(code: &str) -> Option<&'static str> {
    Some(match code {
        "3F000" | "42501" => {
            "grant the broker CREATE on its schema, or SELECT, INSERT and DELETE on an existing \
             waybill_objects, and EXECUTE on pg_logical_emit_message"
        }
        "42P01" => "the table is gone, so check that this is the right database and search_path",
        "53100" => MAKE_ROOM,
        _ if code.starts_with("42") => {
            "compare the server's version and waybill_objects with docs/postgres.md"
        }
        _ => return None,
    })
}

pub(super) fn of_connection(error: waybill_postgres::Error) -> ObjectError {
    match error {
        waybill_postgres::Error::Unavailable(text) => ObjectError::Unavailable(text),
        waybill_postgres::Error::Rejected(text) => ObjectError::Rejected(text),
    }
}

pub(super) fn for_search(error: ObjectError) -> waybill_postgres::Error {
    match error {
        ObjectError::Unavailable(text) => waybill_postgres::Error::Unavailable(text),
        ObjectError::Rejected(text) => waybill_postgres::Error::Rejected(text),
    }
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

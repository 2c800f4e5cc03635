//! Logs: which process hosts them, and their segments for a backup.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, HostStatus, HostedLog, LOG_NAME};

use crate::request::{field, with_fields};
use crate::{Error, Request};

/// Lists the logs that a process hosts. Only a broker with an object store supports this.
pub fn list() -> Request<HostStatus> {
    Request::json(Command::request(own::LIST_LOGS))
}

/// Makes a process host a log.
pub fn take(log: &str) -> Request<HostedLog> {
    Request::json(with_fields(own::TAKE_LOG, &[(LOG_NAME, field(log))]))
}

/// Gives up the lost log with this id; `None` at a broker that has lost no such log.
pub fn accept_loss(id: &str) -> Request<Option<()>> {
    Request::done(with_fields(own::ACCEPT_LOG_LOSS, &[(LOG_NAME, field(id))]))
        .unless(&[response::QUERY_NOT_FOUND, response::REQUEST_CODE_NOT_SUPPORTED])
}

/// Lists the segments of a broker's log. `T` comes from the store, which defines their outline.
pub fn describe<T: DeserializeOwned + 'static>() -> Request<T> {
    description(&[])
}

/// Like [`describe`], and stops the broker's commits for at most 100 ms.
pub fn pause<T: DeserializeOwned + 'static>() -> Request<T> {
    description(&[("pause", field(true))])
}

/// Like [`describe`], after ending the pause with this number.
pub fn resume<T: DeserializeOwned + 'static>(pause: u64) -> Request<T> {
    description(&[("resume", field(pause))])
}

fn description<T: DeserializeOwned + 'static>(fields: &[(&str, Option<String>)]) -> Request<T> {
    Request::new(with_fields(own::DESCRIBE_LOG, fields), |answer| {
        serde_json::from_slice(&answer.body).map_err(Error::unreadable)
    })
}

/// Has a segment verified up to the log position `end`, and reads the JSON of its checksums;
/// `None` if the segment is gone.
pub fn check_segment(base: u64, seed: u64, end: u64) -> Request<Option<Bytes>> {
    segment(own::CHECK_SEGMENT, &[("base", base), ("seed", seed), ("end", end)])
}

/// Reads at most 4 MiB of a segment; `None` if it is gone.
pub fn read_segment(base: u64, seed: u64, offset: u64, bytes: u64) -> Request<Option<Bytes>> {
    let fields = [("base", base), ("seed", seed), ("offset", offset), ("bytes", bytes)];
    segment(own::READ_SEGMENT, &fields)
}

fn segment(code: i32, fields: &[(&str, u64)]) -> Request<Option<Bytes>> {
    let fields: Vec<_> = fields.iter().map(|(name, value)| (*name, field(value))).collect();
    Request::new(with_fields(code, &fields), |answer| Ok(answer.body))
        .unless(&[response::QUERY_NOT_FOUND])
}

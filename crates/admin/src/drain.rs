//! Emptying a broker before it is removed.

use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, LeftBody, Readers};

use crate::request::{field, with_fields};
use crate::{Error, Request};

/// Counts the messages that removing the broker would lose.
///
/// If a drain `transfers`, results count even after a next step has read them.
pub fn report(transfers: bool) -> Request<LeftBody> {
    Request::json(with_fields(own::COUNT_LEFT, &[("transfers", field(transfers))]))
}

/// Tells a broker of the groups that read elsewhere, and lists those that read at it.
pub fn share_readers(others: &Readers) -> Request<Readers> {
    let body = serde_json::json!(others).to_string();
    Request::new(Command::request(own::SHARE_READERS).with_body(body), |answer| {
        serde_json::from_slice(&answer.body).map_err(Error::unreadable)
    })
}

/// Makes a read-only broker move messages to the brokers at `targets`, for a few seconds.
pub fn transfer(targets: &[String]) -> Request<()> {
    Request::done(with_fields(own::TRANSFER_MESSAGES, &[("targets", field(targets.join(";")))]))
}

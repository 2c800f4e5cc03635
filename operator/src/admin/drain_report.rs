//! The unfinished messages of a draining broker.

use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, LeftBody, Readers};

use super::connection::{refusal, unreadable};
use super::{AdminError, Connection};

/// Describes a drain report in one line.
#[must_use]
pub(crate) fn summary(report: &LeftBody) -> String {
    /// Maximum number of topics to name.
    const NAMED: usize = 5;
    let counts = [
        (report.unread, "unread"),
        (report.in_flight, "in flight"),
        (report.delayed, "delayed"),
        (report.half, "in open transactions"),
        (report.dead_letters, "dead letters"),
    ];
    let parts: Vec<String> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(n, what)| format!("{n} {what}"))
        .collect();
    let named: Vec<&str> = report.topics.iter().take(NAMED).map(String::as_str).collect();
    let more = if report.topics.len() > named.len() { " and others" } else { "" };
    format!("{} (in {}{more})", parts.join(", "), named.join(", "))
}

/// Fetches a broker's drain report.
///
/// # Errors
/// The broker is unreachable, or its version does not support the request.
pub(crate) async fn drain_report(broker: &mut Connection) -> Result<LeftBody, AdminError> {
    let answer = broker.call_checked(Command::request(own::COUNT_LEFT)).await?;
    answer.json().map_err(unreadable)
}

/// Tells a broker of `others`, and returns the groups that read at it.
///
/// # Errors
/// The broker is unreachable, or rejects the request.
pub(crate) async fn share_readers(
    broker: &mut Connection,
    others: &Readers,
) -> Result<Readers, AdminError> {
    let body = serde_json::json!(others).to_string();
    let answer = broker.call(Command::request(own::SHARE_READERS).with_body(body)).await?;
    match answer.code {
        response::SUCCESS => serde_json::from_slice(&answer.body).map_err(unreadable),
        // An older broker drains as it always did.
        response::REQUEST_CODE_NOT_SUPPORTED => Ok(Readers::new()),
        _ => Err(refusal(&answer)),
    }
}

/// Makes a draining broker move messages to the brokers at `targets`, for a few seconds.
///
/// # Errors
/// A broker is unreachable or has no space, or its version does not support the request.
pub(crate) async fn transfer(
    broker: &mut Connection,
    targets: &[String],
) -> Result<(), AdminError> {
    let mut request = Command::request(own::TRANSFER_MESSAGES);
    request.ext.set("targets", targets.join(";"));
    broker.call_checked(request).await.map(drop)
}

//! The unfinished messages of a draining broker.

use waybill_admin::drain;
use waybill_protocol::remoting::{LeftBody, Readers};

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
pub(crate) async fn drain_report(
    broker: &mut Connection,
    transfers: bool,
) -> Result<LeftBody, AdminError> {
    broker.ask(drain::report(transfers)).await
}

/// Tells a broker of `others`, and returns the groups that read at it.
///
/// # Errors
/// The broker is unreachable, or rejects the request.
pub(crate) async fn share_readers(
    broker: &mut Connection,
    others: &Readers,
) -> Result<Readers, AdminError> {
    // An older broker drains as it always did.
    Ok(broker.ask(drain::share_readers(others).if_supported()).await?.unwrap_or_default())
}

/// Makes a draining broker move messages to the brokers at `targets`, for a few seconds.
///
/// # Errors
/// A broker is unreachable or has no space, or its version does not support the request.
pub(crate) async fn transfer(
    broker: &mut Connection,
    targets: &[String],
) -> Result<(), AdminError> {
    broker.ask(drain::transfer(targets)).await
}

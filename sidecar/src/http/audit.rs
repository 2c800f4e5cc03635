//! Describes the administrative calls for the audit line.

use super::call::Call;
use super::errors::Failure;
use crate::access::audit::{Entry, Outcome, Record, excerpt};

/// Runs a call and writes its line, unless `is_action` finds that its success changed nothing.
pub(super) async fn record<T>(
    call: &Call<'_>,
    work: impl Future<Output = Result<T, Failure>>,
    is_action: impl FnOnce(&T) -> bool,
) -> Result<T, Failure> {
    record_as(call, &excerpt(&call.body), work, is_action).await
}

/// Like [`record`], with `detail` in place of a body that may contain a job.
pub(super) async fn record_as<T>(
    call: &Call<'_>,
    detail: &str,
    work: impl Future<Output = Result<T, Failure>>,
    is_action: impl FnOnce(&T) -> bool,
) -> Result<T, Failure> {
    let entry = Entry::begin(describe(call, detail));
    let result = work.await;
    match &result {
        Ok(done) if is_action(done) => entry.end(Outcome::Ok),
        Ok(_) => entry.discard(),
        Err(failure) => {
            let error = failure.clone().into_detail().message;
            let is_refusal = failure.code() == "FORBIDDEN";
            entry.end(if is_refusal { Outcome::Refused(&error) } else { Outcome::Failed(&error) });
        }
    }
    result
}

fn describe(call: &Call<'_>, detail: &str) -> Record {
    // Any peer can send a PROXY header, so its address never stands alone.
    let from = match (call.link.origin.address(), call.link.peer.map(|peer| peer.ip())) {
        (Some(socket), Some(named)) if socket != named => format!("{socket} for {named}"),
        (socket, _) => socket.map(|it| it.to_string()).unwrap_or_default(),
    };
    Record {
        user: call.identity.access_key().map(str::to_owned),
        from,
        via: "http",
        action: call.target.route.name.to_owned(),
        group: call.group().ok().filter(|name| !name.is_empty()),
        topic: call.topic().ok(),
        detail: format!("{} {detail}", call.head.uri.path()).trim_end().to_owned(),
    }
}

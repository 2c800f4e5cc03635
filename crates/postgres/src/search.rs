//! Finds the primary among the hosts of a URL.

use tokio::time::timeout;

use crate::errors::{Error, unavailable};
use crate::login::{Endpoint, Login, address};

/// Tries each address of each host, beginning with the `last` primary.
///
/// `open` connects, and refuses a server that is no primary. A primary that `lacks_standby` may have
/// been deposed, so it is chosen only if no other host is better.
///
/// # Errors
/// No host has given a connection. The text has the reason of each.
pub async fn find_primary<Session, Opening>(
    login: &Login,
    last: Option<Endpoint>,
    open: impl Fn(Endpoint) -> Opening,
    lacks_standby: impl Fn(&Session) -> bool,
) -> Result<Session, Error>
where
    Opening: Future<Output = Result<Session, Error>>,
{
    let mut hosts = Vec::from_iter(&login.url.hosts);
    hosts.sort_by_key(|host| last.as_ref().is_none_or(|last| last.host != **host));
    let mut found = None;
    let mut failures = Vec::new();
    for host in hosts {
        let mut endpoints = login.resolve(host).await.unwrap_or_else(|error| {
            failures.push((address(host), error));
            Vec::new()
        });
        endpoints.sort_by_key(|endpoint| Some(endpoint) != last.as_ref());
        for endpoint in endpoints {
            let opened = timeout(login.connect_timeout(), open(endpoint)).await;
            match opened.unwrap_or_else(|_| Err(unavailable("no connection in time"))) {
                Ok(session) if lacks_standby(&session) => {
                    found = Some(session);
                    break;
                }
                Ok(session) => return Ok(session),
                Err(error) => failures.push((address(host), error)),
            }
        }
    }
    found.ok_or_else(|| join(failures))
}

/// Makes one error of those of several hosts.
fn join(mut failures: Vec<(String, Error)>) -> Error {
    failures.dedup();
    let texts = Vec::from_iter(failures.iter().map(|(host, error)| format!("{host}: {error}")));
    let is_rejected = failures.iter().any(|(_, error)| matches!(error, Error::Rejected(_)));
    match failures.as_slice() {
        [(_, only)] => only.clone(),
        _ if is_rejected => Error::Rejected(texts.join(". ")),
        _ => Error::Unavailable(texts.join(". ")),
    }
}

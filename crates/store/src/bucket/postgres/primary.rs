//! Finds the primary among the hosts of the URL, and notices when another has replaced it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::info;

use super::errors::unavailable;
use super::facts::Facts;
use super::login::{Endpoint, Login, address};
use super::session::Session;
use crate::bucket::interface::ObjectError;

pub(super) struct Primary {
    pub(super) login: Login,
    known: Mutex<Known>,
}

/// The findings of the newest connection.
#[derive(Default)]
struct Known {
    endpoint: Option<Endpoint>,
    facts: Option<Arc<Facts>>,
    failovers: u64,
}

impl Primary {
    pub(super) fn new(login: Login) -> Self {
        Self { login, known: Mutex::default() }
    }

    pub(super) fn facts(&self) -> Option<Arc<Facts>> {
        self.known.lock().facts.clone()
    }

    pub(super) fn failovers(&self) -> u64 {
        self.known.lock().failovers
    }

    /// Returns whether the newest connection has found the same running server as an earlier one.
    pub(super) fn is_current(&self, old: &Facts) -> bool {
        self.facts().is_some_and(|new| (new.history, new.started) == (old.history, old.started))
    }

    /// Tries each address of each host, beginning with the last primary.
    pub(super) async fn connect(&self) -> Result<Session, ObjectError> {
        let last = self.known.lock().endpoint.clone();
        let mut hosts = Vec::from_iter(&self.login.url.hosts);
        hosts.sort_by_key(|host| last.as_ref().is_none_or(|last| last.host != **host));
        let (mut found, mut failures) = (None, Vec::new());
        for host in hosts {
            let mut endpoints = self.login.resolve(host).await.unwrap_or_else(|error| {
                failures.push((address(host), error));
                Vec::new()
            });
            endpoints.sort_by_key(|endpoint| Some(endpoint) != last.as_ref());
            for endpoint in endpoints {
                match self.connect_to(endpoint).await {
                    // It may have been deposed, so another host may be better.
                    Ok(session) if session.facts.lacks_standby() => {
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

    async fn connect_to(&self, endpoint: Endpoint) -> Result<Session, ObjectError> {
        let opening = timeout(self.login.connect_timeout(), Session::open(&self.login, &endpoint));
        let session = opening.await.map_err(|_| unavailable("no connection in time"))??;
        let mut known = self.known.lock();
        if let (Some(old), Some(new)) =
            (known.facts.as_ref().and_then(|it| it.history), session.facts.history)
            && old != new
        {
            if new.system == old.system && new.timeline < old.timeline {
                return Err(unavailable("the server was deposed: another has a later timeline"));
            }
            let host = address(&endpoint.host);
            info!(host, timeline = new.timeline, "the database has a new primary");
            known.failovers += 1;
        }
        known.endpoint = Some(endpoint);
        known.facts = Some(session.facts.clone());
        Ok(session)
    }
}

/// Makes one error of those of several hosts.
fn join(mut failures: Vec<(String, ObjectError)>) -> ObjectError {
    failures.dedup();
    let texts = Vec::from_iter(failures.iter().map(|(host, error)| format!("{host}: {error}")));
    let is_rejected = failures.iter().any(|(_, error)| matches!(error, ObjectError::Rejected(_)));
    match failures.as_slice() {
        [(_, only)] => only.clone(),
        _ if is_rejected => ObjectError::Rejected(texts.join(". ")),
        _ => ObjectError::Unavailable(texts.join(". ")),
    }
}

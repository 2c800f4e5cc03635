//! Finds the primary among the hosts of the URL, and notices when another has replaced it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::info;
use waybill_ops::config::broker::PostgresHost;

use super::errors::unavailable;
use super::login::{Login, address};
use super::session::{Facts, History, Session};
use crate::bucket::interface::ObjectError;

/// The interval between searches for another primary while calls hang.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// After this time, a call that no backend is waiting for was lost on its way, as in a proxy.
const LOST_AFTER: Duration = Duration::from_secs(120);

pub(super) struct Primary {
    pub(super) login: Login,
    known: Mutex<Known>,
    /// The end of the last search. The lock keeps searches to one connection.
    searched_at: tokio::sync::Mutex<Instant>,
}

/// The findings of the newest connection.
#[derive(Default)]
struct Known {
    /// The position of its host in the URL.
    host: usize,
    facts: Option<Facts>,
    failovers: u64,
}

impl Primary {
    pub(super) fn new(login: Login) -> Self {
        Self { login, known: Mutex::default(), searched_at: Instant::now().into() }
    }

    pub(super) fn facts(&self) -> Option<Facts> {
        self.known.lock().facts
    }

    pub(super) fn failovers(&self) -> u64 {
        self.known.lock().failovers
    }

    pub(super) fn is_current(&self, history: Option<History>) -> bool {
        self.facts().is_some_and(|facts| facts.history == history)
    }

    /// Tries each host, beginning with the last primary.
    pub(super) async fn connect(&self) -> Result<Session, ObjectError> {
        let (hosts, first) = (&self.login.url.hosts, self.known.lock().host);
        let (mut found, mut failures, mut is_rejected) = (None, Vec::new(), false);
        for (position, host) in hosts.iter().enumerate().cycle().skip(first).take(hosts.len()) {
            match self.connect_to(position, host).await {
                // It may have been deposed, so another host may be better.
                Ok(session) if session.facts.lacks_standby() => found = Some(session),
                Ok(session) => return Ok(session),
                Err(error) if hosts.len() == 1 => return Err(error),
                Err(error) => {
                    is_rejected |= matches!(error, ObjectError::Rejected(_));
                    failures.push(format!("{}: {error}", address(host)));
                }
            }
        }
        match found {
            Some(session) => Ok(session),
            None if is_rejected => Err(ObjectError::Rejected(failures.join(". "))),
            None => Err(ObjectError::Unavailable(failures.join(". "))),
        }
    }

    async fn connect_to(
        &self,
        position: usize,
        host: &PostgresHost,
    ) -> Result<Session, ObjectError> {
        let opening = timeout(self.login.connect_timeout(), Session::open(&self.login, host));
        let session = opening.await.map_err(|_| unavailable("no connection in time"))??;
        let mut known = self.known.lock();
        if let (Some(old), Some(new)) =
            (known.facts.and_then(|it| it.history), session.facts.history)
            && old != new
        {
            if new.system == old.system && new.timeline < old.timeline {
                return Err(unavailable("the server was deposed: another has a later timeline"));
            }
            info!(host = address(host), timeline = new.timeline, "the database has a new primary");
            known.failovers += 1;
        }
        known.host = position;
        known.facts = Some(session.facts);
        Ok(session)
    }

    /// Completes when a call that begins now can be abandoned without burdening the primary.
    ///
    /// A deposed or frozen server may keep its connections open, and never answer.
    pub(super) async fn wait_until_futile(&self, history: Option<History>) -> ObjectError {
        let began = Instant::now();
        loop {
            sleep(SEARCH_INTERVAL / 4).await;
            if began.elapsed() >= SEARCH_INTERVAL
                && let Some(facts) = Box::pin(self.search()).await
                && began.elapsed() >= LOST_AFTER
                && !facts.has_waiters
            {
                return unavailable("no response");
            }
            if !self.is_current(history) {
                return unavailable("another server has become the primary");
            }
        }
    }

    /// Connects once more, unless another call has just done so.
    async fn search(&self) -> Option<Facts> {
        let mut searched_at = self.searched_at.try_lock().ok()?;
        if searched_at.elapsed() < SEARCH_INTERVAL {
            return None;
        }
        let session = self.connect().await;
        *searched_at = Instant::now();
        Some(session.ok()?.facts)
    }
}

//! Shares a few connections. A call runs as a task, which outlives a caller that leaves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::sleep;
use tokio_postgres::Row;
use waybill_ops::config::Invalid;

use super::errors::{is_disk_full, unavailable};
use super::facts::Facts;
use super::primary::Primary;
use super::session::Session;
use super::sessions::{Loan, Sessions};
use super::statements::Call;
use super::table::Table;
use crate::bucket::interface::ObjectError;
use crate::bucket::options::{DatabaseLimits, URL_KEY};
use crate::bucket::runtime::{chunk_runtime, shared_runtime};
use crate::error::StoreError;

/// After this time, a new connection looks for the reason why a call has no response.
const HANGS_AFTER: Duration = Duration::from_secs(2);
/// After this time, only a wait for a standby or a lock explains that.
const LOST_AFTER: Duration = Duration::from_secs(120);
/// A younger connection survives a rejection, so waiting calls learn of it without a login each.
const REJECTING_AGE_MAX: Duration = Duration::from_secs(5);
/// The slowest link on which a large call is not taken for a lost one.
const BYTES_PER_MS: usize = 128;
/// The part of a large response that may be on its way after the backend has finished.
const BUFFERED_BYTES: usize = 4 * 1024 * 1024;

/// A kind of work. None may take all connections.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lane {
    /// Puts of chunks and seals.
    Chunks,
    /// Listings and small objects.
    Queries,
    /// Large objects and removals. Few run at once, because chunks queue behind them in the WAL.
    Bulk,
}

/// A connection for one call.
pub(super) struct Reservation<'a> {
    lane: Lane,
    session: Session,
    loan: Loan<'a>,
    _permits: Vec<SemaphorePermit<'a>>,
}

pub(super) struct Pool {
    pub(super) sessions: Arc<Sessions>,
    pub(super) table: Table,
    pub(super) runtime: Handle,
    /// Runs the puts of chunks, which so stay on their caller's thread.
    chunk_runtime: Handle,
    calls: Semaphore,
    chunks: Semaphore,
    /// Covers queries and bulk together.
    others: Semaphore,
    bulk: Semaphore,
}

impl Pool {
    pub(super) fn new(primary: Primary, limits: DatabaseLimits) -> Result<Self, Invalid> {
        let invalid = |error: StoreError| Invalid::new(URL_KEY, error.to_string());
        let chunk_runtime = chunk_runtime().map_err(invalid)?;
        // One connection is for finding out why all others hang.
        let leaving = |count: usize| limits.connections.saturating_sub(1 + count).max(1);
        Ok(Self {
            table: Table::new(&primary.login.url, limits.needs_data),
            sessions: Sessions::new(primary, chunk_runtime.clone()),
            runtime: shared_runtime().map_err(invalid)?,
            chunk_runtime,
            calls: Semaphore::new(leaving(0)),
            chunks: Semaphore::new(leaving(1)),
            others: Semaphore::new(leaving(2)),
            bulk: Semaphore::new(leaving(3).min(2)),
        })
    }

    pub(super) fn primary(&self) -> &Primary {
        &self.sessions.primary
    }

    pub(super) async fn call(
        self: &Arc<Self>,
        lane: Lane,
        call: Call,
    ) -> Result<Vec<Row>, ObjectError> {
        let (pool, (mut caller, response)) = (self.clone(), oneshot::channel());
        let runtime = match lane {
            Lane::Chunks => &self.chunk_runtime,
            Lane::Queries | Lane::Bulk => &self.runtime,
        };
        runtime.spawn(async move {
            let reservation = tokio::select! {
                biased;
                () = caller.closed() => return,
                reservation = pool.reserve(lane) => reservation,
            };
            let result = async { pool.run(reservation?, &call).await }.await;
            // The caller may have left meanwhile.
            let _ = caller.send(result);
        });
        response.await.map_err(|_| unavailable("no response"))?
    }

    pub(super) async fn reserve(&self, lane: Lane) -> Result<Reservation<'_>, ObjectError> {
        let limits: &[&Semaphore] = match lane {
            Lane::Chunks => &[&self.chunks, &self.calls],
            Lane::Queries => &[&self.others, &self.calls],
            Lane::Bulk => &[&self.bulk, &self.others, &self.calls],
        };
        let mut permits = Vec::new();
        for limit in limits {
            permits.push(limit.acquire().await.map_err(|_| unavailable("the pool is closed"))?);
        }
        let (session, loan) = self.sessions.borrow().await?;
        Ok(Reservation { lane, session, loan, _permits: permits })
    }

    /// Runs a call to its end. Most failures close the connection: another server may do better.
    pub(super) async fn run(
        &self,
        reservation: Reservation<'_>,
        call: &Call,
    ) -> Result<Vec<Row>, ObjectError> {
        let Reservation { lane, _permits, loan, mut session } = reservation;
        let bytes = match (lane, call) {
            (Lane::Bulk, Call::Read(_)) => BUFFERED_BYTES,
            _ => call.body().len(),
        };
        let own = session.facts.clone();
        let result = tokio::select! {
            biased;
            result = self.table.call(&mut session, call) => result,
            error = self.wait_until_futile(&own, bytes) => Err(error),
        };
        let is_sound = result.as_ref().err().is_none_or(is_disk_full);
        if is_sound && std::mem::take(&mut session.is_new) {
            self.sessions.reset_pause();
        }
        let is_rejected = matches!(result, Err(ObjectError::Rejected(_)));
        if is_sound || (is_rejected && own.asked_at.elapsed() < REJECTING_AGE_MAX) {
            session.used_at = Instant::now();
            loan.give_back(session);
        }
        result
    }

    /// Completes when a call that begins now can be abandoned without burdening the primary.
    ///
    /// A deposed server or a proxy may keep its connections open, and never answer.
    async fn wait_until_futile(&self, own: &Facts, bytes: usize) -> ObjectError {
        let began = Instant::now();
        let arrival = HANGS_AFTER + Duration::from_millis((bytes / BYTES_PER_MS) as u64);
        loop {
            sleep(HANGS_AFTER / 8).await;
            if !self.primary().is_current(own) {
                return unavailable("the server has restarted, or another has become the primary");
            }
            if began.elapsed() >= HANGS_AFTER {
                self.sessions.refresh_facts();
            }
            let Some(newest) = self.primary().facts() else { continue };
            let age = newest.asked_at.saturating_duration_since(began);
            if (age >= arrival && newest.lacks_call_of(own))
                || (age >= LOST_AFTER && !newest.has_waiters)
            {
                // The idle connections have come the same way.
                self.sessions.close_unused_since(newest.asked_at);
                return unavailable("a call was lost on its way to the server or back");
            }
        }
    }
}

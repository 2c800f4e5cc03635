//! A bounded set of connections. A call runs as a task, which outlives a caller that leaves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::sleep;
use tokio_postgres::Row;
use waybill_ops::config::Invalid;

use super::errors::unavailable;
use super::login::Login;
use super::primary::Primary;
use super::session::Session;
use super::statements::Call;
use crate::bucket::interface::ObjectError;
use crate::bucket::options::URL_KEY;
use crate::bucket::runtime::{chunk_runtime, shared_runtime};
use crate::error::StoreError;

/// Longer than the time between checkpoints, which would otherwise connect anew each time.
const IDLE_MAX: Duration = Duration::from_secs(90);
/// A call that waits for a connection reports a missing standby after this time.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);

/// A share of the connections, so that no other work keeps a send waiting for one.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lane {
    /// Puts of chunks and seals.
    Chunks,
    /// Listings and small objects.
    Queries,
    /// Large objects and removals. Few run at once, because chunks queue behind them in the WAL.
    Bulk,
}

struct Connections {
    permits: Semaphore,
    /// The most recently used comes last.
    idle: Mutex<Vec<Session>>,
}

impl Connections {
    fn new(count: usize) -> Self {
        Self { permits: Semaphore::new(count), idle: Mutex::default() }
    }
}

/// The right to use one connection of a lane.
pub(super) struct Reservation<'a> {
    connections: &'a Connections,
    _permit: SemaphorePermit<'a>,
}

pub(super) struct Pool {
    pub(super) primary: Primary,
    /// Owns the sockets. A caller's runtime may be blocked, or end before the pool.
    pub(super) runtime: Handle,
    /// Owns those of `chunks` instead, so that a put stays on its caller's thread.
    chunk_runtime: Handle,
    chunks: Connections,
    queries: Connections,
    bulk: Connections,
    /// A table that vanishes is not made again: a running log must not go on in an empty database.
    has_seen_table: AtomicBool,
}

impl Pool {
    pub(super) fn new(login: Login) -> Result<Self, Invalid> {
        let invalid = |error: StoreError| Invalid::new(URL_KEY, error.to_string());
        Ok(Self {
            primary: Primary::new(login),
            runtime: shared_runtime().map_err(invalid)?,
            chunk_runtime: chunk_runtime().map_err(invalid)?,
            chunks: Connections::new(6),
            queries: Connections::new(3),
            bulk: Connections::new(2),
            has_seen_table: AtomicBool::new(false),
        })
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
        let connections = match lane {
            Lane::Chunks => &self.chunks,
            Lane::Queries => &self.queries,
            Lane::Bulk => &self.bulk,
        };
        let lacks_standby = async {
            sleep(EXPLAIN_AFTER).await;
            self.primary.facts().is_some_and(|facts| facts.lacks_standby())
        };
        tokio::select! {
            biased;
            permit = connections.permits.acquire() => {
                let permit = permit.map_err(|_| unavailable("the connections are closed"))?;
                Ok(Reservation { connections, _permit: permit })
            }
            true = lacks_standby => {
                Err(unavailable("commits wait for a synchronous standby, but none is connected"))
            }
        }
    }

    /// Runs a call to its end. A failure closes the connection, whose backend waits no longer.
    pub(super) async fn run(
        &self,
        reservation: Reservation<'_>,
        call: &Call,
    ) -> Result<Vec<Row>, ObjectError> {
        let mut session = match self.take_idle(reservation.connections) {
            Some(session) => session,
            None => Box::pin(self.primary.connect()).await?,
        };
        let history = session.facts.history;
        let lacks_table = !session.facts.has_table && !self.has_seen_table.load(Ordering::Relaxed);
        let finds_nothing = lacks_table && matches!(call, Call::Read(_) | Call::List { .. });
        let work = async {
            if lacks_table {
                session.refuse_hidden_table().await?;
                if finds_nothing {
                    return session.call(&Call::Barrier).await;
                }
                session.create_table().await?;
            }
            session.call(call).await
        };
        let rows = tokio::select! {
            biased;
            rows = work => rows?,
            error = self.primary.wait_until_futile(history) => return Err(error),
        };
        // Only a new connection would notice that another process has created the table.
        if !finds_nothing {
            self.has_seen_table.store(true, Ordering::Relaxed);
            reservation.connections.idle.lock().push(session);
        }
        Ok(rows)
    }

    fn take_idle(&self, connections: &Connections) -> Option<Session> {
        let mut idle = connections.idle.lock();
        idle.retain(|session| session.used_at.elapsed() < IDLE_MAX);
        loop {
            let mut session = idle.pop()?;
            if self.primary.is_current(session.facts.history) && session.is_open() {
                return Some(session);
            }
        }
    }
}

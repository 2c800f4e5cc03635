//! Objects as the rows of one table in PostgreSQL.
//!
//! PostgreSQL commits locally, and then waits for its standby. If that wait is broken off, it shows
//! and even confirms a commit that a failover will lose. A read can confirm a send, and a missing
//! claim proves ownership, so three rules hold for every call:
//!
//! 1. It is a replicated commit, even if it changes nothing (`statements.rs`). The WAL is
//!    replicated in order, so the standby then has all that the call saw.
//! 2. A warning fails it, because nothing else reveals a cancelled wait (`session.rs`).
//! 3. It keeps its connection until it ends, even if the caller has left (`pool.rs`). A backend
//!    waits on without its client, so repeats would use up the server's connections.

mod combine;
mod errors;
mod facts;
mod pool;
mod primary;
mod session;
mod sessions;
mod statements;
mod table;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_postgres::Row;
use waybill_ops::config::Invalid;

use self::combine::Combiner;
use self::pool::{Lane, Pool};
use self::primary::Primary;
use self::statements::{Call, column, first_column};
use super::interface::{
    Creation, ObjectError, ObjectFolder, ObjectFuture, ObjectInfo, Objects, StrayClaim, TableStats,
    Tuning,
};
use super::options::BucketOptions;
use super::prefixes;

/// Measuring reads every row's header, so the logs of a process share a result for this long.
const SIZES_AGE_MAX: Duration = Duration::from_secs(25);
/// While calls hang, facts are renewed more often than this.
const FACTS_AGE_MAX: Duration = Duration::from_secs(10);
/// Smaller topics may take the table beyond its limit by this part of it.
const EXCESS_DIVISOR: u64 = 4;

/// The objects below a prefix. All folders of a URL share their connections.
#[derive(Clone)]
pub(super) struct Database {
    pool: Arc<Pool>,
    /// Empty, or ends with a slash.
    prefix: String,
    chunk_reads: Arc<Combiner>,
    removals: Arc<Combiner>,
    sizes: Arc<Mutex<Option<(Instant, TableStats)>>>,
    bytes_max: u64,
    is_over_limit: Arc<AtomicBool>,
    /// Until a put has succeeded, nothing can be promised about commits.
    has_stored: Arc<AtomicBool>,
}

impl Database {
    pub(super) fn new(options: &BucketOptions) -> Result<Self, Invalid> {
        let primary = Primary::new(options)?;
        let login = &primary.login;
        if !login.url.ignored.is_empty() {
            let parameters = login.url.ignored.join(", ");
            tracing::warn!(
                parameters,
                "ignoring parameters of other drivers in the database's URL"
            );
        }
        Ok(Self {
            prefix: login.url.name_prefix(),
            pool: Arc::new(Pool::new(primary, options.limits)?),
            chunk_reads: Combiner::new(Lane::Queries, Call::Read),
            removals: Combiner::new(Lane::Bulk, Call::Remove),
            sizes: Arc::default(),
            bytes_max: options.limits.bytes_max,
            is_over_limit: Arc::default(),
            has_stored: Arc::default(),
        })
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns `None` for the one row of an empty listing.
    fn entry(&self, row: &Row) -> Result<Option<ObjectInfo>, ObjectError> {
        let path: Option<&str> = column(row, "name")?;
        let Some(name) = path.and_then(|it| it.strip_prefix(&self.prefix)) else { return Ok(None) };
        Ok(Some(ObjectInfo {
            name: name.to_owned(),
            size: column::<i64>(row, "size")?.unsigned_abs(),
            modified_ms: column(row, "created_ms")?,
        }))
    }

    async fn sizes(&self) -> Result<TableStats, ObjectError> {
        let known = *self.sizes.lock();
        if let Some((_, sizes)) = known.filter(|(at, _)| at.elapsed() < SIZES_AGE_MAX) {
            return Ok(sizes);
        }
        let rows = self.pool.call(Lane::Queries, Call::Measure).await?;
        let sizes = TableStats {
            table_bytes: first_column::<i64>(&rows, "table_bytes")?.unsigned_abs(),
            live_bytes: first_column::<i64>(&rows, "live_bytes")?.unsigned_abs(),
            failovers: 0,
        };
        *self.sizes.lock() = Some((Instant::now(), sizes));
        Ok(sizes)
    }
}

fn lane_of(name: &str) -> Lane {
    match name.split_inclusive('/').next() {
        Some(prefixes::CHUNKS) => Lane::Chunks,
        Some(prefixes::CLAIMS | prefixes::CHECKPOINTS | prefixes::PROBES) => Lane::Queries,
        _ => Lane::Bulk,
    }
}

impl Objects for Database {
    fn location(&self) -> String {
        let root = self.pool.primary().login.location();
        match self.prefix.strip_suffix('/') {
            Some(prefix) => format!("{root}?prefix={prefix}"),
            None => root,
        }
    }

    fn fence_remedy(&self) -> String {
        "connect to one primary, and remove any rule or trigger from waybill_objects".to_owned()
    }

    fn tuning(&self) -> Tuning {
        // Chunks are tiny and many here, so bytes or time usually bring the checkpoint first.
        Tuning {
            checkpoint_chunks: 10_000,
            removals: 256,
            has_quick_puts: true,
            bulk_delays_chunks: true,
        }
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, Creation> {
        Box::pin(async move {
            // Once large objects have taken the disk, the other files cannot grow, and chunks need
            // the room that the padding has left.
            let is_padded = name.starts_with(prefixes::RESERVE) && !self.pool.table.has_been_full();
            let call = match self.path(name) {
                path if is_padded => Call::CreatePadded { path, bytes },
                path => Call::Create { path, bytes },
            };
            let rows = self.pool.call(lane_of(name), call).await?;
            self.has_stored.store(true, Ordering::Relaxed);
            Ok(if first_column(&rows, "is_new")? { Creation::Created } else { Creation::Exists })
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            if name.starts_with(prefixes::CHUNKS) {
                return self.chunk_reads.call(&self.pool, self.path(name)).await;
            }
            let rows = self.pool.call(lane_of(name), Call::Read(vec![self.path(name)])).await?;
            Ok(first_column::<Option<&[u8]>>(&rows, "bytes")?.map(Bytes::copy_from_slice))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            let call = Call::list(self.path(prefix), self.path(after));
            let rows = self.pool.call(Lane::Queries, call).await?;
            rows.iter().filter_map(|row| self.entry(row).transpose()).collect()
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            let path = self.path(name);
            if name.starts_with(prefixes::RESERVE) {
                return self.pool.call(Lane::Queries, Call::RemovePadded(path)).await.map(drop);
            }
            self.removals.call(&self.pool, path).await.map(drop)
        })
    }

    fn stall_cause(&self) -> Option<String> {
        let facts = self.pool.primary().facts().filter(|it| it.asked_at.elapsed() < FACTS_AGE_MAX);
        let problem = facts.and_then(|facts| facts.standby_problem()).map(str::to_owned);
        problem.or_else(|| Some(self.pool.sessions.login_error()?.to_string()))
    }

    fn misplacement(&self) -> Option<String> {
        self.pool.table.misplacement()
    }

    fn stray_claims(&self) -> Vec<StrayClaim> {
        let in_folder = |claim: &StrayClaim| {
            let name = claim.name.strip_prefix(&self.prefix)?.to_owned();
            Some(StrayClaim { name, ..claim.clone() })
        };
        self.pool.table.stray_claims().iter().filter_map(in_folder).collect()
    }

    fn bytes_left(&self) -> Option<ObjectFuture<'_, Option<u64>>> {
        if self.bytes_max == 0 {
            return None;
        }
        Some(Box::pin(async move {
            let vacuums = self.is_over_limit.load(Ordering::Relaxed);
            let rows = self.pool.call(Lane::Queries, Call::Estimate { vacuums }).await?;
            let used = first_column::<i64>(&rows, "used_bytes")?.unsigned_abs();
            let excess = used.checked_sub(self.bytes_max);
            self.is_over_limit.store(excess.is_some(), Ordering::Relaxed);
            Ok(excess.map(|excess| (self.bytes_max / EXCESS_DIVISOR).saturating_sub(excess)))
        }))
    }

    fn table_stats(&self) -> Option<ObjectFuture<'_, TableStats>> {
        Some(Box::pin(async move {
            let sizes = self.sizes().await?;
            Ok(TableStats { failovers: self.pool.primary().failovers(), ..sizes })
        }))
    }
}

impl ObjectFolder for Database {
    fn folder(&self, name: &str) -> Arc<dyn ObjectFolder> {
        Arc::new(Self { prefix: format!("{}{name}/", self.prefix), ..self.clone() })
    }

    fn for_locked_writer(&self) -> Arc<dyn ObjectFolder> {
        Arc::new(self.clone())
    }

    fn advice(&self) -> Vec<&'static str> {
        let primary = self.pool.primary();
        match primary.facts() {
            Some(facts) if facts.lacks_standby() => {
                vec![
                    "The server waits for a synchronous standby, but none is connected: start one.",
                ]
            }
            Some(facts) if self.has_stored.load(Ordering::Relaxed) => {
                facts.advice(primary.replication)
            }
            _ => Vec::new(),
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location())
    }
}

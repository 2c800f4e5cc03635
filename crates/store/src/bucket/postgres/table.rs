//! Finds, creates and vacuums the table.
//!
//! Statements name it with its schema, because a pooler may drop the `search_path` of a login.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use tracing::{debug, warn};
use waybill_ops::config::broker::PostgresUrl;

use super::errors::{is_disk_full, rejected};
use super::session::Session;
use super::statements::{Call, column, create_table, first_column};
use crate::bucket::interface::{ObjectError, StrayClaim};

const VACUUM_PAUSE: Duration = Duration::from_secs(1);
/// The most vacuums of a new table, and the pause between them.
const FIRST_VACUUMS: u32 = 20;
const FIRST_VACUUM_PAUSE: Duration = Duration::from_millis(50);

/// Returns a row for each index of the table `$1` that has no map of free space.
const UNMAPPED: &str = "
SELECT 1 FROM pg_class t JOIN pg_index ON indrelid IN (t.oid, t.reltoastrelid)
WHERE t.oid = $1::regclass AND pg_relation_size(indexrelid, 'fsm') = 0";

/// Looks along the path `$1`, or else the connection's. Returns one row.
const FIND: &str = "
WITH path AS MATERIALIZED (
  SELECT set_config('search_path', coalesce($1, current_setting('search_path')), true)
), found AS MATERIALIZED (
  SELECT to_regclass('waybill_objects') AS id, quote_ident(current_schema()) AS first FROM path
)
SELECT relnamespace::regnamespace::text AS schema, first,
  has_table_privilege(id, 'INSERT') IS TRUE AS is_writable,
  (relpersistence <> 'p') IS TRUE AS is_unlogged,
  EXISTS (SELECT FROM pg_attribute JOIN pg_collation c ON c.oid = attcollation
    WHERE attrelid = id AND attname = 'name' AND collname <> 'C') AS is_missorted
FROM found LEFT JOIN pg_class ON oid = id";

/// Finds a table that the role may have used before its `search_path` changed.
const HIDDEN: &str = "
SELECT oid::regclass::text AS name FROM pg_class
WHERE relname = 'waybill_objects' AND NOT pg_table_is_visible(oid)
  AND has_table_privilege(oid, 'INSERT')
LIMIT 1";

/// Finds the schemas with a table that the role may have used.
const USABLE: &str = "
SELECT relnamespace::regnamespace::text AS schema FROM pg_class
WHERE relname = 'waybill_objects' AND has_schema_privilege(relnamespace, 'USAGE')
  AND has_table_privilege(oid, 'INSERT') AND has_table_privilege(oid, 'SELECT')
ORDER BY oid LIMIT 16";

pub(super) struct Table {
    /// The schemas that the URL asks for.
    path: Option<String>,
    /// Whether `path` comes from `options`, which releases up to 0.3.0 left to the server.
    is_from_options: bool,
    needs_data: bool,
    prefix: String,
    stray_claims: OnceLock<Vec<StrayClaim>>,
    /// Never changes: a running log must not go on in another table, or in a new one.
    found: OnceLock<Found>,
    next_vacuum: Mutex<Instant>,
    /// The vacuums that need no pause. After a removal, the indexes take two to free their pages.
    due_vacuums: AtomicU8,
    has_been_full: AtomicBool,
}

struct Found {
    /// Quoted by the server.
    schema: String,
    name: String,
    misplacement: Option<String>,
}

impl Found {
    fn new(schema: &str) -> Self {
        Self { schema: schema.to_owned(), name: name_in(schema), misplacement: None }
    }
}

impl Table {
    pub(super) fn new(url: &PostgresUrl, needs_data: bool) -> Self {
        Self {
            path: url.search_path(),
            is_from_options: url.schema.is_empty() && url.search_path().is_some(),
            needs_data,
            prefix: url.name_prefix(),
            stray_claims: OnceLock::new(),
            found: OnceLock::new(),
            next_vacuum: Instant::now().into(),
            due_vacuums: AtomicU8::new(0),
            has_been_full: AtomicBool::new(false),
        }
    }

    pub(super) fn misplacement(&self) -> Option<String> {
        self.found.get()?.misplacement.clone()
    }

    pub(super) fn stray_claims(&self) -> &[StrayClaim] {
        self.stray_claims.get().map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn has_been_full(&self) -> bool {
        self.has_been_full.load(Ordering::Relaxed)
    }

    /// Runs a call. One that only reads creates no table.
    pub(super) async fn call(
        &self,
        session: &mut Session,
        call: &Call,
    ) -> Result<Vec<Row>, ObjectError> {
        let only_reads = matches!(call, Call::Read(_) | Call::List { .. });
        let table = match self.found.get().filter(|_| session.has_checked_table) {
            None => Box::pin(self.open(session, only_reads)).await?,
            table => table,
        };
        let Some(Found { name, .. }) = table else { return session.call("", &Call::Barrier).await };
        if let Call::Estimate { vacuums } = call {
            if *vacuums {
                Box::pin(self.vacuum(session, name)).await;
            }
            return session.query(name, call).await;
        }
        let result = session.call(name, call).await;
        if result.as_ref().is_err_and(is_disk_full) {
            self.has_been_full.store(true, Ordering::Relaxed);
            Box::pin(self.vacuum(session, name)).await;
        } else if matches!(call, Call::Remove(_) | Call::RemovePadded(_)) {
            self.due_vacuums.store(2, Ordering::Relaxed);
        }
        result
    }

    /// Frees the space of removed objects sooner than autovacuum, if the role owns the table.
    async fn vacuum(&self, session: &mut Session, name: &str) {
        let Ok(mut next) = self.next_vacuum.try_lock() else { return };
        let began = Instant::now();
        let due = self.due_vacuums.swap(0, Ordering::Relaxed);
        self.due_vacuums.fetch_max(due.saturating_sub(1), Ordering::Relaxed);
        if due > 0 || began >= *next {
            if let Err(error) = session.execute(&vacuum_of(name)).await {
                debug!(%error, "cannot vacuum the table");
            }
            *next = Instant::now() + VACUUM_PAUSE + 4 * began.elapsed();
        }
    }

    async fn open(
        &self,
        session: &mut Session,
        only_reads: bool,
    ) -> Result<Option<&Found>, ObjectError> {
        if self.found.get().is_none()
            && let Some(found) = self.locate(session, only_reads).await?
            && self.found.set(found).is_ok()
            && let Some(misplacement) = self.misplacement()
        {
            warn!("{misplacement}");
        }
        let Some(found) = self.found.get() else { return Ok(None) };
        check(&find(session, Some(&found.schema)).await?)?;
        session.has_checked_table = true;
        Ok(Some(found))
    }

    async fn locate(
        &self,
        session: &mut Session,
        only_reads: bool,
    ) -> Result<Option<Found>, ObjectError> {
        let rows = find(session, self.path.as_deref()).await?;
        let schema = first_column(&rows, "schema")?;
        if let Some(found) = self.find_misplaced(session, schema).await? {
            return Ok(Some(found));
        }
        self.check_empty(session, schema).await?;
        if let Some(schema) = schema {
            return Ok(Some(Found::new(schema)));
        }
        if self.path.is_none() {
            refuse_hidden(session).await?;
        }
        if only_reads {
            return Ok(None);
        }
        let Some(schema) = first_column(&rows, "first")? else {
            let path = self.path.as_deref().unwrap_or("the role's search_path");
            return Err(ObjectError::Rejected(format!(
                "no schema is usable ({path}); create it, and grant the broker USAGE and CREATE"
            )));
        };
        create(session, &name_in(schema)).await?;
        Ok(Some(Found::new(schema)))
    }

    /// Finds the table that an earlier release has filled instead of the one in `intended`.
    async fn find_misplaced(
        &self,
        session: &mut Session,
        intended: Option<&str>,
    ) -> Result<Option<Found>, ObjectError> {
        let (Some(path), true) = (&self.path, self.is_from_options) else { return Ok(None) };
        let rows = find(session, None).await?;
        let Some(schema) = first_column(&rows, "schema")? else { return Ok(None) };
        if Some(schema) == intended
            || !first_column::<bool>(&rows, "is_writable")?
            || !self.has_data(session, schema).await?
        {
            return Ok(None);
        }
        if let Some(intended) = intended
            && self.has_data(session, intended).await?
        {
            return Ok(None);
        }
        let misplacement = Some(format!(
            "objectStoreUrl asks for the search_path {path}, but a pooler drops that option, and \
             the data is in the schema {schema}; replace the option with schema={schema} if that \
             data belongs to this installation, and otherwise with schema={path}"
        ));
        Ok(Some(Found { misplacement, ..Found::new(schema) }))
    }

    /// Looks for signs that a missing or empty table is the result of a changed host or pooler.
    async fn check_empty(
        &self,
        session: &mut Session,
        schema: Option<&str>,
    ) -> Result<(), ObjectError> {
        if !self.needs_data && !self.is_from_options {
            return Ok(());
        }
        if let Some(schema) = schema
            && self.has_data(session, schema).await?
        {
            return Ok(());
        }
        if self.needs_data {
            return Err(rejected(
                "postgresLogsExist is set, but this table has no log; check the host, database, \
                 schema and prefix in objectStoreUrl, or finish the restore",
            ));
        }
        let mut claims = Vec::new();
        let tables = session.ask(USABLE, &[]).await?;
        for table in &tables {
            let schema: &str = column(table, "schema")?;
            let text = format!(
                "SELECT name, bytes FROM {} WHERE starts_with(name, $1)
                   AND substr(name, length($1) + 1) ~ '^[^/]+/epoch/'
                 ORDER BY created DESC LIMIT 256",
                name_in(schema)
            );
            for row in session.ask(&text, &[(&self.prefix, Type::TEXT)]).await? {
                claims.push(StrayClaim {
                    schema: schema.to_owned(),
                    name: column(&row, "name")?,
                    bytes: Bytes::copy_from_slice(column(&row, "bytes")?),
                });
            }
        }
        self.stray_claims.get_or_init(|| claims);
        Ok(())
    }

    /// Returns whether a table has a log or a backup with the URL's prefix.
    async fn has_data(&self, session: &mut Session, schema: &str) -> Result<bool, ObjectError> {
        let text = format!(
            "SELECT 1 FROM {} WHERE starts_with(name, $1) AND substr(name, length($1) + 1)
               ~ '^([^/]+/epoch/|backups/[^/]+$)' LIMIT 1",
            name_in(schema)
        );
        Ok(!session.ask(&text, &[(&self.prefix, Type::TEXT)]).await?.is_empty())
    }
}

fn name_in(schema: &str) -> String {
    format!("{schema}.waybill_objects")
}

fn vacuum_of(name: &str) -> String {
    format!("VACUUM (SKIP_LOCKED, INDEX_CLEANUP ON) {name}")
}

async fn find(session: &mut Session, path: Option<&str>) -> Result<Vec<Row>, ObjectError> {
    session.ask(FIND, &[(&path, Type::TEXT)]).await
}

/// Needs no fence, because that of the next call covers it.
async fn create(session: &mut Session, name: &str) -> Result<(), ObjectError> {
    // Vacuum keeps maps of free space, whose files it could not create on a full disk. Those of
    // the indexes appear at the second vacuum after a removal, with a transaction in between.
    // Any statement that runs meanwhile can hold a vacuum back.
    session.execute(&create_table(name)).await?;
    for _ in 0..FIRST_VACUUMS {
        session.execute(&vacuum_of(name)).await?;
        if session.ask(UNMAPPED, &[(&name, Type::TEXT)]).await?.is_empty() {
            break;
        }
        session.execute("SELECT txid_current()").await?;
        tokio::time::sleep(FIRST_VACUUM_PAUSE).await;
    }
    Ok(())
}

/// A second table would begin an empty log, and could not fence the owner of the first.
async fn refuse_hidden(session: &mut Session) -> Result<(), ObjectError> {
    let hidden = session.ask(HIDDEN, &[]).await?;
    if hidden.is_empty() {
        return Ok(());
    }
    let name: &str = first_column(&hidden, "name")?;
    Err(ObjectError::Rejected(format!(
        "the table {name} exists, but the role's search_path does not reach it; restore that path \
         and USAGE on the schema, or choose a schema with schema=NAME in objectStoreUrl"
    )))
}

fn check(rows: &[Row]) -> Result<(), ObjectError> {
    if first_column(rows, "is_unlogged")? {
        return Err(rejected(
            "the table is unlogged, so a crash would empty it; run ALTER TABLE waybill_objects \
             SET LOGGED",
        ));
    }
    if first_column(rows, "is_missorted")? {
        return Err(rejected(
            "the table does not sort names by bytes; run ALTER TABLE waybill_objects ALTER name \
             TYPE text COLLATE \"C\"",
        ));
    }
    Ok(())
}

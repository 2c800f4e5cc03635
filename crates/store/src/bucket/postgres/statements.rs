//! The table, and the statement of each call.

use bytes::Bytes;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, ToSql, Type};

use crate::bucket::interface::ObjectError;

/// Chunks live for seconds, so vacuum must not wait for a share of a large table to be dead.
/// Truncation is off because it locks the table. The advisory lock's number spells "waybill".
pub(super) const CREATE_TABLE: &str = r#"
SELECT pg_advisory_xact_lock(33602696198581356);
CREATE TABLE waybill_objects (
  name text COLLATE "C" PRIMARY KEY,
  bytes bytea NOT NULL,
  created timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (
  autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_scale_factor = 0,
  autovacuum_vacuum_threshold = 1000, toast.autovacuum_vacuum_threshold = 1000,
  autovacuum_vacuum_cost_delay = 0, toast.autovacuum_vacuum_cost_delay = 0,
  vacuum_truncate = false, toast.vacuum_truncate = false
);
ALTER TABLE waybill_objects ALTER bytes SET STORAGE EXTERNAL, ALTER bytes SET STATISTICS 0"#;

/// Finds a table that the role may have used before its `search_path` changed. A path that comes
/// from the URL is deliberate.
pub(super) const HIDDEN_TABLE: &str = "
SELECT oid::regclass::text AS name FROM pg_class
WHERE relname = 'waybill_objects' AND NOT pg_table_is_visible(oid)
  AND has_table_privilege(oid, 'INSERT')
  AND (SELECT source FROM pg_settings WHERE name = 'search_path') <> 'client'
LIMIT 1";

/// Commits nothing, so it is answered without a standby too.
pub(super) const FACTS: &str = "
SELECT current_setting('transaction_read_only')::bool AS is_read_only,
  current_setting('synchronous_standby_names') <> '' AS is_synchronous,
  current_setting('fsync')::bool AS has_fsync,
  current_setting('autovacuum')::bool AS has_autovacuum,
  (SELECT count(*) FROM pg_stat_replication) AS standbys,
  EXISTS (SELECT FROM pg_stat_activity WHERE usename = session_user
    AND (wait_event = 'SyncRep' OR wait_event_type = 'Lock')) AS has_waiters,
  to_regclass('waybill_objects') IS NOT NULL AS has_table,
  EXISTS (SELECT FROM pg_class WHERE oid = to_regclass('waybill_objects')
    AND relpersistence <> 'p') AS is_unlogged,
  EXISTS (SELECT FROM pg_attribute JOIN pg_collation c ON c.oid = attcollation
    WHERE attrelid = to_regclass('waybill_objects') AND attname = 'name'
    AND collname <> 'C') AS is_missorted";

pub(super) const HISTORY: &str = "
SELECT system_identifier,
  ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int8 AS timeline
FROM pg_control_system()";

/// Makes a statement wait for the standby, and report a broken wait, whatever the role's settings.
///
/// A commit waits only if its transaction has an id and has written WAL. The empty message brings
/// both, and leaves no row to vacuum.
macro_rules! fenced {
    ($rest:literal) => {
        concat!(
            "WITH fence AS MATERIALIZED (SELECT
               set_config('synchronous_commit', 'on', true),
               set_config('client_min_messages', 'warning', true),
               pg_logical_emit_message(true, 'waybill', ''),
               current_setting('synchronous_standby_names') <> '' AS is_synchronous,
               current_setting('fsync')::bool AS has_fsync) ",
            $rest
        )
    };
}

/// A parameter of a statement.
pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// One round trip. Each returns at least one row, with `is_synchronous` and `has_fsync`.
pub(super) enum Call {
    Create { path: String, bytes: Bytes },
    Read(Vec<String>),
    List { from: String, after: String, before: Option<String> },
    Remove(Vec<String>),
    Measure,
    Barrier,
}

impl Call {
    pub(super) fn list(prefix: String, after: String) -> Self {
        let mut stem = prefix.clone();
        let next = stem.pop().and_then(|last| (last..=char::MAX).nth(1));
        Self::List { from: prefix, after, before: next.map(|next| format!("{stem}{next}")) }
    }

    pub(super) fn text(&self) -> &'static str {
        match self {
            Self::Create { .. } => fenced!(
                ", put AS (INSERT INTO waybill_objects (name, bytes) VALUES ($1, $2)
                   ON CONFLICT (name) DO NOTHING RETURNING 1)
                 SELECT is_synchronous, has_fsync, EXISTS (TABLE put) AS is_new FROM fence"
            ),
            Self::Read(_) => fenced!(
                "SELECT is_synchronous, has_fsync, name, bytes
                 FROM fence LEFT JOIN waybill_objects ON name = ANY ($1)"
            ),
            Self::List { .. } => fenced!(
                "SELECT is_synchronous, has_fsync, name, octet_length(bytes)::int8 AS size,
                   (date_part('epoch', created) * 1000)::int8 AS created_ms
                 FROM fence LEFT JOIN waybill_objects
                   ON name >= $1 AND name > $2 AND ($3 IS NULL OR name < $3)"
            ),
            Self::Remove(_) => fenced!(
                ", gone AS (DELETE FROM waybill_objects WHERE name = ANY ($1))
                 SELECT is_synchronous, has_fsync, NULL::text AS name FROM fence"
            ),
            Self::Measure => fenced!(
                "SELECT is_synchronous, has_fsync,
                   pg_total_relation_size('waybill_objects') AS table_bytes,
                   (SELECT coalesce(sum(octet_length(bytes)), 0) FROM waybill_objects) AS live_bytes
                 FROM fence"
            ),
            // Its row is also that of a read or a listing that finds nothing.
            Self::Barrier => fenced!(
                "SELECT is_synchronous, has_fsync, NULL::text AS name, NULL::bytea AS bytes
                 FROM fence"
            ),
        }
    }

    /// Returns the contents of a put, in the form that the driver takes.
    pub(super) fn body(&self) -> &[u8] {
        if let Self::Create { bytes, .. } = self { bytes } else { &[] }
    }

    /// `body` is [`Call::body`], which must outlive the result.
    pub(super) fn parameters<'a>(&'a self, body: &'a &'a [u8]) -> Vec<Parameter<'a>> {
        match self {
            Self::Create { path, .. } => vec![(path, Type::TEXT), (body, Type::BYTEA)],
            Self::Read(paths) | Self::Remove(paths) => vec![(paths, Type::TEXT_ARRAY)],
            Self::List { from, after, before } => {
                vec![(from, Type::TEXT), (after, Type::TEXT), (before, Type::TEXT)]
            }
            Self::Measure | Self::Barrier => Vec::new(),
        }
    }
}

pub(super) fn column<'a, T: FromSql<'a>>(row: &'a Row, name: &str) -> Result<T, ObjectError> {
    row.try_get(name).map_err(|_| unexpected(name))
}

/// Returns a column of the first row.
pub(super) fn first_column<'a, T: FromSql<'a>>(
    rows: &'a [Row],
    name: &str,
) -> Result<T, ObjectError> {
    column(rows.first().ok_or_else(|| unexpected(name))?, name)
}

fn unexpected(name: &str) -> ObjectError {
    ObjectError::Rejected(format!(
        "a response has no valid {name}; compare waybill_objects with docs/postgres.md"
    ))
}

//! The table, and the statement of each call.

use bytes::Bytes;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, ToSql, Type};

use crate::bucket::interface::ObjectError;

/// Chunks live for seconds, so vacuum must not wait for a share of a large table to be dead.
/// Truncation is off because it locks the table. The advisory lock's number spells "waybill".
/// The rows give the first vacuum something to free.
pub(super) fn create_table(table: &str) -> String {
    format!(
        r#"
SELECT pg_advisory_xact_lock(33602696198581356);
CREATE TABLE {table} (
  name text COLLATE "C" PRIMARY KEY,
  bytes bytea NOT NULL,
  created timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (
  autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_scale_factor = 0,
  autovacuum_vacuum_threshold = 1000, toast.autovacuum_vacuum_threshold = 1000,
  autovacuum_vacuum_cost_delay = 0, toast.autovacuum_vacuum_cost_delay = 0,
  vacuum_truncate = false, toast.vacuum_truncate = false
);
ALTER TABLE {table} ALTER bytes SET STORAGE EXTERNAL, ALTER bytes SET STATISTICS 0;
INSERT INTO {table}
  SELECT rpad(n::text, 400), repeat('0', 16000)::bytea FROM generate_series(1, 100) n;
DELETE FROM {table}"#
    )
}

/// Estimates the space that the table `$1` cannot reuse. Its files never shrink, so this counts
/// live and dead rows, of which at least four fit a page. A crash resets `n_live_tup`.
const USED_BYTES: &str = "
SELECT sum(least(pg_relation_size(c.oid) + pg_indexes_size(c.oid),
  (greatest(n_live_tup, c.reltuples::int8) + n_dead_tup) * 2100))::int8 AS used_bytes
FROM pg_class t JOIN pg_class c ON c.oid IN (t.oid, t.reltoastrelid)
  JOIN pg_stat_all_tables ON relid = c.oid
WHERE t.oid = $1::regclass";

/// Makes a statement wait for the standby, and report a broken wait, whatever the role's settings.
const FENCE: &str = "set_config('synchronous_commit', 'on', true),
  set_config('client_min_messages', 'warning', true),
  current_setting('synchronous_standby_names') <> '' AS is_synchronous,
  current_setting('fsync')::bool AS has_fsync";

/// A commit waits only if its transaction has an id and has written WAL. This brings both, and
/// leaves no row to vacuum. Change capture sees it, so a put that adds a row does without.
const MESSAGE: &str = "pg_logical_emit_message(true, 'waybill', '')";

/// Large objects lie in a file of their own, so removing one makes no room for an ack. These rows
/// take room in the files of small objects and of names.
const PADDING: &str = "UNION ALL SELECT rpad($1 || '/' || n, length($1) + 400, '-'),
  repeat('0', 1000)::bytea FROM generate_series(1, 200) n";

/// A parameter of a statement.
pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// One round trip. Each but `Estimate` returns some rows, with `is_synchronous` and `has_fsync`.
pub(super) enum Call {
    Create {
        path: String,
        bytes: Bytes,
    },
    CreatePadded {
        path: String,
        bytes: Bytes,
    },
    Read(Vec<String>),
    List {
        from: String,
        after: String,
        before: Option<String>,
    },
    Remove(Vec<String>),
    RemovePadded(String),
    Measure,
    /// Confirms nothing, and so needs no fence.
    Estimate {
        vacuums: bool,
    },
    Barrier,
}

impl Call {
    pub(super) fn list(prefix: String, after: String) -> Self {
        let mut stem = prefix.clone();
        let next = stem.pop().and_then(|last| (last..=char::MAX).nth(1));
        Self::List { from: prefix, after, before: next.map(|next| format!("{stem}{next}")) }
    }

    pub(super) fn text(&self, table: &str) -> String {
        let put = |more: &str| {
            format!(
                "WITH fence AS MATERIALIZED (SELECT {FENCE}),
                 put AS (INSERT INTO {table} (name, bytes) SELECT $1, $2 {more}
                   ON CONFLICT (name) DO NOTHING RETURNING name)
                 SELECT is_synchronous, has_fsync, name IS NOT NULL AS is_new,
                   CASE WHEN name IS NULL THEN {MESSAGE}::text END
                 FROM fence LEFT JOIN put ON name = $1"
            )
        };
        let remove = |condition: &str| {
            format!(
                ", gone AS (DELETE FROM {table} WHERE {condition})
                 SELECT is_synchronous, has_fsync, NULL::text AS name FROM fence"
            )
        };
        let rest = match self {
            Self::Create { .. } => return put(""),
            Self::CreatePadded { .. } => return put(PADDING),
            Self::Estimate { .. } => return USED_BYTES.to_owned(),
            Self::Read(_) => format!(
                "SELECT is_synchronous, has_fsync, name, bytes
                 FROM fence LEFT JOIN {table} ON name = ANY ($1)"
            ),
            Self::List { .. } => format!(
                "SELECT is_synchronous, has_fsync, name, octet_length(bytes)::int8 AS size,
                   (date_part('epoch', created) * 1000)::int8 AS created_ms
                 FROM fence LEFT JOIN {table}
                   ON name >= $1 AND name > $2 AND ($3 IS NULL OR name < $3)"
            ),
            Self::Remove(_) => remove("name = ANY ($1)"),
            Self::RemovePadded(_) => remove("name = $1 OR name > $1 || '/' AND name < $1 || '0'"),
            Self::Measure => format!(
                "SELECT is_synchronous, has_fsync,
                   pg_total_relation_size($1::regclass) AS table_bytes,
                   (SELECT coalesce(sum(octet_length(bytes)), 0) FROM {table}) AS live_bytes
                 FROM fence"
            ),
            // Its row is also that of a read or a listing that finds nothing.
            Self::Barrier => String::from(
                "SELECT is_synchronous, has_fsync, NULL::text AS name, NULL::bytea AS bytes
                 FROM fence",
            ),
        };
        format!("WITH fence AS MATERIALIZED (SELECT {FENCE}, {MESSAGE}) {rest}")
    }

    /// Returns the contents of a put, in the form that the driver takes.
    pub(super) fn body(&self) -> &[u8] {
        if let Self::Create { bytes, .. } | Self::CreatePadded { bytes, .. } = self {
            bytes
        } else {
            &[]
        }
    }

    /// `body` is [`Call::body`], which must outlive the result.
    pub(super) fn parameters<'a>(
        &'a self,
        table: &'a &'a str,
        body: &'a &'a [u8],
    ) -> Vec<Parameter<'a>> {
        match self {
            Self::Create { path, .. } | Self::CreatePadded { path, .. } => {
                vec![(path, Type::TEXT), (body, Type::BYTEA)]
            }
            Self::Read(paths) | Self::Remove(paths) => vec![(paths, Type::TEXT_ARRAY)],
            Self::List { from, after, before } => {
                vec![(from, Type::TEXT), (after, Type::TEXT), (before, Type::TEXT)]
            }
            Self::RemovePadded(path) => vec![(path, Type::TEXT)],
            Self::Measure | Self::Estimate { .. } => vec![(table, Type::TEXT)],
            Self::Barrier => Vec::new(),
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

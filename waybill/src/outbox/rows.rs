//! The relay's statements: find the queues with rows, claim a batch, and remove what is settled.

use std::time::Duration;

use tokio_postgres::types::Type;
use waybill_postgres::Error;

use super::database::{Connection, column};

const BATCH_ROWS: usize = 1_000;
/// A batch ends with the row that passes this size.
const BATCH_BYTES: usize = 1_000_000;
/// The pause between signs of life within a claim. The database ends a claim after 5 s without one.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);

/// The two timeouts free the claim of a frozen relay, also in the middle of a large response. A lost
/// commit only makes a relay send its rows again. The statistics often say that the table is empty,
/// so the planner must not choose by them.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
SET LOCAL idle_in_transaction_session_timeout = '5s'; SET LOCAL tcp_user_timeout = '5s';
SET LOCAL statement_timeout = '10s'; SET LOCAL synchronous_commit = off;
SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off";

/// A job that waits in the outbox.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) number: i64,
    /// A JSON object with the fields of a send, except for the body.
    pub(super) fields: String,
    pub(super) body: String,
    pub(super) function: Option<String>,
    pub(super) order_key: Option<String>,
}

/// The rows that leave the outbox, by their numbers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Settled {
    pub(super) sent: Vec<i64>,
    /// With their errors.
    pub(super) rejected: Vec<(i64, String)>,
}

/// The first rows of a queue.
pub(super) struct Batch {
    pub(super) rows: Vec<Row>,
    /// Whether the queue may have had further rows.
    pub(super) is_full: bool,
}

pub(super) async fn queues(connection: &mut Connection) -> Result<Vec<String>, Error> {
    let text = format!("SELECT name FROM {}.outbox_queues()", connection.schema());
    connection.query(&text, &[]).await?.iter().map(|row| column(row, 0)).collect()
}

/// Begins a transaction, which [`release`] ends. Returns `None` if another relay has the queue.
///
/// The lock only saves work: a second send of a row stores nothing. `SKIP LOCKED` would instead let
/// two relays reorder a queue. There is no cursor, because a lower number can commit later.
pub(super) async fn claim(
    connection: &mut Connection,
    queue: &str,
) -> Result<Option<Batch>, Error> {
    let schema = connection.schema();
    connection.open().await?;
    connection.execute(BEGIN).await?;
    let lock =
        format!("SELECT WHERE pg_try_advisory_xact_lock(hashtext('{schema}'), hashtext($1))");
    if connection.query(&lock, &[(&queue, Type::TEXT)]).await?.is_empty() {
        connection.execute("COMMIT").await?;
        return Ok(None);
    }
    let read = format!(
        "SELECT number, fields::text, body, fields ->> 'tag', fields ->> 'messageGroup', total
        FROM (
          SELECT *, sum(size) OVER (ORDER BY number ROWS UNBOUNDED PRECEDING) AS total
          FROM (SELECT *, octet_length(body) + octet_length(fields::text) AS size
            FROM {schema}.outbox WHERE queue = $1 ORDER BY number LIMIT {BATCH_ROWS}) AS head
        ) AS sized WHERE total - size < {BATCH_BYTES} ORDER BY number"
    );
    let mut batch = Batch { rows: Vec::new(), is_full: false };
    for row in connection.query(&read, &[(&queue, Type::TEXT)]).await? {
        batch.rows.push(Row {
            number: column(&row, 0)?,
            fields: column(&row, 1)?,
            body: column(&row, 2)?,
            function: column(&row, 3)?,
            order_key: column(&row, 4)?,
        });
        let has_all_bytes = column::<i64>(&row, 5)?.unsigned_abs() >= BATCH_BYTES as u64;
        batch.is_full = has_all_bytes || batch.rows.len() == BATCH_ROWS;
    }
    Ok(Some(batch))
}

pub(super) async fn keep_claim(connection: &mut Connection) -> Result<(), Error> {
    connection.execute("SELECT").await
}

/// Removes exactly the settled rows, and ends the transaction.
pub(super) async fn release(
    connection: &mut Connection,
    queue: &str,
    settled: &Settled,
) -> Result<(), Error> {
    let schema = connection.schema();
    if !settled.sent.is_empty() {
        let text = format!("DELETE FROM {schema}.outbox WHERE queue = $1 AND number = ANY ($2)");
        connection.query(&text, &[(&queue, Type::TEXT), (&settled.sent, Type::INT8_ARRAY)]).await?;
    }
    if !settled.rejected.is_empty() {
        let (numbers, errors): (Vec<i64>, Vec<String>) = settled.rejected.iter().cloned().unzip();
        let text = format!(
            "WITH gone AS (
              DELETE FROM {schema}.outbox WHERE queue = $1 AND number = ANY ($2) RETURNING *)
            INSERT INTO {schema}.outbox_rejected (queue, fields, body, created, error)
            SELECT queue, fields, body, created, $3[array_position($2, number)]
            FROM gone ORDER BY number"
        );
        let numbers = (&numbers as _, Type::INT8_ARRAY);
        connection
            .query(&text, &[(&queue, Type::TEXT), numbers, (&errors, Type::TEXT_ARRAY)])
            .await?;
    }
    connection.execute("COMMIT").await
}

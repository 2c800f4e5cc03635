//! The commands that show the outbox, and that resend or drop its rows.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use waybill_postgres::Error;

use super::database::{Connection, Database, DatabaseOptions, column};
use super::schema::VERSION;
use crate::failure::Failure;
use crate::names;
use crate::output::{self, Format, counted, table};
use crate::{quantity, timestamp};

/// These statements may read a whole backlog.
const PATIENCE: Duration = Duration::from_secs(120);
const SELECTED: &str =
    "(cardinality($1) = 0 OR queue = ANY ($1)) AND ($2 IS NULL OR fields ->> 'messageId' = $2)";

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    database: DatabaseOptions,
}

#[derive(Debug, Default, clap::Args)]
struct Selection {
    /// Only the rows of this job queue; may be repeated
    #[arg(long, value_name = "NAME", value_parser = names::full_name)]
    queue: Vec<String>,
    /// Only the rows with this job id
    #[arg(long, value_name = "ID")]
    id: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    database: DatabaseOptions,
    #[command(flatten)]
    selection: Selection,
    /// The most rows, beginning with the oldest
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: u16,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    database: DatabaseOptions,
    #[command(flatten)]
    selection: Selection,
    /// All rejected rows, or all that wait
    #[arg(long, conflicts_with_all = ["queue", "id"], required_unless_present_any = ["queue", "id"])]
    all: bool,
    /// Take the rows that wait instead, as for a queue that will never exist. A relay may be
    /// sending them at this moment
    #[arg(long)]
    waiting: bool,
}

impl ChangeArgs {
    fn table(&self) -> &'static str {
        if self.waiting { "outbox" } else { "outbox_rejected" }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct ResendArgs {
    #[command(flatten)]
    rows: ChangeArgs,
    /// Send the rows to this job queue instead of their own
    #[arg(long, value_name = "NAME", value_parser = names::queue)]
    #[arg(required_if_eq("waiting", "true"))]
    to: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct QueueStatus {
    queue: String,
    waiting: i64,
    oldest_ms: Option<i64>,
    rejected: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RejectedRow {
    queue: String,
    id: Option<String>,
    function: Option<String>,
    created_at: i64,
    error: String,
    options: Value,
    arguments: String,
}

/// A database on which one command runs its statements.
struct Visit {
    database: std::sync::Arc<Database>,
    connection: Connection,
}

impl Visit {
    async fn begin(options: DatabaseOptions) -> Result<Self, Failure> {
        let database = Database::new(options)?;
        let mut connection = Connection::new(&database, PATIENCE);
        connection.open().await.map_err(|error| database.failure(&error))?;
        Ok(Self { database, connection })
    }

    /// Runs a statement that may use the selection through [`SELECTED`].
    async fn read<T>(
        &mut self,
        text: &str,
        selection: &Selection,
        convert: impl Fn(&Row) -> Result<T, Error>,
    ) -> Result<Vec<T>, Failure> {
        let Selection { queue, id } = selection;
        let rows =
            self.connection.query(text, &[(queue, Type::TEXT_ARRAY), (id, Type::TEXT)]).await;
        let converted = rows.and_then(|rows| rows.iter().map(convert).collect());
        converted.map_err(|error| self.database.failure(&error))
    }

    /// Runs a statement that returns one number.
    async fn number(&mut self, text: &str, selection: &Selection) -> Result<i64, Failure> {
        Ok(self.read(text, selection, |row| column(row, 0)).await?.pop().unwrap_or_default())
    }
}

pub(super) async fn status(args: StatusArgs, format: Format) -> Result<(), Failure> {
    let mut visit = Visit::begin(args.database).await?;
    let schema = visit.connection.schema();
    let all = Selection::default();
    let text = format!("SELECT version::int8 FROM {schema}.outbox_version");
    let version = visit.number(&text, &all).await?;
    let text = format!(
        "SELECT queue, coalesce(waiting, 0), (extract(epoch FROM age) * 1000)::int8,
          coalesce(rejected, 0)
        FROM (SELECT queue, count(*) AS waiting, clock_timestamp() - min(created) AS age
          FROM {schema}.outbox GROUP BY queue) AS unsent
        FULL JOIN (SELECT queue, count(*) AS rejected FROM {schema}.outbox_rejected GROUP BY queue)
          AS aside USING (queue)
        ORDER BY queue"
    );
    let convert = |row: &Row| {
        Ok(QueueStatus {
            queue: column(row, 0)?,
            waiting: column(row, 1)?,
            oldest_ms: column(row, 2)?,
            rejected: column(row, 3)?,
        })
    };
    let queues = visit.read(&text, &all, convert).await?;
    if version < i64::from(VERSION) {
        output::note(&format!(
            "the outbox has version {version}; `waybill outbox sql` upgrades it"
        ));
    }
    output::print(format, &json!({"version": version, "queues": queues}), |_| {
        if queues.is_empty() {
            return "no row waits, and none was rejected".to_owned();
        }
        let cells = |status: &QueueStatus| {
            let oldest = status.oldest_ms.map_or("-".to_owned(), quantity::millis);
            [status.queue.clone(), status.waiting.to_string(), oldest, status.rejected.to_string()]
        };
        table(["QUEUE", "WAITING", "OLDEST", "REJECTED"], queues.iter().map(cells))
    })
}

pub(super) async fn rejected(args: ListArgs, format: Format) -> Result<(), Failure> {
    let mut visit = Visit::begin(args.database).await?;
    let text = format!(
        "SELECT queue, fields ->> 'messageId', fields ->> 'tag',
          (extract(epoch FROM created) * 1000)::int8, error, (fields - 'messageId' - 'tag')::text,
          CASE WHEN {} THEN body ELSE '' END
        FROM {}.outbox_rejected WHERE {SELECTED} ORDER BY number LIMIT {}",
        format == Format::Json,
        visit.connection.schema(),
        args.limit
    );
    let convert = |row: &Row| {
        Ok(RejectedRow {
            queue: column(row, 0)?,
            id: column(row, 1)?,
            function: column(row, 2)?,
            created_at: column(row, 3)?,
            error: column(row, 4)?,
            options: serde_json::from_str(column(row, 5)?).unwrap_or_default(),
            arguments: column(row, 6)?,
        })
    };
    let rows = visit.read(&text, &args.selection, convert).await?;
    if rows.len() == usize::from(args.limit) {
        output::progress(format, "there may be more rows; raise --limit");
    }
    output::print(format, &json!({"rows": rows}), |_| {
        if rows.is_empty() {
            return "no rejected rows".to_owned();
        }
        let cells = |row: &RejectedRow| {
            let [id, function] =
                [&row.id, &row.function].map(|text| text.clone().unwrap_or_default());
            [row.queue.clone(), id, function, timestamp::text(row.created_at), row.error.clone()]
        };
        table(["QUEUE", "ID", "FUNCTION", "CREATED", "ERROR"], rows.iter().map(cells))
    })
}

pub(super) async fn resend(args: ResendArgs, format: Format) -> Result<(), Failure> {
    let table = args.rows.table();
    let ChangeArgs { database, selection, .. } = args.rows;
    let mut visit = Visit::begin(database).await?;
    let schema = visit.connection.schema();
    // A valid name has no character that a literal would have to escape.
    let queue = args.to.map_or("queue".to_owned(), |name| format!("'{name}'"));
    let text = format!(
        "WITH gone AS (DELETE FROM {schema}.{table} WHERE {SELECTED} RETURNING *),
        back AS (INSERT INTO {schema}.outbox (queue, fields, body)
          SELECT {queue}, fields, body FROM gone ORDER BY number)
        SELECT count(*) FROM gone"
    );
    let count = check_found(visit.number(&text, &selection).await?, &selection)?;
    output::print(format, &json!({"resent": count}), |_| {
        format!("returned {} to the outbox", counted(count, "row", "rows"))
    })
}

pub(super) async fn drop_rows(args: ChangeArgs, format: Format) -> Result<(), Failure> {
    let table = args.table();
    let ChangeArgs { database, selection, .. } = args;
    let mut visit = Visit::begin(database).await?;
    let schema = visit.connection.schema();
    let text = format!(
        "WITH gone AS (DELETE FROM {schema}.{table} WHERE {SELECTED} RETURNING 1)
        SELECT count(*) FROM gone"
    );
    let count = check_found(visit.number(&text, &selection).await?, &selection)?;
    output::print(format, &json!({"dropped": count}), |_| {
        format!("dropped {}", counted(count, "row", "rows"))
    })
}

fn check_found(count: i64, selection: &Selection) -> Result<i64, Failure> {
    match &selection.id {
        Some(id) if count == 0 => {
            Err(Failure::failed(format!("no such row has the id {id}"))
                .hint("waybill outbox rejected"))
        }
        _ => Ok(count),
    }
}

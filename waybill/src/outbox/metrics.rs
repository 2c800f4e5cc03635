//! The relay's metrics and its readiness.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::json;
use waybill_ops::admin::Admin;
use waybill_postgres::Error;

use super::database::{Connection, Database, column};
use super::lane::PATIENCE;

const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// Any caller can make up the name of a queue, so only the worst of them get a series.
const QUEUES_MAX: usize = 100;

type ByQueue<Metric> = Family<[(&'static str, String); 1], Metric>;

waybill_ops::metrics! {
    pub(super) struct Metrics {
        /// 1 while the relay can read the outbox
        database_up: Gauge = "waybill_outbox_database_up";
        /// Age of the first row that waits to be sent
        oldest: ByQueue<Gauge> = "waybill_outbox_oldest" in Seconds;
        /// Rows that were set aside because they cannot be sent
        rejected: ByQueue<Gauge> = "waybill_outbox_rejected_rows";
        /// Rows that this relay has sent and removed
        sent: ByQueue<Counter> = "waybill_outbox_sent_rows";
    }
}

impl Metrics {
    pub(super) fn note_poll(&self, has_succeeded: bool) {
        self.database_up.set(has_succeeded.into());
    }

    pub(super) fn count_sent(&self, queue: &str, rows: usize) {
        if rows > 0 {
            self.sent.get_or_create(&[("queue", queue.to_owned())]).inc_by(rows as u64);
        }
    }

    pub(super) fn admin(&self, database: &Database) -> Admin {
        let mut registry = Registry::default();
        self.register_table(&mut registry);
        let database_up = self.database_up.clone();
        let ready = move || match database_up.get() {
            0 => Err("cannot read the outbox".to_owned()),
            _ => Ok(()),
        };
        let config = json!({"database": database.location(), "schema": database.schema.name()});
        Admin::new(Arc::new(Mutex::new(registry)), ready, move || config.clone())
    }

    /// Runs without end, on a connection of its own so that it delays no job.
    pub(super) async fn watch(self: Arc<Self>, database: Arc<Database>) {
        let mut connection = Connection::new(&database, PATIENCE);
        loop {
            // The polls report an outage.
            let _unreachable = self.measure(&mut connection).await;
            tokio::time::sleep(MEASURE_EVERY).await;
        }
    }

    async fn measure(&self, connection: &mut Connection) -> Result<(), Error> {
        let schema = connection.schema();
        let age = "extract(epoch FROM clock_timestamp() - oldest)::int8";
        let ages = format!("SELECT name, greatest({age}, 0) FROM {schema}.outbox_queues()");
        let counts = format!("SELECT queue, count(*) FROM {schema}.outbox_rejected GROUP BY 1");
        connection.open().await?;
        for (family, text) in [(&self.oldest, ages), (&self.rejected, counts)] {
            let text = format!("{text} ORDER BY 2 DESC LIMIT {QUEUES_MAX}");
            let rows = connection.query(&text, &[]).await?;
            family.clear();
            for row in rows {
                family.get_or_create(&[("queue", column(&row, 0)?)]).set(column(&row, 1)?);
            }
        }
        Ok(())
    }
}

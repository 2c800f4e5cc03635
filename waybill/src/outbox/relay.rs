//! `waybill outbox relay`: looks for queues with rows, and gives each its turns on a few lanes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use waybill_net::listen::listen;
use waybill_ops::logs::{self, LogFormat};
use waybill_ops::signal::shutdown_requested;
use waybill_postgres::Error;

use super::database::{Connection, Database, DatabaseOptions};
use super::lane::{Lane, PATIENCE};
use super::metrics::Metrics;
use super::rows;
use super::sender::Outcome;
use super::turns::{LANES, LONGEST_PAUSE, TurnEnd, Turns};
use crate::commands::message::client::Endpoint;
use crate::failure::Failure;
use crate::output::{self, Format, counted};

/// A lasting obstacle is logged this often.
const WARN_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    database: DatabaseOptions,
    #[command(flatten)]
    endpoint: Endpoint,
    /// Serve /metrics, /healthz and /readyz at this address, such as 0.0.0.0:8082
    #[arg(long, value_name = "IP:PORT")]
    admin_listen: Option<SocketAddr>,
    /// Send the rows that are there, and end; as in a test. Fails if a row was rejected or has to wait
    #[arg(long, conflicts_with = "admin_listen")]
    until_empty: bool,
    /// Format of the log on standard error: text or json
    #[arg(long, value_name = "FORMAT", default_value_t)]
    log_format: LogFormat,
}

impl Args {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        logs::init(self.log_format, "info");
        let database = Database::new(self.database)?;
        let endpoint = &self.endpoint.endpoint;
        if self.until_empty {
            crate::shutdown::exit_on_signal();
            return empty(&database, endpoint, format).await;
        }
        let shutdown = shutdown_requested();
        let metrics = Arc::new(Metrics::default());
        if let Some(address) = self.admin_listen {
            let listener = listen(address).map_err(|error| Failure::failed(error.to_string()))?;
            tokio::spawn(metrics.admin(&database).serve(listener, CancellationToken::new()));
            tokio::spawn(metrics.clone().watch(database.clone()));
        }
        // A batch needs no finishing: its transaction ends, and the next relay sends it again.
        tokio::select! {
            () = shutdown => Ok(()),
            failure = relay(&database, endpoint, &metrics) => Err(failure),
        }
    }
}

/// Ends only if the first connection shows a mistake in the options.
async fn relay(database: &Arc<Database>, endpoint: &str, metrics: &Metrics) -> Failure {
    let mut connection = Connection::new(database, PATIENCE);
    let mut free_lanes = Vec::from_iter((0..LANES).map(|_| Lane::new(database, endpoint)));
    let mut running = JoinSet::new();
    let mut turns = Turns::default();
    let mut warnings = Warnings::default();
    let mut has_polled = false;
    loop {
        let polled = poll(&mut connection).await;
        metrics.note_poll(polled.is_ok());
        let pause = match polled {
            Ok((names, took)) => {
                if !std::mem::replace(&mut has_polled, true) {
                    info!(database = database.location(), endpoint, "relaying the outbox");
                }
                turns.polled(names, took, Instant::now())
            }
            Err(error @ Error::Rejected(_)) if !has_polled => return database.failure(&error),
            Err(error) => {
                if warnings.is_due("") {
                    warn!(%error, "cannot read the outbox, retrying");
                }
                LONGEST_PAUSE
            }
        };
        let next_poll = Instant::now() + pause;
        loop {
            while let Some(mut lane) = free_lanes.pop() {
                let Some(queue) = turns.begin() else {
                    free_lanes.push(lane);
                    break;
                };
                running.spawn(async move {
                    let result = lane.take_turn(&queue).await;
                    (lane, queue, result)
                });
            }
            let (lane, queue, result) = tokio::select! {
                biased;
                () = sleep_until(next_poll.into()) => break,
                Some(joined) = running.join_next() => match joined {
                    Ok(turn) => turn,
                    Err(error) => return Failure::failed(format!("a turn has failed: {error}")),
                },
            };
            let (end, outcome) = result.unwrap_or_else(|error| {
                let obstacle = Some(format!("the database: {error}"));
                (TurnEnd::Blocked, Outcome { obstacle, ..Outcome::default() })
            });
            metrics.count_sent(&queue, outcome.settled.sent.len());
            if let Some(reason) = outcome.obstacle
                && warnings.is_due(&queue)
            {
                warn!(queue, reason, "rows have to wait, retrying");
            }
            turns.end(queue, end, Instant::now());
            free_lanes.push(lane);
        }
    }
}

/// Returns the queues with rows, and the duration of the query.
async fn poll(connection: &mut Connection) -> Result<(Vec<String>, Duration), Error> {
    connection.open().await?;
    let began = Instant::now();
    Ok((rows::queues(connection).await?, began.elapsed()))
}

/// Gives each queue turns until it is empty or blocked.
async fn empty(database: &Arc<Database>, endpoint: &str, format: Format) -> Result<(), Failure> {
    let failure = |error| database.failure(&error);
    let (queues, _) = poll(&mut Connection::new(database, PATIENCE)).await.map_err(failure)?;
    let mut lane = Lane::new(database, endpoint);
    let mut sent = 0;
    let mut problems = BTreeMap::new();
    for queue in queues {
        loop {
            let (end, outcome) = lane.take_turn(&queue).await.map_err(failure)?;
            sent += outcome.settled.sent.len() as u64;
            if let Some((_, error)) = outcome.settled.rejected.first() {
                problems.insert(queue.clone(), format!("a row of {queue} was rejected: {error}"));
            }
            match (end, outcome.obstacle) {
                (TurnEnd::Emptied, _) => break,
                (TurnEnd::Blocked, reason) => {
                    let reason = reason.unwrap_or_default();
                    problems.insert(queue.clone(), format!("the rows of {queue} wait: {reason}"));
                    break;
                }
                (TurnEnd::Slowed, _) => tokio::time::sleep(Duration::from_millis(25)).await,
                (TurnEnd::More, _) => {}
            }
        }
    }
    let text = format!("sent {}", counted(sent, "row", "rows"));
    if !problems.is_empty() {
        let problems = Vec::from_iter(problems.into_values());
        return Err(Failure::failed(format!("{text}, but {}", problems.join("; "))));
    }
    output::print(format, &serde_json::json!({"sent": sent}), |_| text)
}

/// The time of the last warning about each queue, so that one queue's warnings hide no other's.
#[derive(Default)]
struct Warnings(BTreeMap<String, Instant>);

impl Warnings {
    fn is_due(&mut self, queue: &str) -> bool {
        self.0.retain(|_, at| at.elapsed() < WARN_EVERY);
        let is_due = !self.0.contains_key(queue);
        if is_due {
            self.0.insert(queue.to_owned(), Instant::now());
        }
        is_due
    }
}

//! One turn of a queue: claim its first rows, send them, and remove those that are settled.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::warn;
use waybill_postgres::Error;

use super::database::{Connection, Database};
use super::rows;
use super::sender::{Outcome, Sender};
use super::turns::TurnEnd;

/// The relay's longest wait for a statement.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// A connection to the database and one to Waybill, which serve one queue at a time.
pub(super) struct Lane {
    connection: Connection,
    sender: Sender,
}

impl Lane {
    pub(super) fn new(database: &Arc<Database>, endpoint: &str) -> Self {
        Self { connection: Connection::new(database, PATIENCE), sender: Sender::new(endpoint) }
    }

    pub(super) async fn take_turn(&mut self, queue: &str) -> Result<(TurnEnd, Outcome), Error> {
        let obstacle = self.sender.probe(queue).await;
        if obstacle.is_some() {
            return Ok((TurnEnd::Blocked, Outcome { obstacle, ..Outcome::default() }));
        }
        let Some(batch) = rows::claim(&mut self.connection, queue).await? else {
            return Ok((TurnEnd::Slowed, Outcome::default()));
        };
        let mut sending = pin!(self.sender.send(queue, &batch.rows));
        let outcome = loop {
            match timeout(rows::HEARTBEAT, &mut sending).await {
                Ok(outcome) => break outcome,
                Err(_) => rows::keep_claim(&mut self.connection).await?,
            }
        };
        rows::release(&mut self.connection, queue, &outcome.settled).await?;
        if let Some((_, error)) = outcome.settled.rejected.first() {
            let rows = outcome.settled.rejected.len();
            warn!(queue, rows, error, "rows cannot be sent; see `waybill outbox rejected`");
        }
        let end = match outcome.obstacle {
            Some(_) if outcome.count() == 0 => TurnEnd::Blocked,
            Some(_) => TurnEnd::Slowed,
            None if batch.is_full || outcome.count() < batch.rows.len() => TurnEnd::More,
            None => TurnEnd::Emptied,
        };
        Ok((end, outcome))
    }
}

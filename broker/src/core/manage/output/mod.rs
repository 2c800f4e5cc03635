//! The text that jobs write. It is stored at the job's broker, apart from leases and reports, so
//! that it can neither fail an outcome nor add to the cost of one.
//!
//! - `write`, `read`: the two requests
//! - `moved`: both sides of a transfer
//! - `budget`: how much of a write is kept; pure
//! - `owner`: tells jobs with one id apart; pure
//! - `parts`: turns stored chunks into what a reader has not seen; pure
//! - `readers`: wakes those who wait for text

mod budget;
mod moved;
mod owner;
mod parts;
mod read;
mod readers;
mod write;

use waybill_store::{Entry, QueueKey};

use super::Manager;
use crate::error::BrokerError;
use crate::rows::output::Chunk;

/// The state of output, which is empty until a job writes.
#[derive(Default)]
pub(super) struct Output {
    /// Locked before any ledger.
    account: tokio::sync::Mutex<write::Account>,
    readers: readers::Readers,
}

fn queue_of(topic: u32) -> QueueKey {
    QueueKey { topic, queue: 0 }
}

impl Manager {
    /// Reads a chunk, unless it is damaged or gone.
    async fn chunk_at(
        &self,
        topic: u32,
        offset: u64,
    ) -> Result<Option<(Entry, Chunk)>, BrokerError> {
        let Some(found) = self.state.job_message(topic, (0, offset)).await? else {
            return Ok(None);
        };
        Ok(Chunk::decode(found.payload).map(|chunk| (found.entry, chunk)))
    }
}

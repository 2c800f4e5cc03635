//! The two waits that a log in an object store adds: for a body, and for proof of ownership.
//!
//! Neither may happen under a lock. On a volume, neither ever waits.

use std::time::Duration;

use bytes::Bytes;
use tracing::error;

use super::State;
use crate::limits;
use waybill_store::{Admit, StoreError};

/// The longest that a request waits. A fetch goes on afterwards, for the client's retry.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Fetches of one body per request. A crowded cache may drop the body before it is read.
const FETCHES_MAX: usize = 8;
/// A fetch counts as this many bytes of a search, which bounds the time that the search takes.
const SEARCH_BYTES_PER_FETCH: usize = limits::QUERY_BYTES_MAX / 32;

impl State {
    /// Brings the body at `position` into the cache.
    pub(in crate::core) async fn fetch_body(&self, position: u64) -> Result<(), StoreError> {
        // Callers loop, and a fetch may end without having waited.
        tokio::task::yield_now().await;
        // Boxed, or every pop would move this large future.
        Box::pin(async { bounded(self.store.fetch(&[position])).await }).await
    }

    /// Like [`State::fetch_body`], for a loop without another bound. `fetches` counts the calls.
    pub(in crate::core) async fn refetch_body(
        &self,
        position: u64,
        fetches: &mut usize,
    ) -> Result<(), StoreError> {
        *fetches += 1;
        if *fetches > FETCHES_MAX {
            return Err(StoreError::Away(position));
        }
        self.fetch_body(position).await
    }

    /// Reads the body that an entry or a row points to, and reports it if it is damaged.
    pub(in crate::core) async fn read_body(&self, position: u64) -> Result<Bytes, StoreError> {
        self.probe_body(position).await.map_err(|error| self.report_damage(error))
    }

    /// Logs and counts the failed read of a stored message, if the cause is damage.
    #[cold]
    pub(in crate::core) fn report_damage(&self, error: StoreError) -> StoreError {
        let error = self.store.missing_as_damage(error);
        if let StoreError::Corrupt { .. } = error {
            self.metrics.damaged_message();
            error!(%error, "a stored message is damaged; run waybill store check");
        }
        error
    }

    /// Reads the body at `position`, if there is one, from the object store if the cache lacks it.
    pub(in crate::core) async fn probe_body(&self, position: u64) -> Result<Bytes, StoreError> {
        match self.store.read(position) {
            Err(StoreError::Away(_)) => {}
            read => return read,
        }
        Box::pin(bounded(self.store.read_or_fetch(position))).await
    }

    /// Reads a body for a search, and adds the cost of a fetch to `bytes`.
    ///
    /// Returns `None` if the message is damaged or retention has dropped it. A failed fetch is an
    /// error, or the search would report that the message does not exist.
    pub(in crate::core) async fn search_body(
        &self,
        position: u64,
        bytes: &mut usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut read = self.store.read(position);
        if let Err(StoreError::Away(_)) = read {
            *bytes += SEARCH_BYTES_PER_FETCH;
            read = self.probe_body(position).await;
        }
        self.found_body(read.map_err(|error| self.report_damage(error)))
    }

    /// Turns the result of a read into that of a search.
    pub(super) fn found_body(
        &self,
        read: Result<Bytes, StoreError>,
    ) -> Result<Option<Bytes>, StoreError> {
        match read {
            Err(StoreError::NotFound(_) | StoreError::Corrupt { .. }) => Ok(None),
            Err(error) if self.store.has_objects() => Err(error),
            read => Ok(read.ok()),
        }
    }

    /// Proves that no other broker had taken over the log at the time of the call.
    ///
    /// A final response that commits nothing needs this proof, because memory may be out of date.
    pub(crate) async fn prove_ownership(&self) -> Result<(), StoreError> {
        if self.store.has_objects() {
            self.store.admit(Admit::State)?;
            Box::pin(bounded(self.store.confirm())).await?;
        }
        Ok(())
    }
}

async fn bounded<T>(request: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
    let late = |_| StoreError::ObjectStore(format!("no response in {WAIT_MAX:?}").into());
    tokio::time::timeout(WAIT_MAX, request).await.map_err(late)?
}

//! What a log in an object store adds to the engine.

use super::Shared;
use super::admission::Admit;
use crate::error::StoreError;

/// A log that is kept elsewhere, so that the store's directory is only a cache.
pub(crate) trait RemoteLog: Send + Sync {
    /// Checks that the object store keeps up with changes of this kind.
    fn admit(&self, kind: Admit) -> Result<(), StoreError>;

    /// Returns true if the object store needs a checkpoint of the log, which ends at `committed`.
    fn checkpoint_is_due(&self, committed: u64) -> bool;

    /// Queues the index for shipping, if that is due. Call it after a successful checkpoint.
    fn offer_checkpoint(&self, shared: &Shared, closing: bool);

    /// Stops all tasks, including the heartbeats that keep peers from taking over.
    fn stop(&self);
}

//! Submits changes.

use super::Store;
use crate::engine::admission::Admit;
use crate::engine::commit::queue::Haste;
use crate::engine::commit::{Commit, Committed};
use crate::error::StoreError;
use crate::log::batch::Batch;
use crate::rows::Keyspace;

impl Store {
    /// Checks that a change of this kind would be accepted now. Call it before changing anything.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Busy`], [`StoreError::Failed`],
    /// [`StoreError::Closed`], [`StoreError::ObjectStore`], [`StoreError::Fenced`].
    pub fn admit(&self, kind: Admit) -> Result<(), StoreError> {
        self.shared().admit(kind)
    }

    /// Queues a batch for commit. Batches enter the log in the order of the calls.
    ///
    /// An empty batch completes at once.
    pub fn submit(&self, batch: Batch) -> Commit {
        self.enqueue(batch, Haste::Awaited)
    }

    /// Like [`Store::submit`], for a batch that nobody waits for.
    ///
    /// It may wait a few milliseconds to share a commit, unless a batch or barrier follows.
    pub fn submit_lazily(&self, batch: Batch) {
        drop(self.enqueue(batch, Haste::Lazy));
    }

    /// Runs `work`, whose batches then share one sync or put. It must not block on any of them.
    ///
    /// Nobody else waits for `work`, so a commit that begins meanwhile takes the batches so far.
    pub fn gather<T>(&self, work: impl FnOnce() -> T) -> T {
        let _gathering = self.shared().commit_queue.gather();
        work()
    }

    fn enqueue(&self, batch: Batch, haste: Haste) -> Commit {
        if batch.is_empty() {
            return Commit::ready(Ok(Committed::default()));
        }
        let max = self.shared().record_max();
        match batch.finish(max) {
            Ok(record) => self.shared().commit_queue.submit(record, haste),
            Err(bytes) => {
                let rejection = StoreError::TooLarge { bytes, max };
                self.shared().on_rejected(&rejection);
                Commit::ready(Err(rejection))
            }
        }
    }

    /// Waits until all batches submitted so far are committed. Costs nothing if none is pending.
    ///
    /// Use it before sending a response that relies on memory, which is ahead of the disk.
    pub fn barrier(&self) -> Commit {
        self.shared().commit_queue.barrier()
    }

    /// Returns the largest batch size. Check it before changing state in memory.
    #[must_use]
    pub fn batch_bytes_max(&self) -> u64 {
        self.shared().record_max()
    }

    /// Deletes obsolete keys in the background, in as many batches as needed.
    ///
    /// This is best effort: a caller that finds such a key later must delete it again.
    pub fn clean_up(&self, keyspace: Keyspace, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let enough = usize::try_from(self.batch_bytes_max() / 32).unwrap_or(usize::MAX);
        let mut batch = Batch::new();
        for key in keys {
            batch.delete(keyspace, key.as_ref());
            if batch.len() >= enough {
                // When space is short, other changes have priority.
                if self.admit(Admit::State).is_err() {
                    return;
                }
                drop(self.submit(std::mem::take(&mut batch)));
            }
        }
        if self.admit(Admit::State).is_ok() {
            drop(self.submit(batch));
        }
    }

    /// Removes all queues of a topic, with the durability and ordering of a batch.
    pub fn drop_topic(&self, topic: u32) -> Commit {
        let mut batch = Batch::new();
        batch.drop_topic(topic);
        self.submit(batch)
    }

    /// Like [`Batch::require_format`], for the data of batches that are submitted later.
    pub fn require_format(&self) {
        let mut batch = Batch::new();
        batch.require_format();
        self.submit_lazily(batch);
    }
}

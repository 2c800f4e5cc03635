//! Reads rows, queue entries and payloads.

use bytes::Bytes;

use super::Store;
use crate::error::StoreError;
use crate::rows::{Entry, Keyspace, QueueKey, Rows};

/// Bytes that are read at first if a payload's length is unknown. Most payloads are shorter.
const USUAL_PAYLOAD: u32 = 2048;

impl Store {
    /// Returns the committed value of a key.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.shared().get(keyspace, key)
    }

    /// Returns all committed rows whose keys start with `prefix`, in order.
    ///
    /// The result is unbounded, so this is for start-up and administration only.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn scan(&self, keyspace: Keyspace, prefix: &[u8]) -> Result<Rows, StoreError> {
        self.shared().scan(keyspace, prefix)
    }

    /// Returns up to `max` committed rows in `from..to`, in order. An empty `to` means no limit.
    ///
    /// The cost grows with `max` and with the rows in the range that were deleted since the last
    /// checkpoint. A caller that deletes the rows it reads should therefore resume after them.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn range(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: &[u8],
        max: usize,
    ) -> Result<Rows, StoreError> {
        self.shared().range(keyspace, from, to, max)
    }

    /// Iterates over the committed rows of a keyspace in order, `size` rows at a time.
    ///
    /// There is no snapshot: each page shows the current rows after the last key of the previous
    /// page. The iterator ends after an error.
    ///
    /// Errors: [`StoreError::Index`], [`StoreError::Closed`].
    pub fn pages(
        &self,
        keyspace: Keyspace,
        size: usize,
    ) -> impl Iterator<Item = Result<Rows, StoreError>> {
        self.shared().pages(keyspace, size)
    }

    /// Returns up to `max` committed entries of a queue in order, starting at offset `from`.
    ///
    /// Below the queue's [bounds](Store::bounds) it finds pinned messages, and maybe others.
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Closed`].
    pub fn entries(
        &self,
        queue: QueueKey,
        from: u64,
        max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        self.shared().entries(queue, from, max)
    }

    /// Returns the lowest offset and the next offset of a queue, as committed.
    ///
    /// They are equal for an empty queue, and both 0 for an unknown one.
    #[must_use]
    pub fn bounds(&self, queue: QueueKey) -> (u64, u64) {
        self.shared().bounds(queue)
    }

    /// Returns the number of a topic's messages that are parked in [`Keyspace::Timer`].
    #[must_use]
    pub fn delayed_count(&self, topic: u32) -> u64 {
        self.shared().state.read().delayed.get(topic)
    }

    /// Returns [`Store::delayed_count`] for every topic that has delayed messages.
    #[must_use]
    pub fn delayed_counts(&self) -> Vec<(u32, u64)> {
        self.shared().state.read().delayed.all().collect()
    }

    /// Reads the payload at a log position and verifies its checksum.
    ///
    /// # Errors
    /// [`StoreError::NotFound`] if no message starts at `position`, [`StoreError::Corrupt`],
    /// [`StoreError::Io`], [`StoreError::Closed`], [`StoreError::Away`].
    pub fn read(&self, position: u64) -> Result<Bytes, StoreError> {
        self.read_at(position, USUAL_PAYLOAD)
    }

    /// Like [`Store::read`], for the position and length in an entry or a row.
    ///
    /// # Errors
    /// Those of [`Store::read`], but [`StoreError::NotFound`] only after retention.
    pub fn read_expecting(&self, position: u64, len: u32) -> Result<Bytes, StoreError> {
        self.read_at(position, len).map_err(|error| self.missing_as_damage(error))
    }

    /// Interprets the error of a read at a position that is known to have had a message.
    #[cold]
    #[must_use]
    pub fn missing_as_damage(&self, error: StoreError) -> StoreError {
        let StoreError::NotFound(position) = error else { return error };
        let shared = self.shared();
        let segment = shared.segments.find(position).filter(|_| position >= shared.log_start());
        segment.map_or(error, |segment| StoreError::Corrupt {
            file: segment.path.clone(),
            position,
            reason: "the start of the message is damaged or cut off".into(),
        })
    }

    /// Returns true if the log has dropped the payload at `position` and has no copy of it.
    ///
    /// A batch that links such a payload is rejected. Only damage takes a parked message's payload.
    #[must_use]
    pub fn has_lost(&self, position: u64) -> bool {
        position < self.shared().log_start() && !self.shared().may_have_copy(position)
    }

    pub(super) fn read_at(&self, position: u64, len: u32) -> Result<Bytes, StoreError> {
        match self.read_in_place(position, len) {
            Err(StoreError::NotFound(_)) => self.read_copy(position, len),
            read => read,
        }
    }

    #[inline]
    fn read_in_place(&self, position: u64, len: u32) -> Result<Bytes, StoreError> {
        self.shared().check_open()?;
        match self.link() {
            None => self.shared().segments.read(position, len),
            Some(link) => link.read(self.shared(), position, len),
        }
    }

    /// Reads the copy of a message that is not at its position.
    #[cold]
    fn read_copy(&self, origin: u64, len: u32) -> Result<Bytes, StoreError> {
        let mut missing = origin;
        // The message may move again between the lookup and the read.
        while let Some(copy) =
            self.shared().copy_of(origin)?.filter(|copy| copy.position != missing)
        {
            if copy.is_damaged {
                let file = self.shared().options.log_dir();
                let reason = "the message was damaged before its segment was dropped".into();
                return Err(StoreError::Corrupt { file, position: origin, reason });
            }
            match self.read_in_place(copy.position, len) {
                Err(StoreError::NotFound(_)) => missing = copy.position,
                read => return read,
            }
        }
        Err(StoreError::NotFound(missing))
    }
}

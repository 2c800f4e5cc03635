//! The space that a truncation has, and the space that it needs.

use crate::engine::Shared;
use crate::error::StoreError;
use crate::rows::Keyspace;

/// The number of rows read at a time.
const ROWS: usize = 256;
/// What a row takes in the log besides its key and value, with its share of a record's header.
const ROW_BYTES: u64 = 13;
/// The most that restating the bounds of a queue takes.
const QUEUE_BYTES: u64 = 64;
/// The most that the header and the padding of a record take.
const RECORD_BYTES: u64 = 48;

/// Copies leave this part of a segment to acks.
const ACK_DIVISOR: u64 = 8;
/// Deleting the rows of a segment's messages takes at most this part of a segment.
const DELETION_DIVISOR: u64 = 6;

/// What a truncation writes before it frees anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TruncationNeed {
    /// The bytes of the pinned messages that it copies.
    pub copies: u64,
    /// The bytes of the rows that it restates.
    pub rows: u64,
    /// The number of segments that it drops.
    pub segments: u64,
}

impl TruncationNeed {
    /// Returns the space that it needs in a log with segments of this size.
    #[must_use]
    pub fn bytes(self, segment: u64) -> u64 {
        let for_acks = if self.copies > 0 { segment / ACK_DIVISOR } else { 0 };
        // Admission keeps enough space for the deletions of one segment.
        let deletions = self.segments.saturating_sub(1) * (segment / DELETION_DIVISOR);
        self.copies + self.rows + for_acks + deletions
    }
}

/// The space that the log has set aside on its disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReservedSpace {
    /// The size of a new segment.
    pub segment: u64,
    /// The spare files, which only a truncation uses.
    pub spare: u64,
    /// All that a truncation can write without further space from the disk.
    pub writable: u64,
    /// What the disk must provide before new messages are accepted again.
    pub missing: u64,
}

impl Shared {
    /// Returns the space that the log has set aside.
    pub(crate) fn reserved_space(&self) -> ReservedSpace {
        let (segment, spare) = (self.options.segment_bytes, self.space.spare_bytes());
        let next = if self.space.is_full() { 0 } else { segment };
        let writable = self.free_bytes() + next + spare;
        let missing = self.space.missing_bytes(&self.segments);
        ReservedSpace { segment, spare, writable, missing }
    }

    /// Returns about how much a truncation writes besides its copies. Reads all those rows.
    pub(crate) async fn restate_bytes(&self) -> Result<u64, StoreError> {
        let queues = self.state.read().queues.next_offsets().count() as u64;
        let mut bytes = queues * QUEUE_BYTES + Keyspace::ALL.len() as u64 * RECORD_BYTES;
        for keyspace in super::restated_keyspaces() {
            for page in self.pages(keyspace, ROWS) {
                let sizes = page?.into_iter().map(|(key, value)| (key.len() + value.len()) as u64);
                bytes += sizes.map(|size| size + ROW_BYTES).sum::<u64>();
                tokio::task::yield_now().await;
            }
        }
        Ok(bytes)
    }
}

//! Decides which changes the store accepts while space or memory is short.

use std::sync::atomic::Ordering;

use super::Shared;
use super::truncate::room::TruncationNeed;
use crate::error::StoreError;

/// New messages are rejected while the overlay exceeds this multiple of its checkpoint threshold.
const OVERLAY_LIMIT: u64 = 8;
/// Without a next segment, the last 1/`RESERVE` of a segment is kept for changes already admitted.
const RESERVE: u64 = 16;

/// The kind of a change, which decides how much of the free space it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admit {
    /// New messages, which are rejected first when space runs out.
    Append,
    /// Results and dead letters of this many bytes, which end running jobs. They may use the first
    /// half of the active segment.
    End(u32),
    /// Acks, leases and settings. They may use the rest of the active segment.
    State,
    /// Deletions, which let a truncation free space. They are accepted a little longer.
    Deletion,
}

impl Shared {
    /// Checks that a change of this kind would be accepted now.
    pub(crate) fn admit(&self, kind: Admit) -> Result<(), StoreError> {
        if let Some(rejection) = self.commit_queue.rejection() {
            return Err(rejection);
        }
        let pending = self.commit_queue.pending_bytes();
        let crowded = self.overlay_bytes.get() > OVERLAY_LIMIT * self.options.index_overlay_bytes;
        let is_full = self.space.is_full();
        match kind {
            Admit::Append if is_full || (crowded && self.alarm.is_full()) => {
                Err(StoreError::DiskFull)
            }
            Admit::Append if crowded => Err(StoreError::Busy),
            Admit::End(_) | Admit::State | Admit::Deletion
                if is_full && self.space_left_for(kind).is_none_or(|left| left < pending) =>
            {
                Err(StoreError::DiskFull)
            }
            _ if pending > self.options.max_pending_bytes => Err(StoreError::Busy),
            _ => match &self.remote {
                Some(remote) => remote.admit(kind),
                None => Ok(()),
            },
        }
    }

    /// Returns the bytes that a change of this kind may use on a full disk, or `None`.
    #[cold]
    fn space_left_for(&self, kind: Admit) -> Option<u64> {
        let margin = self.options.segment_bytes / RESERVE;
        let is_truncating = self.truncating.load(Ordering::Acquire);
        if kind == Admit::Deletion {
            let spare = if is_truncating { self.space.spare_bytes() } else { 0 };
            return (self.free_bytes() + spare).checked_sub(margin / 2);
        }
        // The active segment was a spare, which the truncation needs until it has freed another.
        if self.space.owes_spare() && (is_truncating || self.is_removing()) {
            return None;
        }
        self.free_bytes().checked_sub(match kind {
            Admit::End(bytes) => self.options.segment_bytes / 2 + u64::from(bytes),
            _ => margin,
        })
    }

    /// Checks that copies of this size leave a full disk's last space to acks and restated rows.
    pub(crate) fn admit_copies(&self, bytes: u64) -> Result<(), StoreError> {
        let need = TruncationNeed { copies: bytes, rows: 0, segments: 1 };
        let needed = need.bytes(self.options.segment_bytes);
        match self.space.is_full() && self.free_bytes() + self.space.spare_bytes() < needed {
            true => Err(StoreError::DiskFull),
            false => Ok(()),
        }
    }
}

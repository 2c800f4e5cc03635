//! The format version of a store, which keeps out the releases that would misread it.
//!
//! A store stays at the lowest version that its rows allow, and never returns to a lower one.
//!
//! | Version | Rows that raise a store to it |
//! |---|---|
//! | 2 | copies, lite topics and lanes |
//! | 3 and later | the one that [`crate::Batch::require_format`] writes beside the new data |
//!
//! Rows travel with the log, also into a backup, and stop an older broker. `engine/guard.rs`
//! shows their version to older checks and repairs, which read no rows. `tools/version/` finds it
//! in a closed store.

use crate::error::StoreError;

/// The version of all that a store contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FormatVersion(u8);

impl FormatVersion {
    pub(crate) const V1: Self = Self(1);
    /// That of 0.2.0.
    pub const V2: Self = Self(2);
    /// That of 0.3.0.
    pub const V3: Self = Self(3);
    /// The newest that this release opens.
    pub const NEWEST: Self = Self::V3;
    /// The highest that its row has space for.
    const LAST: Self = Self(16);

    /// The key of its row in [`Keyspace::Progress`](super::Keyspace::Progress), where every release
    /// rejects a row of an unknown version. No group has this id.
    pub const ROW_KEY: &[u8] = &[0xFF; 12];

    /// Returns its number, from 1.
    #[must_use]
    pub fn number(self) -> u8 {
        self.0
    }

    /// Returns the oldest release that opens it, or `None` if that is newer than this one.
    #[must_use]
    pub fn oldest_release(self) -> Option<&'static str> {
        ["0.1.0", "0.2.0", "0.3.0"].get(usize::from(self.0 - 1)).copied()
    }

    /// Reads the row, which has the version less 1 where a progress has its own.
    pub(crate) fn of_row(value: Option<&[u8]>) -> Self {
        value.and_then(<[u8]>::first).map_or(Self::V1, |byte| Self((byte >> 4) + 1))
    }

    /// Returns the value of its row.
    pub(crate) fn row(self) -> [u8; 1] {
        [(self.0 - 1) << 4]
    }

    pub(crate) fn reject_newer(self) -> Result<(), StoreError> {
        if self <= Self::NEWEST {
            return Ok(());
        }
        let reason = format!(
            "the store has format {}, and this release reads up to {}; use the newer release that \
             wrote it, or restore a backup from before the upgrade",
            self.0,
            Self::NEWEST.0
        );
        Err(StoreError::Unusable(reason.into()))
    }

    /// Returns the base in the name of a volume's guard. No segment is that small.
    pub(crate) fn guard_base(self) -> u64 {
        u64::from(self.0) - 1
    }

    /// Returns the epoch of a bucket's guard, which older releases take for the newest claim.
    pub(crate) fn guard_epoch(self) -> u64 {
        (1 << 63) - self.guard_base()
    }

    /// Returns the highest version whose guard exists.
    pub(crate) fn of_guards(exists: impl Fn(Self) -> bool) -> Self {
        (Self::V2.0..=Self::LAST.0).map(Self).rfind(|it| exists(*it)).unwrap_or(Self::V1)
    }
}

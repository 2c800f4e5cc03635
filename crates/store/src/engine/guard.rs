//! Shows the format version to older releases, whose repairs would remove what they do not know.
//!
//! A volume gets a segment header of that version, and a bucket a claim. Each version has its own
//! name for them. A release passes over the names that it knows, and rejects the others.

use tracing::warn;

use super::Shared;
use crate::log::segment;
use crate::rows::index::user_key;
use crate::rows::version::FormatVersion;
use crate::rows::{Keyspace, moved};

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::format::guard";

impl Shared {
    /// Returns the version of the rows in the index.
    pub(crate) fn indexed_format(&self) -> FormatVersion {
        if let Ok(Some(row)) = self.index.get(&user_key(Keyspace::Progress, FormatVersion::ROW_KEY))
        {
            return FormatVersion::of_row(Some(&row));
        }
        let any_row = |from: Vec<u8>, to: &[u8]| {
            self.index.between(&from, to, 1).is_ok_and(|rows| !rows.is_empty())
        };
        let copies = |kind| user_key(Keyspace::Moved, &[kind]);
        let is_second = any_row(copies(moved::COPY), &copies(moved::COPY + 1))
            || [Keyspace::Lite, Keyspace::Lane]
                .into_iter()
                .any(|keyspace| any_row(user_key(keyspace, &[]), &[keyspace as u8 + 1]));
        if is_second { FormatVersion::V2 } else { FormatVersion::V1 }
    }

    /// Guards a volume if its index calls for that. A bucket is guarded when the index is shipped.
    pub(crate) fn guard_volume_if_needed(&self) {
        if self.remote.is_none() {
            self.guard_volume(self.indexed_format());
        }
    }

    /// Best effort: a store must open and truncate on a full disk, too.
    pub(crate) fn guard_volume(&self, version: FormatVersion) {
        if self.remote.is_none()
            && version > FormatVersion::V1
            && let Err(error) = segment::write_guard(&self.options.log_dir(), version)
        {
            warn!(
                target: LOG_TARGET,
                %error, "cannot write the file that keeps older releases out of the store"
            );
        }
    }
}

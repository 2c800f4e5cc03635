//! The index as it awaits shipping.

use std::io;

use tracing::warn;

use crate::engine::Shared;
use crate::error::StoreError;
use crate::index::files::{self, IndexFile};
use crate::keys;
use crate::objects::format::SegmentId;
use crate::rows::version::FormatVersion;

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::objects::write::ship";

/// The index as a local checkpoint left it.
#[derive(Debug)]
pub(crate) struct IndexSnapshot {
    pub(crate) position: u64,
    pub(crate) segments: Vec<SegmentId>,
    pub(crate) files: Vec<IndexFile>,
    pub(crate) version: FormatVersion,
}

impl IndexSnapshot {
    /// Takes a snapshot. No checkpoint may be in progress.
    pub(crate) fn take(shared: &Shared) -> Result<Self, StoreError> {
        let (start, position) = (shared.indexed_start(), shared.indexed());
        let all = shared.segments.all();
        let covered = all.iter().filter(|segment| segment.end() > start && segment.base < position);
        let mut files = files::open_all(&shared.options.dir).map_err(index_error)?;
        files::add_checksums(&shared.index, keys::files::checksums(&shared.index)?, &mut files)?;
        Ok(Self {
            position,
            segments: covered.map(|segment| SegmentId::of(segment)).collect(),
            files,
            version: shared.indexed_format(),
        })
    }
}

/// Fails the store if its index is damaged. Reopening it fetches the last one that was shipped.
pub(crate) fn report_failure(shared: &Shared, error: &StoreError) {
    if matches!(error, StoreError::Index(_)) {
        shared.fail(&error.to_string());
    } else {
        warn!(target: LOG_TARGET, %error, "cannot ship a checkpoint, retrying");
    }
}

pub(super) fn index_error(error: io::Error) -> StoreError {
    StoreError::io("reading the files of the index", error)
}

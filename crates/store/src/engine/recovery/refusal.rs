//! Decides how long a log must be, and explains why a store does not open.

use std::path::Path;
use std::sync::Arc;

use waybill_protocol::internal::shell::quote_path;

use crate::error::StoreError;
use crate::log::confirmed::Confirmed;
use crate::log::scan::{self, BAD_CHECKSUM, End, NOTHING_WRITTEN};
use crate::log::segment::{self, Segment};

/// The end that a log must reach.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequiredEnd {
    pub(crate) position: u64,
    /// True if nothing after `position` was confirmed.
    pub(crate) is_exact: bool,
}

impl RequiredEnd {
    /// Combines the proofs. The index or a record shows that the log was synced up to `synced`.
    pub(crate) fn new<'a>(
        confirmed: Confirmed,
        synced: u64,
        segments: impl DoubleEndedIterator<Item = &'a Segment>,
    ) -> Self {
        // An older release may have continued the log without updating the file.
        if confirmed.is_exact && confirmed.position >= synced {
            return Self { position: confirmed.position, is_exact: true };
        }
        // No crash shortens a segment, and any byte of it may have been confirmed.
        let cut = segments.rev().find(|segment| segment.is_cut_short()).map_or(0, Segment::end);
        Self { position: confirmed.position.max(synced).max(cut), is_exact: false }
    }
}

/// Returns the error for a log whose valid records stop at `end`, although it reached `reached`.
pub(crate) fn ends_early(
    log_dir: &Path,
    segments: &[Arc<Segment>],
    end: End,
    reached: u64,
) -> StoreError {
    let affected = format!("which affects the confirmed changes up to position {reached}");
    let error = |file: &Path, position, cause: &str| StoreError::Corrupt {
        file: file.to_owned(),
        position,
        reason: format!("{cause}, {affected}").into(),
    };
    let cause = |segment: &Segment, other| match segment.is_cut_short() {
        true => "the file is cut short",
        false => other,
    };
    let Some(last) = segments.get(end.segment) else {
        return error(log_dir, end.position, "it has no segments");
    };
    // The writer may have skipped the rest of this segment.
    let is_blank = end.reason == NOTHING_WRITTEN && !last.is_cut_short();
    let has_header = |segment, position| matches!(scan::header_at(segment, position), Ok(Some(_)));
    match segments.get(end.segment + 1).filter(|next| reached > next.base) {
        None if is_blank && reached > last.end() => {
            return error(&segment::path(log_dir, last.end()), last.end(), "the file is missing");
        }
        Some(next) if is_blank && !has_header(next, next.first()) => {
            return error(&next.path, next.first(), cause(next, "the header is damaged"));
        }
        Some(next) if end.reason == BAD_CHECKSUM && !has_header(last, end.position) => {
            return error(&next.path, next.first(), cause(next, end.reason));
        }
        _ => {}
    }
    error(&last.path, end.position, cause(last, end.reason))
}

/// Returns the error for the segments that are missing between `from` and `next`.
pub(crate) fn missing_before(next: &Path, base: u64, from: u64) -> StoreError {
    let missing = segment::path(next.parent().unwrap_or(next), from);
    let reason = format!(
        "{} is missing before it, with the confirmed changes from position {from} on",
        missing.display()
    );
    StoreError::Corrupt { file: next.to_owned(), position: base, reason: reason.into() }
}

/// Adds the remedy to an error that reports damage to the store in `dir`.
pub(crate) fn with_advice(error: StoreError, dir: &Path) -> StoreError {
    let StoreError::Corrupt { file, position, reason } = error else { return error };
    let dir = quote_path(dir);
    let reason = format!(
        "{reason}. Nothing was changed. \"waybill store check {dir}\" lists the affected \
         messages, and \"waybill store repair {dir}\" saves the rest"
    );
    StoreError::Corrupt { file, position, reason: reason.into() }
}

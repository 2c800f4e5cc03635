//! Loads the store's own rows, as the last checkpoint wrote them.

use std::path::Path;

use super::delayed_counts::DelayedCounts;
use super::queues::Queues;
use super::{Index, IndexError};
use crate::error::StoreError;
use crate::log::segment_stats::SegmentStatsTable;
use crate::rows;
use crate::rows::index::AppliedPosition;

/// Returns the end of the records in the index under `dir`, or `None` if it is empty or damaged.
pub(crate) fn indexed_position(dir: &Path) -> Result<Option<u64>, StoreError> {
    match Index::open(dir).and_then(|index| load_applied(&index)) {
        Err(IndexError::Damaged(_)) => Ok(None),
        applied => Ok(applied?.map(|(applied, _)| applied.position)),
    }
}

pub(crate) fn load_applied(index: &Index) -> Result<Option<(AppliedPosition, u64)>, IndexError> {
    let Some(value) = index.get(rows::index::APPLIED_KEY)? else { return Ok(None) };
    let applied = rows::index::decode_applied(&value);
    applied.map(Some).ok_or_else(|| IndexError::Damaged("its position is not readable".into()))
}

pub(crate) fn load_queues(index: &Index) -> Result<Queues, IndexError> {
    let mut queues = Queues::default();
    for (key, value) in index.scan(&rows::index::all_bounds())? {
        let (queue, min, next) = rows::index::decode_bounds(&key, &value)
            .ok_or_else(|| IndexError::Damaged("the bounds of a queue are not readable".into()))?;
        queues.restore(queue, min, next);
    }
    let bounds = rows::index::user_key(rows::Keyspace::Moved, &[rows::moved::BOUND]);
    for (key, value) in index.scan(&bounds)? {
        queues.apply_bound_row(&key.slice(1..), Some(&value));
    }
    Ok(queues)
}

pub(crate) fn load_segment_stats(index: &Index) -> Result<SegmentStatsTable, IndexError> {
    let mut all = SegmentStatsTable::default();
    for (key, value) in index.scan(&rows::index::all_segments())? {
        let (base, segment_stats) = rows::index::decode_segment(&key, &value).ok_or_else(|| {
            IndexError::Damaged("the statistics of a segment are not readable".into())
        })?;
        all.restore(base, segment_stats);
    }
    Ok(all)
}

/// Loads the counts of the last checkpoint. If it has none, they are recounted after the replay.
pub(crate) fn load_delayed_counts(
    index: &Index,
    applied: Option<(AppliedPosition, u64)>,
) -> Result<DelayedCounts, IndexError> {
    let Some((applied, _)) = applied else { return Ok(DelayedCounts::default()) };
    let written = index.get(rows::index::DELAYED_COUNTS_KEY)?;
    let counted =
        written.and_then(|value| rows::index::decode_delayed_counts(&value, applied.position));
    Ok(counted.map_or_else(DelayedCounts::default, DelayedCounts::new))
}

//! Reads the payloads that entries and rows point to, those that are neighbours in the log at once.

use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use crate::error::StoreError;
use crate::log::record::APPEND_HEAD;
use crate::log::segment::Segment;
use crate::log::segments::verified_payload;
use crate::rows::Entry;

/// Copying a larger gap between two payloads would cost more than another system call.
const GAP_BYTES: u64 = 2 * 1024;
/// The most bytes that are read at once.
const RUN_BYTES: u64 = 256 * 1024;

/// A reader of payloads for one request.
#[derive(Debug, Default)]
pub struct ReadAhead(Option<Run>);

/// A range of the log.
#[derive(Debug)]
struct Run {
    segment: Arc<Segment>,
    position: u64,
    bytes: Bytes,
}

impl ReadAhead {
    /// Reads the payload of `entry`. The caller is likely to want the `following` ones next.
    ///
    /// # Errors
    /// Those of [`Store::read`].
    pub fn read(
        &mut self,
        store: &Store,
        entry: &Entry,
        following: &[Entry],
    ) -> Result<Bytes, StoreError> {
        if let Some(payload) = self.payload(entry) {
            return Ok(payload);
        }
        // In a cache, neighbouring bytes may be missing or stem from an abandoned epoch.
        if let Some(end) = run_end(entry, following).filter(|_| !store.has_objects()) {
            let read = store.shared().segments.read_range(entry.position..end);
            self.0 = read.map(|(segment, bytes)| Run { segment, position: entry.position, bytes });
        }
        // Reading a payload by itself also tells what is wrong with it.
        self.payload(entry).map_or_else(|| store.read_expecting(entry.position, entry.len), Ok)
    }

    fn payload(&self, entry: &Entry) -> Option<Bytes> {
        let Run { segment, position, bytes } = self.0.as_ref()?;
        let start = usize::try_from(entry.position.checked_sub(*position)?).ok()?;
        let operation = bytes.get(start..).filter(|rest| !rest.is_empty())?;
        verified_payload(operation, segment, entry.position).ok().map(|at| bytes.slice_ref(at))
    }
}

/// Returns the end of the last neighbour of `first`, if it has any.
fn run_end(first: &Entry, following: &[Entry]) -> Option<u64> {
    let end_of = |entry: &Entry| entry.position + APPEND_HEAD as u64 + u64::from(entry.len);
    let mut end = end_of(first);
    for entry in following {
        let is_near = (end..=end + GAP_BYTES).contains(&entry.position);
        if !is_near || end_of(entry) - first.position > RUN_BYTES {
            break;
        }
        end = end_of(entry);
    }
    (end > end_of(first)).then_some(end)
}

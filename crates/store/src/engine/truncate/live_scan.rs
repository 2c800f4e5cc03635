//! Finds the first message whose topic still exists. All messages before it are obsolete.

use crate::engine::Shared;
use crate::error::StoreError;
use crate::log::record::{Operation, Operations};
use crate::log::scan::{NOTHING_WRITTEN, ScanStep, Scanner};

/// The progress of a search for the first live message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveScan {
    /// All messages before this position belong to deleted topics.
    pub position: u64,
    /// The topic of the live message at `position`, or `None` if the search has not found one.
    pub topic: Option<u32>,
}

impl Shared {
    /// Searches the log for the first message whose topic still exists.
    pub(crate) fn find_live_message(
        &self,
        position: u64,
        bytes: u64,
        topic_exists: impl Fn(u32) -> bool,
    ) -> Result<LiveScan, StoreError> {
        let segments = self.segments.all();
        let Some((last, closed)) = segments.split_last() else {
            return Ok(LiveScan { position, topic: None });
        };
        let number = closed.partition_point(|segment| segment.end() <= position);
        let Some(segment) = closed.get(number) else {
            return Ok(LiveScan { position: last.base, topic: None });
        };
        let mut position = position.max(segment.first());
        let reading = |error| StoreError::io("looking for messages of deleted topics", error);
        let mut scanner = Scanner::new(closed, number, position).map_err(reading)?;
        let until = position.saturating_add(bytes);
        while position < until {
            match scanner.next().map_err(reading)? {
                ScanStep::Record { header, body } => {
                    let mut topics =
                        Operations::new(body).filter_map(|located| match located.operation {
                            Operation::Append { queue, .. }
                            | Operation::Park { queue, .. }
                            | Operation::Link { queue, .. } => Some(queue.topic),
                            _ => None,
                        });
                    if let Some(topic) = topics.find(|topic| topic_exists(*topic)) {
                        return Ok(LiveScan { position: header.position, topic: Some(topic) });
                    }
                    position = header.position + header.record_len();
                }
                // In a cache, blank bytes are damage or an eviction, not the end.
                ScanStep::End(end)
                    if self.remote.is_none()
                        && end.segment + 1 == closed.len()
                        && end.reason == NOTHING_WRITTEN =>
                {
                    return Ok(LiveScan { position: last.base, topic: None });
                }
                // Unreadable data is kept for its normal retention time.
                ScanStep::End(end) => return Ok(LiveScan { position: end.position, topic: None }),
            }
        }
        Ok(LiveScan { position, topic: None })
    }
}

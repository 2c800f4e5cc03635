//! Narrows the search for a much-used key to the jobs that a group has not finished.

use waybill_store::{Lookup, QueueKey};

use super::Inspector;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;

/// Entries that are read at a time.
const CHUNK: usize = 1_024;
/// Reading this many adjacent entries costs about as much as looking up one message.
const ENTRIES_PER_LOOKUP: usize = 16;

impl Inspector {
    /// Returns the sorted log positions of all jobs that may be unfinished.
    ///
    /// Returns `None` if it is quicker to look up every message with the key.
    pub(super) async fn unfinished_positions(
        &self,
        group: u32,
        topic: &TopicInfo,
        key: &str,
    ) -> Result<Option<Vec<u64>>, BrokerError> {
        let state = &*self.state;
        let of = state.find_group_topic(group, topic.id).filter(|of| !state.reads_lite_topics(of));
        let Some(of) = of else { return Ok(None) };
        let (mut spans, mut rows, mut unread) = (Vec::new(), 0, 0);
        for queue in 0..queues(topic) {
            let Some(ledger) = of.open_ledger() else { return Ok(None) };
            let key = QueueKey { topic: topic.id, queue };
            let (min, end) = state.store.bounds(key);
            let first = ledger.first_unread(queue).max(min);
            rows += ledger.open_len(queue);
            unread += end.saturating_sub(first) as usize;
            spans.push((key, first..end));
        }
        let (lookup, cost) =
            (Lookup::Key { topic: topic.id, key }, rows + unread / ENTRIES_PER_LOOKUP);
        if rows + unread > limits::QUERY_ENTRIES_MAX
            || state.store.find(lookup, 0..u64::MAX, cost + 1)?.len() <= cost
        {
            return Ok(None);
        }
        // A job that is leased meanwhile is still in the span of its queue.
        if let Some(ledger) = of.open_ledger() {
            let key = |queue| QueueKey { topic: topic.id, queue };
            spans.extend(ledger.iter().map(|(queue, offset, _)| (key(queue), offset..offset + 1)));
        }
        let mut positions = Vec::new();
        for (key, mut offsets) in spans {
            while !offsets.is_empty() {
                tokio::task::coop::consume_budget().await;
                let count = CHUNK.min((offsets.end - offsets.start) as usize);
                let entries = state.store.entries(key, offsets.start, count)?;
                offsets.start = entries.last().map_or(offsets.end, |last| last.offset + 1);
                positions.extend(entries.iter().map(|entry| entry.position));
            }
        }
        positions.sort_unstable();
        Ok(Some(positions))
    }
}

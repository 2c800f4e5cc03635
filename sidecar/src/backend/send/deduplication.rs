//! Sends the repeats of a message to the same broker, which recognises them without asking others,
//! and reads its answer.

use std::collections::HashSet;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use waybill_protocol::deduplication::{Deduplication, REPEAT_INDEXES, REPEATS};
use waybill_protocol::internal::repeats::TaggedReceipts;
use waybill_protocol::remoting::Command;

use crate::backend::routes::{TopicRoute, WriteQueue};
use crate::backend::service::MessageService;
use crate::backend::types::{SendReceipt, SendRequest};

/// Reads the body of the response to a send that had a repeat.
#[cold]
pub(super) fn receipts(answer: &Command) -> Vec<SendReceipt> {
    // The messages are stored, whatever else a broker may put here.
    let TaggedReceipts { receipts } = answer.json().unwrap_or_default();
    let indexes = answer.ext.get(REPEAT_INDEXES).unwrap_or_default().split(',');
    let repeats: HashSet<usize> = indexes.filter_map(|index| index.parse().ok()).collect();
    // An older broker only counts them.
    let count = answer.ext.get(REPEATS).and_then(|count| count.parse().ok());
    let are_all = count == Some(receipts.len());
    let receipt = |(at, first)| SendReceipt { first, is_repeat: are_all || repeats.contains(&at) };
    receipts.into_iter().enumerate().map(receipt).collect()
}

impl MessageService {
    /// Returns whether the cached settings of a topic have a window of deduplication.
    pub(super) fn is_deduplicated(&self, topic: &str) -> bool {
        self.inner.topics.peek(topic).is_some_and(|it| Deduplication::of(&it.attributes).is_some())
    }

    /// Returns the queues of the broker for the key of a request's first message, as indexes of the
    /// writable queues. Returns `None` if any broker will do.
    pub(super) fn home_queues(
        &self,
        route: &TopicRoute,
        request: &SendRequest,
    ) -> Option<std::ops::Range<usize>> {
        (route.brokers.len() > 1).then_some(())?;
        let config = self.inner.topics.peek(&request.topic)?;
        let by = Deduplication::of(&config.attributes)?.by;
        let key = by.key(&request.messages.first()?.properties)?;
        // With the highest score, a broker that comes or goes moves only its own keys.
        let score = |queue: &WriteQueue| {
            let mut hasher = SipHasher13::new();
            hasher.write(queue.broker_name.as_bytes());
            hasher.write(key.as_bytes());
            hasher.finish()
        };
        let (mut start, mut best) = (0, None);
        for queues in route.write_queues().chunk_by(|a, b| a.broker_name == b.broker_name) {
            best = best.max(queues.first().map(|first| (score(first), start, queues.len())));
            start += queues.len();
        }
        best.map(|(_, start, count)| start..start + count)
    }
}

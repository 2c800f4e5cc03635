//! Guards the removal of queues, which would make their unfinished messages unreadable.

use std::collections::HashMap;

use waybill_protocol::remoting::TopicConfig;

use super::Manager;
use crate::core::state::group_topic::{GroupTopic, LedgerSlot};
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;
use waybill_store::QueueKey;

/// A topic's current and requested number of read queues.
#[derive(Clone, Copy)]
pub(super) struct ReadQueues {
    pub(super) now: u32,
    pub(super) wanted: u32,
    /// The requested number of write queues.
    write: u32,
}

impl ReadQueues {
    /// Returns the change if it lowers the number of read queues.
    pub(super) fn lowered(now: &TopicConfig, wanted: &TopicConfig) -> Option<Self> {
        let number = |number: i32| u32::try_from(number).unwrap_or(0);
        let write = number(wanted.write_queue_nums);
        let change = Self {
            now: number(now.read_queue_nums),
            wanted: number(wanted.read_queue_nums),
            write,
        };
        (change.wanted < change.now).then_some(change)
    }
}

/// A group that reads the topic, with its locked ledger.
pub(super) struct Reader<'a> {
    pub(super) group_topic: &'a GroupTopic,
    pub(super) slot: &'a LedgerSlot,
}

impl Manager {
    /// Checks that the queues to be removed are no longer writable and have no unfinished messages.
    ///
    /// If no group reads the topic yet, every message counts as unfinished. `ends` are the queue
    /// counters, locked by the caller.
    pub(super) fn check_emptied(
        &self,
        topic: &TopicInfo,
        change: ReadQueues,
        ends: &[u64],
        readers: &[Reader<'_>],
    ) -> Result<(), BrokerError> {
        if change.write > change.wanted {
            let ReadQueues { now, wanted, write } = change;
            return Err(BrokerError::InvalidParameter(format!(
                "readQueueNums of {} stays {now}: with writeQueueNums {write} messages would \
                 keep arriving in queues that nobody could read. Lower writeQueueNums to {wanted} \
                 first, let the consumers finish, then lower readQueueNums",
                topic.config.topic_name
            )));
        }
        let readers: Vec<UnfinishedMessages<'_>> =
            readers.iter().map(UnfinishedMessages::of).collect();
        for (queue, end) in (0..).zip(ends).skip(change.wanted as usize) {
            let (oldest, _) = self.state.store.bounds(QueueKey { topic: topic.id, queue });
            let holds = |messages: u64, whose: &str| {
                let ReadQueues { now, wanted, .. } = change;
                BrokerError::InvalidParameter(format!(
                    "readQueueNums of {} stays {now}: queue {queue} holds {messages} messages \
                     {whose}, and with {wanted} queues nobody could read them. Lower \
                     writeQueueNums to {wanted} first, let the consumers finish, then lower \
                     readQueueNums",
                    topic.config.topic_name
                ))
            };
            if readers.is_empty() && *end > oldest {
                return Err(holds(end - oldest, "that no consumer group has read"));
            }
            for reader in &readers {
                let (open, unread) = reader.unfinished(queue, oldest, *end);
                if open + unread > 0 {
                    let groups = self.state.catalog.groups();
                    let group = groups.iter().find(|group| group.id == reader.group);
                    let name = group.map_or("?", |group| group.config.group_name.as_str());
                    let whose = format!(
                        "that consumer group {name} has not finished ({open} of them delivered)"
                    );
                    return Err(holds(open + unread, &whose));
                }
            }
        }
        Ok(())
    }
}

/// The unfinished messages of one group.
struct UnfinishedMessages<'a> {
    group: u32,
    slot: &'a LedgerSlot,
    /// Number of delivered but unacknowledged messages per queue.
    delivered: HashMap<u32, u64>,
}

impl<'a> UnfinishedMessages<'a> {
    fn of(reader: &Reader<'a>) -> Self {
        let mut delivered = HashMap::new();
        for (queue, _, _) in reader.slot.ledger.iter() {
            *delivered.entry(queue).or_default() += 1;
        }
        Self { group: reader.group_topic.group, slot: reader.slot, delivered }
    }

    /// Returns a queue's numbers of unacknowledged and of unread messages.
    fn unfinished(&self, queue: u32, oldest: u64, end: u64) -> (u64, u64) {
        let next = self.slot.ledger.next(queue).unwrap_or(oldest).max(oldest);
        let unread = end.saturating_sub(next) + self.slot.ledger.in_lanes(queue);
        (self.delivered.get(&queue).copied().unwrap_or(0), unread)
    }
}

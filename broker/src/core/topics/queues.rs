//! The queues of one topic: the next offset of each, and who consumes from them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::core::delivery::group_topic::GroupTopic;
use crate::rows::topic::TopicInfo;
use crate::store::{Batch, ParkedMessage, QueueKey, Store};

/// The queue a message goes to that was sent to `queue`: another one if the topic has fewer by now.
pub(in crate::core) fn current_queue(topic: &TopicInfo, queue: u32) -> u32 {
    let number = |number: i32| u32::try_from(number).unwrap_or(0);
    match (number(topic.config.write_queue_nums), number(topic.config.read_queue_nums)) {
        (0, 0) => queue,
        (0, read) if queue < read => queue,
        (0, read) => queue % read,
        (write, _) if queue < write => queue,
        (write, _) => queue % write,
    }
}

/// Puts a message that was held at the end of a queue. `next` is the counter of that queue, whose lock the caller holds until the batch
/// is submitted; the message counts as taken at `now_ms`.
pub(in crate::core) fn link(
    batch: &mut Batch,
    row: &ParkedMessage,
    queue: QueueKey,
    next: &mut u64,
    now_ms: i64,
) {
    batch.link(queue, row.entry(*next, now_ms));
    *next += 1;
}

/// A topic while the broker runs.
#[derive(Debug)]
pub(crate) struct TopicQueues {
    pub(crate) id: u32,
    /// Next offset to give, per queue. Held while a batch is submitted, so that offsets enter the log in order.
    next: RwLock<Vec<Arc<Mutex<u64>>>>,
    group_topics: RwLock<Vec<Arc<GroupTopic>>>,
    round_robin: AtomicU32,
}

impl TopicQueues {
    pub(crate) fn new(id: u32) -> Self {
        Self {
            id,
            next: RwLock::default(),
            group_topics: RwLock::default(),
            round_robin: AtomicU32::new(0),
        }
    }

    /// The counter of a queue.
    pub(crate) fn next_offset(&self, queue: u32, store: &Store) -> Arc<Mutex<u64>> {
        let index = queue as usize;
        if let Some(counter) = self.next.read().get(index) {
            return Arc::clone(counter);
        }
        let mut counters = self.next.write();
        while counters.len() <= index {
            let queue = u32::try_from(counters.len()).unwrap_or(u32::MAX);
            let (_, next) = store.bounds(QueueKey { topic: self.id, queue });
            counters.push(Arc::new(Mutex::new(next)));
        }
        Arc::clone(&counters[index])
    }

    /// The counters of the first `count` queues.
    pub(crate) fn counters(&self, count: u32, store: &Store) -> Vec<Arc<Mutex<u64>>> {
        (0..count).map(|queue| self.next_offset(queue, store)).collect()
    }

    /// The queue whose turn it is, out of `count`.
    pub(crate) fn next_round_robin(&self, count: u32) -> u32 {
        self.round_robin.fetch_add(1, Ordering::Relaxed) % count.max(1)
    }

    /// A group that consumes this topic, to be woken when messages arrive.
    pub(crate) fn add_group_topic(&self, group_topic: Arc<GroupTopic>) {
        self.group_topics.write().push(group_topic);
    }

    pub(crate) fn remove_group_topic(&self, group: u32) {
        self.group_topics.write().retain(|group_topic| group_topic.group != group);
    }

    pub(crate) fn group_topics(&self) -> Vec<Arc<GroupTopic>> {
        self.group_topics.read().clone()
    }

    /// Messages are there: wakes one poll of every group.
    pub(crate) fn arrived(&self, queue: u32) {
        for group_topic in self.group_topics.read().iter() {
            group_topic.waiters.wake_queue(queue);
        }
    }
}

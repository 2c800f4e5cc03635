//! The queues of a topic: their next offsets, and the groups that consume them.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use waybill_protocol::topic::MessageType;

use super::group_topic::GroupTopic;
use super::lite::heads::Heads;
use crate::rows::topic::TopicInfo;
use waybill_store::{Batch, ParkedMessage, QueueKey, Store};

/// Number of signals for the waiting pulls of a topic. Further queues share them.
const PULL_SIGNALS: usize = 64;

/// Maps the queue that a message was sent to onto the topic's current, possibly fewer, queues.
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

/// Appends a parked message to a queue, with `now_ms` as its store time.
///
/// The caller must keep the queue counter `next` locked until the batch is submitted.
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

/// The runtime state of a topic.
#[derive(Debug)]
pub(crate) struct TopicQueues {
    pub(crate) id: u32,
    /// Next offset per queue. Locked during submission, so that offsets enter the log in order.
    next: RwLock<Vec<Arc<Mutex<u64>>>>,
    group_topics: RwLock<Vec<Arc<GroupTopic>>>,
    round_robin: AtomicU32,
    /// Created by the first pull, so that sends to other topics pay nothing for it.
    pulls: OnceLock<Box<[Notify; PULL_SIGNALS]>>,
    pub(in crate::core) lite: Mutex<Heads>,
}

impl TopicQueues {
    pub(crate) fn new(id: u32) -> Self {
        Self {
            id,
            next: RwLock::default(),
            group_topics: RwLock::default(),
            round_robin: AtomicU32::new(0),
            pulls: OnceLock::new(),
            lite: Mutex::default(),
        }
    }

    /// Returns a queue's counter.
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

    /// Returns the counters of the first `count` queues.
    pub(crate) fn counters(&self, count: u32, store: &Store) -> Vec<Arc<Mutex<u64>>> {
        (0..count).map(|queue| self.next_offset(queue, store)).collect()
    }

    /// Picks one of `count` queues, round-robin.
    pub(crate) fn next_round_robin(&self, count: u32) -> u32 {
        self.round_robin.fetch_add(1, Ordering::Relaxed) % count.max(1)
    }

    /// Registers a group to wake when messages arrive.
    pub(crate) fn add_group_topic(&self, group_topic: Arc<GroupTopic>) {
        self.group_topics.write().push(group_topic);
    }

    pub(crate) fn remove_group_topic(&self, group: u32) {
        self.group_topics.write().retain(|group_topic| group_topic.group != group);
    }

    pub(crate) fn group_topics(&self) -> Vec<Arc<GroupTopic>> {
        self.group_topics.read().clone()
    }

    /// Returns the signal on which pulls of `queue` wait.
    pub(crate) fn pull_signal(&self, queue: u32) -> &Notify {
        let signals = self.pulls.get_or_init(|| Box::new(std::array::from_fn(|_| Notify::new())));
        &signals[queue as usize % PULL_SIGNALS]
    }

    /// Wakes every pull that waits in `queue`.
    pub(crate) fn wake_pulls(&self, queue: u32) {
        if self.pulls.get().is_some() {
            self.pull_signal(queue).notify_waiters();
        }
    }

    pub(crate) fn wake_all_pulls(&self) {
        self.pulls.get().into_iter().flat_map(|all| all.iter()).for_each(Notify::notify_waiters);
    }

    /// Wakes the pulls, and one poll of every group, for new messages in `queue`.
    pub(crate) fn arrived(&self, queue: u32) {
        self.wake_pulls(queue);
        for group_topic in self.group_topics.read().iter() {
            group_topic.waiters.wake_queue(queue);
        }
    }
}

/// Returns the number of readable queues.
pub(in crate::core) fn queues(topic: &TopicInfo) -> u32 {
    u32::try_from(topic.config.read_queue_nums).unwrap_or(0)
}

/// Returns whether the queues of a topic are levels.
pub(in crate::core) fn has_levels(topic: &TopicInfo) -> bool {
    MessageType::of(&topic.config.attributes) == MessageType::Priority
}

//! The in-memory part of each queue: its bounds, and the entries not yet in the index.

use std::collections::{HashMap, VecDeque};
use std::mem::size_of;

use crate::rows::{Entry, QueueKey, moved, u64_at};

/// One queue.
#[derive(Debug)]
struct Queue {
    /// The log position at which the queue first appeared. Distinguishes it from a dropped queue
    /// with the same key.
    created_at: u64,
    /// The blocks and the tail start here.
    min: u64,
    next: u64,
    /// Entries below this offset are in the index.
    indexed: u64,
    /// The entries from `indexed` on.
    tail: VecDeque<Entry>,
    /// The bounds stored in the index, if any.
    written: Option<(u64, u64)>,
}

/// All queues.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    queues: HashMap<QueueKey, Queue>,
    /// The lower bounds that differ from [`Queue::min`]: lower if messages have moved, higher if
    /// they have expired before their segment could be dropped.
    lower_bounds: HashMap<QueueKey, u64>,
    tail_entries: u64,
}

/// The location of a requested run of entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    /// The log position at which the queue first appeared.
    pub(crate) created_at: u64,
    /// Entries below this offset exist only if they have moved.
    pub(crate) min: u64,
    /// The offsets to read from the index first, if any.
    pub(crate) indexed: Option<std::ops::Range<u64>>,
    /// The entries from memory that follow them.
    pub(crate) tail: Vec<Entry>,
}

/// The changes to one queue that a checkpoint writes.
#[derive(Debug)]
pub(crate) struct QueueChange {
    pub(crate) queue: QueueKey,
    created_at: u64,
    pub(crate) min: u64,
    pub(crate) next: u64,
    /// The lower bound stored in the index, if any.
    pub(crate) written_min: Option<u64>,
    /// Entries below this offset are in the index.
    pub(crate) indexed: u64,
    pub(crate) entries: Vec<Entry>,
}

impl Queues {
    /// Restores a queue whose entries are all in the index.
    pub(crate) fn restore(&mut self, key: QueueKey, min: u64, next: u64) {
        let written = Some((min, next));
        self.queues.insert(
            key,
            Queue { created_at: 0, min, next, indexed: next, tail: VecDeque::new(), written },
        );
    }

    /// Appends an entry, which must have the highest offset of its queue.
    pub(crate) fn append(&mut self, key: QueueKey, entry: Entry) {
        let queue = self.queues.entry(key).or_insert_with(|| Queue {
            created_at: entry.position,
            min: entry.offset,
            next: entry.offset,
            indexed: entry.offset,
            tail: VecDeque::new(),
            written: None,
        });
        if queue.min == queue.next {
            queue.min = entry.offset;
        }
        queue.tail.push_back(entry);
        queue.next = entry.offset + 1;
        self.tail_entries += 1;
    }

    /// Creates a queue if needed and raises its bounds, as recorded in the log at `position`.
    pub(crate) fn trim(&mut self, key: QueueKey, position: u64, min: u64, next: u64) {
        let unknown = Queue {
            created_at: position,
            min,
            next,
            indexed: next,
            tail: VecDeque::new(),
            written: None,
        };
        let queue = self.queues.entry(key).or_insert(unknown);
        queue.min = queue.min.max(min);
        queue.next = queue.next.max(next);
        let below = queue.tail.partition_point(|entry| entry.offset < queue.min);
        queue.tail.drain(..below);
        self.tail_entries -= below as u64;
    }

    /// Removes the queues of a topic.
    pub(crate) fn drop_topic(&mut self, topic: u32) {
        let tail_entries = &mut self.tail_entries;
        self.queues.retain(|key, queue| {
            let keep = key.topic != topic;
            if !keep {
                *tail_entries -= queue.tail.len() as u64;
            }
            keep
        });
    }

    /// Follows a change of a row in keyspace Moved, if it is a queue's lower bound.
    #[cold]
    pub(crate) fn apply_bound_row(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(queue) = moved::queue_of(moved::BOUND, key) else { return };
        match value.and_then(|value| u64_at(value, 0)) {
            Some(min) => self.lower_bounds.insert(queue, min),
            None => self.lower_bounds.remove(&queue),
        };
    }

    /// Returns true if a row has the lower bound that consumers see.
    pub(crate) fn has_bound_row(&self, key: QueueKey) -> bool {
        self.lower_bounds.contains_key(&key)
    }

    /// Returns the bounds that consumers see.
    pub(crate) fn bounds(&self, key: QueueKey) -> (u64, u64) {
        let Some((min, next)) = self.known_bounds(key) else { return (0, 0) };
        if self.lower_bounds.is_empty() {
            return (min, next);
        }
        (self.lower_bounds.get(&key).map_or(min, |bound| next.min(*bound)), next)
    }

    /// Returns every queue with the bounds of its blocks.
    pub(crate) fn all_bounds(&self) -> impl Iterator<Item = (QueueKey, u64, u64)> {
        self.queues.iter().map(|(key, queue)| (*key, queue.min, queue.next))
    }

    /// Returns the bounds of a queue's blocks, if it exists.
    pub(crate) fn known_bounds(&self, key: QueueKey) -> Option<(u64, u64)> {
        self.queues.get(&key).map(|queue| (queue.min, queue.next))
    }

    /// Returns every queue with its next offset.
    pub(crate) fn next_offsets(&self) -> impl Iterator<Item = (QueueKey, u64)> {
        self.queues.iter().map(|(key, queue)| (*key, queue.next))
    }

    /// Locates up to `max` entries, starting at offset `from`.
    pub(crate) fn seek(&self, key: QueueKey, from: u64, max: usize) -> EntryLocation {
        let Some(queue) = self.queues.get(&key) else { return EntryLocation::default() };
        let from = from.max(queue.min);
        let start = queue.tail.partition_point(|entry| entry.offset < from);
        EntryLocation {
            created_at: queue.created_at,
            min: queue.min,
            indexed: (from < queue.indexed).then_some(from..queue.indexed),
            tail: queue.tail.iter().skip(start).take(max).copied().collect(),
        }
    }

    /// Returns the changes that the next checkpoint must write.
    pub(crate) fn changes(&self) -> Vec<QueueChange> {
        let changed = self.queues.iter().filter(|(_, queue)| {
            !queue.tail.is_empty() || queue.written != Some((queue.min, queue.next))
        });
        changed
            .map(|(key, queue)| QueueChange {
                queue: *key,
                created_at: queue.created_at,
                min: queue.min,
                next: queue.next,
                written_min: queue.written.map(|(min, _)| min),
                indexed: queue.indexed,
                entries: queue.tail.iter().copied().collect(),
            })
            .collect()
    }

    /// Frees the entries that a checkpoint has written.
    pub(crate) fn mark_indexed(&mut self, changes: &[QueueChange]) {
        for change in changes {
            let same = self
                .queues
                .get_mut(&change.queue)
                .filter(|queue| queue.created_at == change.created_at);
            let Some(queue) = same else { continue };
            let written = queue.tail.partition_point(|entry| entry.offset < change.next);
            queue.tail.drain(..written);
            queue.tail.shrink_to_fit();
            queue.indexed = change.next;
            queue.written = Some((change.min, change.next));
            self.tail_entries -= written as u64;
        }
    }

    /// Returns the approximate memory use of the entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.tail_entries * size_of::<Entry>() as u64
    }
}

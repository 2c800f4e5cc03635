//! Marks redriven and dismissed dead letters, which stay in their topic but are dealt with.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use parking_lot::{Mutex, MutexGuard};

use crate::error::BrokerError;
use crate::rows::redriven::{BLOCK, BYTES, Bits, bit_of, byte_of, dismissed, key, read_key};
use waybill_store::{Batch, Keyspace, QueueKey, Store};

/// The blocks of a topic, by queue and number.
type Blocks = BTreeMap<(u32, u64), Bits>;

/// The redrive marks of a broker, behind their lock.
#[derive(Debug, Default)]
pub(in crate::core) struct RedriveMarks(Mutex<LetterTable>);

/// One bit for each dead letter that was redriven, dismissed or withdrawn.
#[derive(Debug, Default)]
pub(in crate::core) struct LetterTable {
    topics: HashMap<u32, Blocks>,
}

impl RedriveMarks {
    /// Loads the marks of existing topics and deletes all other rows.
    pub(in crate::core) fn load(store: &Store, topics: &HashSet<u32>) -> Result<Self, BrokerError> {
        let mut marks = LetterTable::default();
        let mut gone = Vec::new();
        for (key, value) in store.scan(Keyspace::Redriven, &[])? {
            match (read_key(&key), Bits::try_from(value.as_ref())) {
                (Some((queue, block)), Ok(bits)) if topics.contains(&queue.topic) => {
                    marks.topics.entry(queue.topic).or_default().insert((queue.queue, block), bits);
                }
                _gone_or_damaged => gone.push(key),
            }
        }
        store.clean_up(Keyspace::Redriven, gone);
        Ok(Self(Mutex::new(marks)))
    }

    /// Locks the marks for a change, whose batch must be submitted under this lock.
    pub(in crate::core) fn edit(&self) -> MutexGuard<'_, LetterTable> {
        self.0.lock()
    }

    /// Returns whether the dead letter at `offset` was redriven, dismissed or withdrawn.
    pub(in crate::core) fn has(&self, queue: QueueKey, offset: u64) -> bool {
        self.0.lock().has(queue, offset)
    }

    pub(in crate::core) fn is_dismissed(&self, queue: QueueKey, offset: u64) -> bool {
        self.has(dismissed(queue), offset)
    }

    /// Returns whether a dead letter is no end any more, because it was redriven or withdrawn.
    pub(in crate::core) fn is_undone(&self, queue: QueueKey, offset: u64) -> bool {
        let table = self.0.lock();
        table.has(queue, offset) && !table.has(dismissed(queue), offset)
    }

    /// Returns the first of `offsets` that has no mark, or their end.
    pub(in crate::core) fn first_open(&self, queue: QueueKey, mut offsets: Range<u64>) -> u64 {
        let table = self.0.lock();
        offsets.find(|offset| !table.has(queue, *offset)).unwrap_or(offsets.end)
    }

    /// Returns all of `offsets` that have no mark.
    pub(in crate::core) fn open_among(&self, queue: QueueKey, offsets: Range<u64>) -> Vec<u64> {
        let table = self.0.lock();
        let blocks = table.topics.get(&queue.topic);
        let mut open = Vec::new();
        for number in offsets.start / BLOCK..offsets.end.div_ceil(BLOCK) {
            let part = offsets.start.max(number * BLOCK)..offsets.end.min((number + 1) * BLOCK);
            match blocks.and_then(|blocks| blocks.get(&(queue.queue, number))) {
                None => open.extend(part),
                Some(bits) => open.extend(part.filter(|offset| {
                    bits.get(byte_of(*offset)).is_none_or(|byte| byte & bit_of(*offset) == 0)
                })),
            }
        }
        open
    }

    /// Returns the number of marked dead letters at or after `min`.
    pub(in crate::core) fn count(&self, queue: QueueKey, min: u64) -> u64 {
        self.0.lock().count(queue, min)
    }

    /// Returns the number of dead letters among `offsets` that have no mark.
    pub(in crate::core) fn count_open(&self, queue: QueueKey, offsets: Range<u64>) -> u64 {
        let table = self.0.lock();
        let later = table.count(queue, offsets.end);
        let marked = table.count(queue, offsets.start).saturating_sub(later);
        offsets.end.saturating_sub(offsets.start).saturating_sub(marked)
    }
}

impl LetterTable {
    pub(in crate::core) fn has(&self, queue: QueueKey, offset: u64) -> bool {
        let bits = self
            .topics
            .get(&queue.topic)
            .and_then(|blocks| blocks.get(&(queue.queue, offset / BLOCK)));
        bits.is_some_and(|bits| {
            bits.get(byte_of(offset)).is_some_and(|byte| byte & bit_of(offset) != 0)
        })
    }

    fn count(&self, queue: QueueKey, min: u64) -> u64 {
        let Some(blocks) = self.topics.get(&queue.topic) else { return 0 };
        let all = blocks.range((queue.queue, min / BLOCK)..=(queue.queue, u64::MAX));
        let ones: u64 = all
            .map(|(_, bits)| bits.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>())
            .sum();
        let before = (min / BLOCK * BLOCK..min).filter(|offset| self.has(queue, *offset)).count();
        ones.saturating_sub(before as u64)
    }

    /// Marks `offsets`, and drops blocks that lie before `min`, the queue's first offset.
    pub(in crate::core) fn mark(
        &mut self,
        queue: QueueKey,
        min: u64,
        offsets: &[u64],
        batch: &mut Batch,
    ) {
        let blocks = self.topics.entry(queue.topic).or_default();
        let old: Vec<_> = blocks
            .range((queue.queue, 0)..(queue.queue, min / BLOCK))
            .map(|((_, block), _)| *block)
            .collect();
        for block in old {
            blocks.remove(&(queue.queue, block));
            batch.delete(Keyspace::Redriven, &key(queue, block));
        }
        let mut changed = BTreeMap::new();
        for offset in offsets {
            let bits = blocks.entry((queue.queue, offset / BLOCK)).or_insert([0; BYTES]);
            if let Some(byte) = bits.get_mut(byte_of(*offset)) {
                *byte |= bit_of(*offset);
            }
            changed.insert(offset / BLOCK, *bits);
        }
        for (block, bits) in changed {
            batch.put(Keyspace::Redriven, &key(queue, block), &bits);
        }
    }

    /// Like [`Self::mark`], and records that there is no copy.
    pub(in crate::core) fn dismiss(
        &mut self,
        queue: QueueKey,
        min: u64,
        offsets: &[u64],
        batch: &mut Batch,
    ) {
        self.mark(queue, min, offsets, batch);
        self.mark(dismissed(queue), min, offsets, batch);
    }

    /// Forgets a topic.
    pub(in crate::core) fn forget(&mut self, topic: u32, batch: &mut Batch) {
        for ((queue, block), _) in self.topics.remove(&topic).unwrap_or_default() {
            batch.delete(Keyspace::Redriven, &key(QueueKey { topic, queue }, block));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn marks_are_a_set(offsets in proptest::collection::vec(0_u64..5_000, 0..60), min in 0_u64..5_000) {
            let queue = QueueKey { topic: 7, queue: 3 };
            let mut marks = LetterTable::default();
            let mut batch = Batch::new();
            for some in offsets.chunks(5) {
                marks.mark(queue, 0, some, &mut batch);
            }
            let set: BTreeSet<u64> = offsets.iter().copied().collect();
            prop_assert!((0..5_000).all(|offset| marks.has(queue, offset) == set.contains(&offset)));
            prop_assert_eq!(marks.count(queue, min), set.range(min..).count() as u64);
            prop_assert_eq!(marks.count(QueueKey { topic: 7, queue: 2 }, 0), 0);
            prop_assert_eq!(marks.count(QueueKey { topic: 7, queue: 4 }, 0), 0);
            marks.mark(queue, min, &[], &mut batch);
            prop_assert_eq!(marks.count(queue, min), set.range(min..).count() as u64);
            prop_assert!(set.range(min..).all(|offset| marks.has(queue, *offset)));
        }

        #[test]
        fn keys_are_read_back(topic: u32, queue: u32, block: u64, other: Vec<u8>) {
            let queue = QueueKey { topic, queue };
            prop_assert_eq!(read_key(&key(queue, block)), Some((queue, block)));
            prop_assert_eq!(read_key(&other).is_some(), other.len() == 16);
        }
    }
}

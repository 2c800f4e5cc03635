//! A set of jobs as a sparse bitmap. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Job;

const BITS: u64 = u64::BITS as u64;

/// Words of 64 offsets, by queue and word number. None is zero.
#[derive(Debug, Clone, Default)]
pub(in crate::core) struct JobSet(BTreeMap<(u32, u64), u64>);

impl JobSet {
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::core) fn has(&self, (queue, offset): Job) -> bool {
        self.0.get(&(queue, offset / BITS)).is_some_and(|word| (word >> (offset % BITS)) & 1 == 1)
    }

    pub(in crate::core) fn set(&mut self, (queue, offset): Job, is_member: bool) {
        let key = (queue, offset / BITS);
        let bit = 1_u64 << (offset % BITS);
        if is_member {
            *self.0.entry(key).or_default() |= bit;
        } else if let Some(word) = self.0.get_mut(&key) {
            *word &= !bit;
            if *word == 0 {
                self.0.remove(&key);
            }
        }
    }

    pub(in crate::core) fn count(&self, queue: u32, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        let first = offsets.start;
        let last = offsets.end - 1;
        let mut count = 0;
        for (&(_, number), word) in self.0.range((queue, first / BITS)..=(queue, last / BITS)) {
            let mut word = *word;
            if number == first / BITS {
                word &= u64::MAX << (first % BITS);
            }
            if number == last / BITS {
                word &= u64::MAX >> (BITS - 1 - last % BITS);
            }
            count += u64::from(word.count_ones());
        }
        count
    }

    pub(in crate::core) fn first(&self, queue: u32, offsets: Range<u64>) -> Option<u64> {
        let words = self.0.range((queue, offsets.start / BITS)..=(queue, u64::MAX));
        let mut members = words.flat_map(|(&(_, number), &word)| {
            (0..BITS).filter(move |bit| (word >> bit) & 1 == 1).map(move |bit| number * BITS + bit)
        });
        members.find(|offset| *offset >= offsets.start).filter(|offset| *offset < offsets.end)
    }

    /// Returns the members of a queue up to the offset `last`, highest first.
    pub(in crate::core) fn down_from(&self, (queue, last): Job) -> impl Iterator<Item = u64> {
        let all = self.0.range((queue, 0)..=(queue, last / BITS)).flat_map(members);
        all.rev().map(|(_, offset)| offset).filter(move |offset| *offset <= last)
    }

    /// Frees the words that lie wholly below an offset, in all queues.
    pub(in crate::core) fn trim(&mut self, offset: u64) {
        self.0.retain(|(_, number), _| *number >= offset / BITS);
    }

    pub(in crate::core) fn iter(&self) -> impl Iterator<Item = Job> {
        self.0.iter().flat_map(members)
    }
}

fn members(
    (&(queue, number), &word): (&(u32, u64), &u64),
) -> impl DoubleEndedIterator<Item = Job> + use<> {
    let bits = (0..BITS).filter(move |bit| (word >> bit) & 1 == 1);
    bits.map(move |bit| (queue, number * BITS + bit))
}

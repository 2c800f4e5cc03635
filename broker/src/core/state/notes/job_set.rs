//! A set of jobs as a sparse bitmap. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Job;

const BITS: u64 = u64::BITS as u64;

/// Words of 64 offsets, by queue and word number. None is zero.
#[derive(Debug, Clone, Default)]
pub(super) struct JobSet(BTreeMap<(u32, u64), u64>);

impl JobSet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, (queue, offset): Job) -> bool {
        self.0.get(&(queue, offset / BITS)).is_some_and(|word| (word >> (offset % BITS)) & 1 == 1)
    }

    pub(super) fn set(&mut self, (queue, offset): Job, is_member: bool) {
        let (key, bit) = ((queue, offset / BITS), 1_u64 << (offset % BITS));
        if is_member {
            *self.0.entry(key).or_default() |= bit;
        } else if let Some(word) = self.0.get_mut(&key) {
            *word &= !bit;
            if *word == 0 {
                self.0.remove(&key);
            }
        }
    }

    pub(super) fn count(&self, queue: u32, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        let (first, last) = (offsets.start, offsets.end - 1);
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

    pub(super) fn first(&self, queue: u32, offsets: Range<u64>) -> Option<u64> {
        let words = self.0.range((queue, offsets.start / BITS)..=(queue, u64::MAX));
        let mut members = words.flat_map(|(&(_, number), &word)| {
            (0..BITS).filter(move |bit| (word >> bit) & 1 == 1).map(move |bit| number * BITS + bit)
        });
        members.find(|offset| *offset >= offsets.start).filter(|offset| *offset < offsets.end)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Job> {
        self.0.iter().flat_map(|(&(queue, number), &word)| {
            let bits = (0..BITS).filter(move |bit| (word >> bit) & 1 == 1);
            bits.map(move |bit| (queue, number * BITS + bit))
        })
    }
}

//! The postings that await a checkpoint. Pure.
//!
//! Every send adds an id, at a random place. In a tree that misses the CPU's cache at each level,
//! so ids and keys are appended to buckets by their leading bits, and sorted when they are read.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::posting::{KEY, Posting, SPARED_BITS};

/// The leading bits of a hash that choose its bucket.
const BUCKET_BITS: u32 = 9;
/// The most postings that a look-up scans. More, as of one frequent key, go into the tree.
const BUCKET_MAX: usize = if cfg!(test) { 64 } else { 2_048 };

/// Postings in memory. A repeated one may be kept twice.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// The keys and values of ids, then of keys. The buckets are in order, but not their contents.
    buckets: Vec<Vec<(u64, u64)>>,
    in_buckets: usize,
    /// All other postings.
    pub(super) tree: BTreeSet<Posting>,
}

fn bucket_of(posting: &Posting) -> usize {
    let leading = posting.key >> (u64::BITS - SPARED_BITS - BUCKET_BITS);
    ((u64::from(posting.scope) << BUCKET_BITS) | leading.min((1 << BUCKET_BITS) - 1)) as usize
}

impl Recent {
    pub(super) fn insert(&mut self, posting: Posting) {
        let number = bucket_of(&posting);
        if posting.scope <= KEY && number >= self.buckets.len() {
            self.buckets.resize_with(number + 1, Vec::new);
        }
        match self.buckets.get_mut(number).filter(|bucket| bucket.len() < BUCKET_MAX) {
            Some(bucket) => {
                bucket.push((posting.key, posting.value));
                self.in_buckets += 1;
            }
            None => _ = self.tree.insert(posting),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.in_buckets + self.tree.len()
    }

    /// Iterates in order over the postings of a range that are not in the tree.
    pub(super) fn bucketed(
        &self,
        range: RangeInclusive<Posting>,
    ) -> impl DoubleEndedIterator<Item = Posting> {
        let end = self.buckets.len().min(bucket_of(range.end()).saturating_add(1));
        (bucket_of(range.start())..end).flat_map(move |number| {
            let scope = (number >> BUCKET_BITS) as u32;
            let bucket = self.buckets.get(number).into_iter().flatten().copied();
            let posting = move |(key, value)| Posting { scope, key, value };
            let mut pairs: Vec<_> = bucket.filter(|it| range.contains(&posting(*it))).collect();
            pairs.sort_unstable();
            pairs.dedup();
            pairs.into_iter().map(posting)
        })
    }
}

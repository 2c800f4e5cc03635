//! Message counts and times per segment, which let retention decide without reading the log.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::rows::index::Facts;

/// The statistics of all segments, by base position.
#[derive(Debug, Default)]
pub(in crate::store) struct AllFacts {
    by_base: BTreeMap<u64, Facts>,
    /// The segments changed since the last checkpoint.
    changed: BTreeSet<u64>,
}

impl AllFacts {
    /// Restores a segment's statistics from the index.
    pub(in crate::store) fn restore(&mut self, base: u64, facts: Facts) {
        self.by_base.insert(base, facts);
    }

    pub(in crate::store) fn get(&self, base: u64) -> Option<Facts> {
        self.by_base.get(&base).copied()
    }

    /// Records that the segment at `base` is in use.
    pub(in crate::store) fn begun(&mut self, base: u64) {
        if let Entry::Vacant(unknown) = self.by_base.entry(base) {
            unknown.insert(Facts::default());
            self.changed.insert(base);
        }
    }

    /// Records a message written to the segment at `base`.
    pub(in crate::store) fn written(&mut self, base: u64, time_ms: i64) {
        let facts = self.by_base.entry(base).or_default();
        if facts.messages == 0 {
            (facts.first_ms, facts.newest_ms) = (time_ms, time_ms);
        }
        facts.newest_ms = facts.newest_ms.max(time_ms);
        facts.messages += 1;
        self.changed.insert(base);
    }

    /// Records that the parked message at `position` joined a queue. Its age counts from now.
    pub(in crate::store) fn linked(&mut self, position: u64, time_ms: i64) {
        let Some((base, facts)) = self.by_base.range_mut(..=position).next_back() else { return };
        if facts.newest_ms < time_ms {
            facts.newest_ms = time_ms;
            self.changed.insert(*base);
        }
    }

    /// Forgets the segments before this position.
    pub(in crate::store) fn forget_before(&mut self, position: u64) {
        self.by_base = self.by_base.split_off(&position);
        self.changed = self.changed.split_off(&position);
    }

    /// Takes the changes that the next checkpoint must write.
    pub(in crate::store) fn take_changes(&mut self) -> Vec<(u64, Facts)> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().filter_map(|base| Some((base, self.get(base)?))).collect()
    }
}

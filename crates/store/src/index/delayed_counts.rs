//! The number of delayed messages per topic.
//!
//! The counts are updated by every commit and saved with every checkpoint, so that opening the
//! store does not have to read all rows.

use std::collections::HashMap;

use crate::rows::Keyspace;

/// The keyspace whose rows are counted.
pub(crate) const COUNTED: Keyspace = Keyspace::Timer;

/// The number of readable rows in [`COUNTED`], by topic.
///
/// Only a Park operation creates a row; a Put merely restates one. A Delete carries no topic, so
/// the topic comes from the preceding Link, or from a row written since the last checkpoint (which
/// is why [`crate::Batch::unpark`] restates it). With neither, the counts become uncertain, and the
/// next start recounts all rows.
#[derive(Debug, Default)]
pub(crate) struct DelayedCounts {
    by_topic: HashMap<u32, u64>,
    is_certain: bool,
}

impl DelayedCounts {
    /// Creates counts that are known to be exact.
    pub(crate) fn new(by_topic: HashMap<u32, u64>) -> Self {
        Self { by_topic, is_certain: true }
    }

    /// Returns false if the counts may be wrong, as after deleting a row of unknown topic.
    pub(crate) fn is_certain(&self) -> bool {
        self.is_certain
    }

    /// Returns the count of a topic.
    pub(crate) fn get(&self, topic: u32) -> u64 {
        self.by_topic.get(&topic).copied().unwrap_or(0)
    }

    /// Returns every topic that has rows, with its count.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, u64)> {
        self.by_topic.iter().map(|(topic, count)| (*topic, *count))
    }

    /// Counts a new row.
    pub(crate) fn increment(&mut self, topic: u32) {
        *self.by_topic.entry(topic).or_default() += 1;
    }

    /// Accounts for a deleted row.
    pub(crate) fn decrement(&mut self, topic: u32) {
        match self.by_topic.get_mut(&topic) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_last) => {
                self.by_topic.remove(&topic);
            }
            None => self.is_certain = false,
        }
    }

    /// Accounts for the deletion of a row whose existence and topic are unknown.
    pub(crate) fn mark_uncertain(&mut self) {
        self.is_certain = false;
    }
}

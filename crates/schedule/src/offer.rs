//! The jobs that a broker or a topic would deliver next.

/// A job may be overtaken by an equal one that began to wait at most this much later.
pub const OVERTAKING_MS: i64 = 1_000;

/// The fairness key of all jobs in a group without fair shares.
pub const NO_KEY: u64 = 0;

/// The time since which a job has waited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Age {
    /// Whether the job has a row, like a retry or the next job of a message group.
    pub is_retry: bool,
    /// Its arrival, or the end of its retry delay, in Unix milliseconds.
    pub since_ms: i64,
    /// Tells apart, and orders, the jobs of one broker and millisecond.
    pub position: u64,
}

impl Age {
    /// Returns a key by which the job that goes first is the least.
    pub(crate) fn rank(self, new_first: bool) -> (bool, i64, u64) {
        (self.is_retry == new_first, self.since_ms, self.position)
    }

    /// Returns whether this job would overtake `other` by more than [`OVERTAKING_MS`].
    #[must_use]
    pub fn must_follow(self, other: Self, new_first: bool) -> bool {
        let since_ms = other.since_ms.saturating_add(OVERTAKING_MS);
        self.rank(new_first) > Self { since_ms, position: u64::MAX, ..other }.rank(new_first)
    }
}

/// The next job of one fairness key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The hash of the key's value, or [`NO_KEY`].
    pub key: u64,
    /// The key's weight.
    pub weight: u32,
    /// Whether the key has had no delivery since it appeared.
    pub is_new: bool,
    /// Absent if the broker does not report it.
    pub age: Option<Age>,
}

impl Head {
    /// Returns the next job of a group without fair shares.
    #[must_use]
    pub fn without_key(age: Age) -> Self {
        Self { key: NO_KEY, weight: 1, is_new: false, age: Some(age) }
    }
}

/// The next jobs of one topic on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer<S> {
    /// The broker among brokers, or the topic among topics.
    pub source: S,
    /// The highest level that has jobs; 0 without priorities.
    pub level: u32,
    /// The keys at that level, in the broker's order. Empty if only a pop can find out.
    pub heads: Vec<Head>,
}

//! Counts the pops that deliver, to spread evenly those that leave the usual order.

use std::collections::HashMap;

/// The percentage of pops that take new jobs before retries.
const NEW_FIRST_PERCENT: u32 = 25;
/// Beyond this many pairs of group and topic, all count from the start again.
const ROTATIONS_MAX: usize = 65_536;

/// The settings that order the jobs of a group on a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// If the topic has levels, the percentage of pops that begin with the highest.
    pub priority_factor: Option<u32>,
    /// Whether the group has fair shares.
    pub is_fair: bool,
}

/// The order in which a pop serves the levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LevelOrder {
    /// The pop follows priority.
    HighestFirst,
    /// Upwards from this level, and around. Such pops keep low levels from starving.
    From(u32),
    /// Levels do not compare. Each broker goes upwards from a level of its own.
    Separate,
}

impl LevelOrder {
    /// Returns a key by which the level that goes first is the least.
    pub(crate) fn rank(self, level: u32) -> u32 {
        match self {
            Self::HighestFirst => u32::MAX - level,
            Self::From(first) => level.wrapping_sub(first),
            Self::Separate => 0,
        }
    }
}

/// The order of jobs in one pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// The order of levels.
    pub levels: LevelOrder,
    /// Whether the smallest share goes first.
    pub by_share: bool,
    /// Whether new jobs go before retries.
    pub new_first: bool,
    /// The earlier pops of the same order. Counted among all, every fourth could meet one broker.
    round: u64,
}

impl Order {
    /// Returns the index of the source that goes first among equals.
    pub(crate) fn first_of(self, sources: usize) -> usize {
        (self.round % sources.max(1) as u64) as usize
    }
}

/// Counts the pops that deliver. Empty ones must not count, or chance would decide.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rotation {
    pops: u32,
    next_level: u32,
}

impl Rotation {
    /// Returns the order of the next pop.
    #[must_use]
    pub fn order(self, policy: Policy) -> Order {
        let percent = match policy.priority_factor {
            Some(factor) => 100 - factor.min(100),
            None if policy.is_fair => 0,
            None => NEW_FIRST_PERCENT,
        };
        let pops = u64::from(self.pops);
        let exceptions = pops * u64::from(percent) / 100;
        let is_exception = (pops + 1) * u64::from(percent) / 100 > exceptions;
        Order {
            levels: match policy.priority_factor {
                Some(_) if is_exception => LevelOrder::From(self.next_level),
                _ => LevelOrder::HighestFirst,
            },
            by_share: policy.is_fair,
            new_first: is_exception && policy.priority_factor.is_none(),
            round: if is_exception { exceptions } else { pops - exceptions },
        }
    }

    /// Counts a pop that has delivered.
    #[inline]
    pub fn advance(&mut self) {
        self.pops = self.pops.wrapping_add(1);
    }

    /// Returns the level at which the next pop begins that does not follow priority.
    #[must_use]
    pub fn next_level(self) -> u32 {
        self.next_level
    }

    /// Records the level of a pop's first job.
    pub fn record_level(&mut self, levels: LevelOrder, level: u32) {
        if levels != LevelOrder::HighestFirst {
            self.next_level = level.saturating_add(1);
        }
    }
}

/// The rotations of a sidecar, whose pops overlap, by the hashes of group and topic.
///
/// With one for all, two groups that alternate would each keep to one broker.
#[derive(Debug, Default)]
pub struct Rotations(HashMap<(u64, u64), Rotation>);

impl Rotations {
    /// Returns the rotation for a pop, and counts that pop in advance.
    pub fn begin(&mut self, group: u64, topic: u64) -> Rotation {
        if self.0.len() >= ROTATIONS_MAX {
            self.0.clear();
        }
        let next = self.of(group, topic);
        let own = *next;
        next.advance();
        own
    }

    /// Leaves the rotation of an empty pop to the next one, unless that has begun.
    pub fn cancel(&mut self, group: u64, topic: u64, own: Rotation) {
        let next = self.of(group, topic);
        if next.pops == own.pops.wrapping_add(1) {
            next.pops = own.pops;
        }
    }

    /// Returns the rotation of the next pop.
    pub fn of(&mut self, group: u64, topic: u64) -> &mut Rotation {
        self.0.entry((group, topic)).or_default()
    }
}

//! Joins what the groups of several namespaces need of one Deployment; pure.
//!
//! Each namespace has its own tracker, since the Deployment admits each separately. Alone, one would
//! remove the marks of the pods that work for another.

use std::collections::BTreeSet;

use super::plan::Holder;

/// The needs of some groups, as of the last round.
#[derive(Default)]
pub(super) struct Claim {
    pub(super) busy: BTreeSet<Holder>,
    /// Whether holders may be missing.
    pub(super) has_gap: bool,
    pub(super) is_broker_away: bool,
    pub(super) is_protected: bool,
    /// Whether there are any such groups.
    pub(super) has_groups: bool,
}

impl Claim {
    pub(super) fn join(mut self, other: &Self) -> Self {
        self.busy.extend(other.busy.iter().cloned());
        self.has_gap |= other.has_gap;
        self.is_broker_away |= other.is_broker_away;
        self.is_protected |= other.is_protected;
        self.has_groups |= other.has_groups;
        self
    }
}

//! Derives from a pop and its settings how the ledger chooses messages.

use waybill_protocol::remoting::GroupLimits;

use super::Pop;
use crate::core::ledger::Choice;
use crate::core::receive::limits::{Allowance, Demand};
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::queues::has_levels;

impl ResolvedPop {
    pub(super) fn demand<'a>(&'a self, pop: &'a Pop) -> Demand<'a> {
        Demand {
            group: &self.group,
            group_topic: Some(&self.group_topic),
            limits: GroupLimits::of(&self.group.config.attributes),
            elsewhere: pop.elsewhere.as_deref(),
        }
    }
}

#[inline]
pub(super) fn choice<'a>(
    pop: &Pop,
    resolved: &ResolvedPop,
    limits: GroupLimits,
    allowance: &'a Allowance,
    is_patient: bool,
) -> Choice<'a> {
    let elsewhere = pop.elsewhere.as_deref();
    let factor = || match elsewhere.and_then(|it| it.by_priority) {
        Some(true) => 100,
        Some(false) => 0,
        None => limits.priority_factor.unwrap_or(100),
    };
    Choice {
        max: allowance.messages,
        priority_factor: has_levels(&resolved.topic).then(factor),
        level_min: elsewhere.map_or(0, |it| it.level),
        is_fair: limits.is_fair,
        is_patient,
        key_leases: &allowance.key_leases,
        claimed: elsewhere.map_or(0, |it| it.claimed),
        rival: elsewhere.and_then(|it| Some((it.level, it.share?))),
    }
}

//! Decides every limit on deliveries.
//!
//! [`admit`] applies the rules about the whole group, once per attempt. [`Allowance::permits`]
//! applies those about one message. Pops, notifications and views all ask these two, so the reason
//! that a view shows is the one for which a pop gets nothing.

use std::collections::BTreeMap;

use waybill_protocol::blocked::Blocked;
use waybill_protocol::remoting::Seniority;
use waybill_protocol::remoting::turns::GroupLimits;

use super::paces::{PaceView, burst};
use super::queue::Queue;
use super::types::{HolderLoad, Lease};

/// The settings and circumstances of one attempt.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The group's limits.
    pub limits: GroupLimits,
    /// The reason for which the group may not read the topic at all.
    pub closed: Option<Blocked>,
    /// The leases that pops in progress on other brokers may still add.
    pub claimed: u32,
    /// Limit on live leases per queue. New offsets are read only below this many delivered
    /// open rows, and below a multiple of it in deferred ones.
    pub in_flight_max: usize,
    /// Attempts before a message is dead-lettered; at least 1.
    pub max_attempts: u32,
    /// Whether the store accepts dead letters. If not, exhausted messages stay.
    pub may_dead_letter: bool,
}

impl Default for Facts {
    /// No limit of any kind.
    fn default() -> Self {
        Self {
            limits: GroupLimits::default(),
            closed: None,
            claimed: 0,
            in_flight_max: usize::MAX,
            max_attempts: u32::MAX,
            may_dead_letter: true,
        }
    }
}

/// The facts that take a lock to count. A group pays only for those that a rule asks for.
pub trait GroupUsage {
    /// Returns the group's leases, on all topics and on the brokers that the caller knows of.
    fn leases(&mut self) -> u32;
    /// Returns the deliveries that a rate of `per_s` allows now.
    fn rate_credit(&mut self, per_s: u32) -> u32;
    /// Returns the leases of each fairness key outside the ledger of this attempt.
    fn key_leases(&mut self) -> BTreeMap<u64, u32>;
    /// Returns the use of the group's slow rate, and of its keys' rate.
    fn paces(&mut self) -> PaceView {
        PaceView::default()
    }
}

/// Applies the rules about the whole group. A new limit of a group is one more rule here.
pub fn admit(facts: Facts, usage: &mut dyn GroupUsage) -> Allowance {
    let Facts { limits, claimed, .. } = facts;
    let mut allowance = Allowance::from(facts);
    if let Some(max) = limits.max_leases {
        let used = usage.leases().saturating_add(claimed);
        allowance.add(GroupRule { max, used, reason: Blocked::GroupLeases { max } });
    }
    if let Some(per_s) = limits.max_rate {
        let used = per_s.saturating_sub(usage.rate_credit(per_s));
        allowance.add(GroupRule { max: per_s, used, reason: Blocked::GroupRate { per_s } });
    }
    if let Some(rate) = limits.slow_rate {
        let max = burst(rate);
        let used = max.saturating_sub(usage.paces().credit(None, rate)).saturating_add(claimed);
        allowance.add(GroupRule { max, used, reason: Blocked::slow_rate(rate) });
    }
    if limits.key_rate.is_some() {
        allowance.paces = Some(usage.paces());
    }
    if limits.is_fair {
        allowance.key_leases = usage.key_leases();
    }
    allowance
}

/// A limit on the whole group, which allows `max - used` new leases.
#[derive(Clone, Debug)]
pub(super) struct GroupRule {
    pub(super) max: u32,
    /// Views add this up over the brokers.
    pub(super) used: u32,
    /// The reason for which further messages wait.
    pub(super) reason: Blocked,
}

impl GroupRule {
    fn messages(&self) -> usize {
        self.max.saturating_sub(self.used) as usize
    }
}

/// The deliveries that one attempt may make.
#[derive(Clone, Debug)]
pub struct Allowance {
    pub(super) facts: Facts,
    pub(super) rules: Vec<GroupRule>,
    /// The most new leases that all of them allow.
    pub(super) messages: usize,
    /// See [`GroupUsage::key_leases`].
    pub(in crate::core) key_leases: BTreeMap<u64, u32>,
    /// Present if the rate of keys applies.
    pub(in crate::core) paces: Option<PaceView>,
    /// The keys of the deliveries that are left to other topics.
    reserved_keys: Vec<u64>,
    /// The next job of each key on other brokers, which younger ones must not overtake.
    pub(in crate::core) oldest_elsewhere: BTreeMap<u64, Seniority>,
}

impl From<Facts> for Allowance {
    /// Leaves out the rules about the whole group, for a caller that applies them or is exempt.
    fn from(facts: Facts) -> Self {
        Self {
            facts,
            rules: Vec::new(),
            messages: usize::MAX,
            key_leases: BTreeMap::new(),
            paces: None,
            reserved_keys: Vec::new(),
            oldest_elsewhere: BTreeMap::new(),
        }
    }
}

/// A message that a work source offers.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) enum Candidate<'a> {
    /// A message that has no row yet.
    Unread,
    /// The same in a lite topic. Expired rows do not keep it back, as nobody may subscribe to them.
    UnreadLite,
    /// An open row that is due.
    Row(&'a Lease),
    /// A live row whose receive is repeated. It adds no lease, so the group's limits do not apply.
    Repeated,
}

/// The leases that a candidate would come on top of.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// Those that this attempt has made so far.
    pub(super) granted: usize,
    /// Those of the receiving client, in the whole group.
    pub(super) holder: HolderLoad,
    /// Those of the candidate's fairness key, in the whole group.
    pub(super) key: Option<u32>,
}

impl Allowance {
    fn add(&mut self, rule: GroupRule) {
        self.messages = self.messages.min(rule.messages());
        self.rules.push(rule);
    }

    /// Applies the rules about one message, in the order of [`Blocked`].
    pub(super) fn permits(
        &self,
        queue: &Queue,
        candidate: Candidate<'_>,
        load: &Load,
    ) -> Result<(), Blocked> {
        let facts = &self.facts;
        let mut holder_max = load.holder.max;
        let is_full = match candidate {
            Candidate::Repeated if load.holder.leased < holder_max => return Ok(()),
            Candidate::Repeated => return Err(Blocked::Suspect),
            Candidate::Unread => queue.is_full(facts.in_flight_max),
            Candidate::UnreadLite => queue.in_flight() >= facts.in_flight_max,
            Candidate::Row(lease) => {
                if !lease.is_exhausted(facts.max_attempts) {
                    holder_max = holder_max.min(lease.next_load_limit(facts.max_attempts));
                } else if !facts.may_dead_letter {
                    return Err(Blocked::StoreUnavailable);
                }
                queue.in_flight() >= facts.in_flight_max
            }
        };
        if let Some(reason) = &facts.closed {
            return Err(reason.clone());
        }
        if queue.is_claimed() {
            return Err(Blocked::Pulled);
        }
        if is_full {
            let max = u32::try_from(facts.in_flight_max).unwrap_or(u32::MAX);
            return Err(Blocked::InFlight { max });
        }
        if let Some(leases) = load.key {
            self.permits_key(leases)?;
        }
        if load.granted >= self.messages
            && let Some(rule) = self.rules.iter().find(|rule| load.granted >= rule.messages())
        {
            return Err(rule.reason.clone());
        }
        if load.holder.leased >= holder_max {
            return Err(Blocked::Suspect);
        }
        Ok(())
    }

    /// Applies the rule about a fairness key that has `leases` in the whole group.
    pub(super) fn permits_key(&self, leases: u32) -> Result<(), Blocked> {
        match self.facts.limits.max_key_leases {
            Some(max) if leases.saturating_add(self.facts.claimed) >= max => {
                Err(Blocked::KeyLeases { max })
            }
            // A sidecar closes a key for its whole turn in this way.
            None if leases == u32::MAX => Err(Blocked::KeyRate),
            _ => Ok(()),
        }
    }

    /// Returns the deliveries that the rate of a fairness key allows now.
    pub(super) fn key_credit(&self, key: u64) -> u32 {
        let (Some(paces), Some(rate)) = (&self.paces, self.facts.limits.key_rate) else {
            return u32::MAX;
        };
        let reserved = self.reserved_keys.iter().filter(|it| **it == key).count() as u32;
        paces.credit(Some(key), rate).saturating_sub(reserved.saturating_add(self.facts.claimed))
    }

    /// Like [`Self::leases_of_key`], but `None` if a limit allows the key no further lease.
    pub(in crate::core) fn leases_of_permitted_key(&self, key: u64, here: u32) -> Option<u32> {
        let leases = self.leases_of_key(key, here);
        (self.permits_key(leases).is_ok() && self.key_credit(key) > 0).then_some(leases)
    }

    /// Returns whether `wanted` deliveries could use up a limit that still allows some.
    pub(in crate::core) fn is_scarce(&self, wanted: usize) -> bool {
        self.messages > 0 && (self.messages <= wanted || self.limits_keys())
    }

    /// Returns whether the group is at a limit, or a delivery is left to another topic.
    pub(in crate::core) fn holds_back(&self) -> bool {
        self.messages == 0 || !self.reserved_keys.is_empty()
    }

    pub(super) fn limits_keys(&self) -> bool {
        self.facts.limits.max_key_leases.is_some() || self.paces.is_some()
    }

    /// Leaves one delivery of a key to another topic.
    pub(in crate::core) fn reserve(&mut self, key: u64) {
        for rule in &mut self.rules {
            rule.used = rule.used.saturating_add(1);
            self.messages = self.messages.min(rule.messages());
        }
        let leases = self.key_leases.entry(key).or_default();
        *leases = leases.saturating_add(1);
        self.reserved_keys.push(key);
    }

    /// Returns the leases of a fairness key in the whole group, given those in this ledger.
    pub(super) fn leases_of_key(&self, key: u64, here: u32) -> u32 {
        here.saturating_add(self.key_leases.get(&key).copied().unwrap_or(0))
    }
}

/// Applies the rule about order to a message of `order_group`, in the pop of this number.
///
/// It stands apart because only reading an unread message reveals its group.
pub(super) fn permits_order(
    queue: &Queue,
    order_group: Option<u32>,
    successor: Successor,
    pop: u64,
) -> Result<(), Blocked> {
    let (Some(order), Some(group)) = (queue.order(), order_group) else { return Ok(()) };
    let waits = match successor {
        Successor::Unread => order.blocks(group, pop),
        Successor::Repeated { offset } => order.blocks_row(group, pop, offset),
        Successor::FirstDelivery => order.retries(group, pop),
    };
    if waits { Err(Blocked::MessageGroup) } else { Ok(()) }
}

/// A message that may have to wait for others of its message group.
#[derive(Clone, Copy, Debug)]
pub(super) enum Successor {
    /// It needs all open messages of its group to be first deliveries in this pop.
    Unread,
    /// It needs all rows before it to be in this pop.
    Repeated { offset: u64 },
    /// Its predecessors are in this pop, and none of them may be a retry.
    FirstDelivery,
}

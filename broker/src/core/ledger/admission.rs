//! Decides every limit on deliveries.
//!
//! [`admit`] applies the rules about the whole group, once per attempt. [`Allowance::permits`]
//! applies those about one message. Pops, notifications and views all ask these two, so the reason
//! that a view shows is the one for which a pop gets nothing.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use waybill_protocol::blocked::Blocked;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_schedule::{Cutoff, LeaseLimits, Shortfall, Usage};

use super::outage::SparedJobs;
use super::queue::Queue;
use super::rates::{RateView, limit_of};
use super::types::{HolderLoad, InFlightLimit, Lease, LeaseState, ReleaseCause};

/// The settings and circumstances of one attempt.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The group's limits.
    pub limits: GroupLimits,
    /// The reason for which the group, or this client, may not read the topic at all.
    pub closed: Option<Blocked>,
    /// The leases that pops in progress on other brokers may still add.
    pub claimed: u32,
    /// Limit on live leases per queue. New offsets are read only below this many delivered
    /// open rows, and below a multiple of it in deferred ones.
    pub in_flight_max: usize,
    /// Whether released rows count towards that limit, as leases do.
    pub counts_released: bool,
    /// The broker's limit on released rows, if it is reached.
    pub retry_backlog: Option<NonZeroU32>,
    /// Attempts before a message is dead-lettered; at least 1.
    pub max_attempts: u32,
    /// Whether the store accepts dead letters. If not, exhausted messages stay.
    pub may_dead_letter: bool,
    /// Present if the receiving client is just back from an outage.
    pub spared: Option<std::sync::Arc<dyn SparedJobs>>,
    /// The retries that the receiving client, after its failures, leaves to others.
    pub left_retries: Option<LeftRetries>,
    /// The names of the tenants that are held, by fairness key, if there are any.
    pub held: Option<std::sync::Arc<BTreeMap<u64, String>>>,
}

/// The retries that a worker with a streak of failures does not get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeftRetries {
    /// A job's last one, until it has been due for this time.
    Last {
        /// The time for which other members may come for it.
        head_start_ms: i64,
    },
    /// Every one, and the jobs that were refunded so that another member can try them.
    All,
}

impl LeftRetries {
    fn include(self, lease: &Lease, max_attempts: u32, now_ms: i64) -> bool {
        // Such a row is only turned into a dead letter.
        if lease.is_exhausted(max_attempts) {
            return false;
        }
        match self {
            Self::Last { head_start_ms } => {
                lease.counted() >= lease.max_attempts(max_attempts).saturating_sub(1).max(1)
                    && now_ms.saturating_sub(lease.deadline_ms()) < head_start_ms
            }
            Self::All => {
                lease.counted() > 0
                    || lease.state == LeaseState::Released(ReleaseCause::Undelivered)
            }
        }
    }
}

impl Facts {
    #[inline]
    pub(in crate::core) fn in_flight_limit(&self) -> InFlightLimit {
        InFlightLimit { max: self.in_flight_max, counts_released: self.counts_released }
    }

    /// Returns the broker's limit on released rows if it keeps this queue from beginning new jobs.
    ///
    /// A queue with few of them goes on, so that one group cannot stop all others.
    #[inline]
    pub(in crate::core) fn retry_backlog_of(&self, queue: &Queue) -> Option<u32> {
        match self.retry_backlog {
            Some(max) if queue.released.len() >= self.in_flight_max => Some(max.get()),
            _ => None,
        }
    }
}

impl Default for Facts {
    /// No limit of any kind.
    fn default() -> Self {
        Self {
            limits: GroupLimits::default(),
            closed: None,
            claimed: 0,
            in_flight_max: usize::MAX,
            counts_released: false,
            retry_backlog: None,
            max_attempts: u32::MAX,
            may_dead_letter: true,
            spared: None,
            left_retries: None,
            held: None,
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
    fn rates(&mut self) -> RateView {
        RateView::default()
    }
}

/// Applies the rules about the whole group. A new limit of a group is one more rule here.
pub fn admit(facts: Facts, usage: &mut dyn GroupUsage) -> Allowance {
    let Facts { limits, claimed, .. } = facts;
    let mut allowance = Allowance::from(facts);
    if let Some(max) = limits.max_leases {
        allowance.usage.leases = usage.leases();
        let used = allowance.usage.used();
        allowance.add(GroupRule { max, used, reason: Blocked::GroupLeases { max } });
    }
    if let Some(per_s) = limits.max_rate {
        let used = per_s.saturating_sub(usage.rate_credit(per_s));
        allowance.add(GroupRule { max: per_s, used, reason: Blocked::GroupRate { per_s } });
    }
    if let Some(rate) = limits.slow_rate {
        let max = limit_of(rate).burst();
        let used = max.saturating_sub(usage.rates().credit(None, rate)).saturating_add(claimed);
        allowance.add(GroupRule { max, used, reason: Blocked::slow_rate(rate) });
    }
    if limits.key_rate.is_some() {
        allowance.rates = Some(usage.rates());
    }
    if limits.is_fair {
        allowance.usage.add_key_leases(usage.key_leases());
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
    /// Its keys have only the leases of [`GroupUsage::key_leases`].
    pub(in crate::core) usage: Usage,
    /// Present if the rate of keys applies.
    pub(in crate::core) rates: Option<RateView>,
    /// The jobs of other brokers at which the attempt stops.
    pub(in crate::core) before: Cutoff,
}

impl From<Facts> for Allowance {
    /// Leaves out the rules about the whole group, for a caller that applies them or is exempt.
    fn from(facts: Facts) -> Self {
        let limits =
            LeaseLimits { group: facts.limits.max_leases, key: facts.limits.max_key_leases };
        Self {
            usage: Usage { limits, leases: 0, claimed: facts.claimed, keys: BTreeMap::new() },
            facts,
            rules: Vec::new(),
            messages: usize::MAX,
            rates: None,
            before: Cutoff::default(),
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
        let limit = facts.in_flight_limit();
        let mut holder_max = load.holder.max;
        let is_full = match candidate {
            Candidate::Repeated if load.holder.leased < holder_max => return Ok(()),
            Candidate::Repeated => return Err(Blocked::Suspect),
            Candidate::Unread => queue.is_full(limit),
            Candidate::UnreadLite => queue.in_flight(limit) >= limit.max,
            Candidate::Row(lease) => {
                if facts.spared.as_ref().is_some_and(|it| it.contains(lease, queue.clock_ms())) {
                    return Err(Blocked::Suspect);
                }
                if !lease.is_exhausted(facts.max_attempts) {
                    holder_max = holder_max.min(lease.next_load_limit(facts.max_attempts));
                } else if !facts.may_dead_letter {
                    return Err(Blocked::StoreUnavailable);
                }
                queue.in_flight(limit) >= limit.max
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
        if let Some(max) = facts.retry_backlog_of(queue)
            && !matches!(candidate, Candidate::Row(_))
        {
            return Err(Blocked::RetryBacklog { max });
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
        if let (Some(left), Candidate::Row(lease)) = (facts.left_retries, candidate)
            && left.include(lease, facts.max_attempts, queue.clock_ms())
        {
            return Err(Blocked::FailingWorker);
        }
        Ok(())
    }

    /// Applies the rule about a fairness key that has `leases` in the whole group.
    pub(super) fn permits_key(&self, leases: u32) -> Result<(), Blocked> {
        self.usage.reached_key_limit(leases).map_or(Ok(()), |max| Err(Blocked::KeyLeases { max }))
    }

    /// Applies the rule about a tenant that is held.
    pub(super) fn permits_tenant(&self, key: u64) -> Result<(), Blocked> {
        match self.facts.held.as_ref().and_then(|held| held.get(&key)) {
            Some(tenant) => Err(Blocked::TenantHeld { tenant: tenant.clone() }),
            None => Ok(()),
        }
    }

    /// Applies the other rules about a key, to which this attempt has made `granted` deliveries.
    pub(super) fn permits_key_delivery(&self, key: u64, granted: usize) -> Result<(), Blocked> {
        self.permits_tenant(key)?;
        if self.usage.key(key).is_closed {
            Err(self.usage.limits.key.map_or(Blocked::KeyRate, |max| Blocked::KeyLeases { max }))
        } else if granted >= self.key_credit(key) as usize {
            Err(Blocked::KeyRate)
        } else {
            Ok(())
        }
    }

    /// Returns the deliveries that the rate of a fairness key allows now.
    pub(in crate::core) fn key_credit(&self, key: u64) -> u32 {
        let (Some(rates), Some(rate)) = (&self.rates, self.facts.limits.key_rate) else {
            return u32::MAX;
        };
        let promised = self.usage.key(key).reserved.saturating_add(self.usage.claimed);
        rates.credit(Some(key), rate).saturating_sub(promised)
    }

    /// Returns whether `wanted` deliveries could use up a limit that still allows some.
    pub(in crate::core) fn is_scarce(&self, wanted: usize) -> bool {
        self.messages > 0 && (self.messages <= wanted || self.limits_keys())
    }

    /// Explains an attempt whose message a limit has refused.
    pub(in crate::core) fn shortfall(&self) -> Shortfall {
        self.usage.shortfall(self.messages)
    }

    fn limits_keys(&self) -> bool {
        self.facts.limits.max_key_leases.is_some() || self.rates.is_some()
    }

    /// Returns whether its key can decide whether a message waits.
    pub(super) fn tells_keys_apart(&self) -> bool {
        self.limits_keys() || self.facts.held.is_some()
    }

    /// Leaves one delivery of a key to another topic.
    pub(in crate::core) fn reserve(&mut self, key: u64) {
        for rule in &mut self.rules {
            rule.used = rule.used.saturating_add(1);
            self.messages = self.messages.min(rule.messages());
        }
        self.usage.reserve(key);
    }

    /// Returns the leases of a fairness key in the whole group, given those in this ledger.
    pub(super) fn leases_of_key(&self, key: u64, here: u32) -> u32 {
        here.saturating_add(self.usage.key(key).leases)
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

//! The facts about a group that brokers exchange through sidecars. `server/` has their wire form.

use waybill_protocol::internal::turns::EndedLeases;
use waybill_protocol::remoting::turns::{BrokerLeases, GroupLimits};
use waybill_schedule::{Cutoff, LevelOrder, Offer, Usage};

use crate::core::ledger::rates::RateReport;

/// The group's state on the other brokers, and the order that the sidecar has chosen for a pop.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The leases on the other brokers, and the claims of other turns.
    pub(crate) usage: Usage,
    /// The deliveries under a rate that this broker has missed.
    pub(crate) rates: Vec<RateReport>,
    /// If this or the next is absent, the ledger's rotation decides.
    pub(crate) levels: Option<LevelOrder>,
    pub(crate) new_first: Option<bool>,
    pub(crate) before: Cutoff,
    /// The offers of the group's other topics on the other brokers.
    pub(crate) other_topics: Vec<Offer<String>>,
    /// The topics on which receives wait for a turn.
    pub(crate) waiting_topics: Vec<String>,
    /// From this broker's load. A pop that comes long after it gets nothing.
    pub(crate) counted_ms: Option<i64>,
}

/// The group's state on this broker, at the start of a turn.
#[derive(Debug, Default)]
pub(crate) struct BrokerLoad {
    pub(crate) limits: GroupLimits,
    pub(crate) count: BrokerLeases,
    pub(crate) ended: EndedLeases,
    /// The latest deliveries that still take up a rate.
    pub(crate) rates: Vec<RateReport>,
    /// Absent if the topic has no job.
    pub(crate) offer: Option<Offer<String>>,
    /// Whether an earlier attempt of this receive has leases here.
    pub(crate) is_repeated: bool,
    /// The offers of the other topics on which receives wait.
    pub(crate) other_topics: Vec<Offer<String>>,
    /// The messages of the open turns that other brokers have given.
    pub(crate) claimed: u32,
    /// The last known leases of the brokers that the sidecar cannot ask.
    pub(crate) silent: Vec<BrokerLeases>,
    /// The steady time, if the group has a limit.
    pub(crate) counted_ms: Option<i64>,
}

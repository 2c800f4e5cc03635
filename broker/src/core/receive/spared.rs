//! Keeps a client that is back from an outage out of the way of those that are still reconnecting.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::blocked::Blocked;
use waybill_protocol::remoting::turns::GroupLimits;

use super::Receiver;
use crate::core::ledger::outage::SparedJobs;
use crate::core::ledger::{Facts, Lease, Ledger};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::recent_usage::EndedLease;
use crate::rows::stranded::StrandedLease;

/// The ended leases that count towards a group's limits for such a client, so that they can go back.
#[derive(Debug, Default)]
pub(super) struct Reserved(pub(super) Vec<EndedLease>);

impl Reserved {
    pub(super) fn add_to(&self, leases: u32) -> u32 {
        leases.saturating_add(u32::try_from(self.0.len()).unwrap_or(u32::MAX))
    }

    pub(super) fn add_to_keys(&self, mut sums: BTreeMap<u64, u32>) -> BTreeMap<u64, u32> {
        for key in self.0.iter().filter_map(|it| it.key) {
            *sums.entry(key).or_default() += 1;
        }
        sums
    }
}

impl Receiver {
    /// Adds to `facts` what such a client leaves alone.
    #[cold]
    pub(super) fn spare(&self, of: &GroupTopic, spared: Box<SparedJobs>, facts: &mut Facts) {
        // Unlike a row, a dead letter does not hold back its successors.
        if self.state.keeps_order(of)
            && let Some(ledger) = of.open_ledger()
            && !self.spared_leases(of, &ledger, &spared, |row| row.is_none()).is_empty()
        {
            facts.closed = Some(Blocked::MessageGroup);
        }
        facts.spared = Some(spared);
    }

    /// Call it before counting the live leases, or one that goes back in between would be missed.
    #[cold]
    pub(super) fn reserved(
        &self,
        group: u32,
        limits: &GroupLimits,
        spared: &SparedJobs,
    ) -> Reserved {
        if limits.max_leases.or(limits.max_key_leases).is_none() {
            return Reserved::default();
        }
        let has_ended = |row: Option<&Lease>| row.is_none_or(|it| !it.is_leased(self.state.now()));
        let of_topic = |of: &Arc<GroupTopic>| {
            let mut ledger = of.open_ledger()?;
            let leases = self.spared_leases(of, &ledger, spared, has_ended);
            let ended = leases.iter().map(|it| {
                self.settle.ended_lease(of, &mut ledger, it, limits.max_key_leases.is_some())
            });
            Some(ended.collect::<Vec<_>>())
        };
        Reserved(self.state.group_topics_of(group).iter().filter_map(of_topic).flatten().collect())
    }

    /// Returns the spared leases whose row `counts` accepts. A dead letter has none.
    fn spared_leases(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        spared: &SparedJobs,
        counts: impl Fn(Option<&Lease>) -> bool,
    ) -> Vec<StrandedLease> {
        let Some(table) = self.state.outages.read() else { return Vec::new() };
        let now_ms = self.state.now();
        let leases = table.leases_in(of.jobs()).filter(|it| {
            let row = ledger.get(it.job.queue.queue, it.job.offset);
            counts(row)
                && spared.contains(row.unwrap_or(&Lease::restore(it.lease)), now_ms)
                && (row.is_some()
                    || matches!(self.state.job_end(it.job), Ok(Some(end)) if end.is_open()))
        });
        leases.cloned().collect()
    }
}

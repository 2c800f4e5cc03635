//! Keeps a client that is back from an outage out of the way of those that are still reconnecting.

use waybill_protocol::blocked::Blocked;
use waybill_protocol::remoting::turns::GroupLimits;

use super::Receiver;
use crate::core::ledger::outage::SparedJobs;
use crate::core::ledger::{Facts, Lease};
use crate::core::state::group_topic::GroupTopic;

impl Receiver {
    /// Adds to `facts` what such a client leaves alone.
    #[cold]
    pub(super) fn spare(&self, of: &GroupTopic, spared: Box<SparedJobs>, facts: &mut Facts) {
        facts.claimed = facts.claimed.max(self.claimed_by_absent(of.group, &facts.limits, &spared));
        // Unlike a row, a dead letter does not hold back its successors.
        if self.state.keeps_order(of) && self.spares_any(of, &spared, |row| row.is_none()) {
            facts.closed = Some(Blocked::MessageGroup);
        }
        facts.spared = Some(spared);
    }

    /// Returns the leases that such a client must leave unused.
    ///
    /// An ended lease goes back to its holder without a turn. That is sure to fit the limits only
    /// if no job has begun since its end, so a single such lease claims all that is free.
    pub(super) fn claimed_by_absent(
        &self,
        group: u32,
        limits: &GroupLimits,
        spared: &SparedJobs,
    ) -> u32 {
        let Some(max) = limits.max_leases.or(limits.max_key_leases) else { return 0 };
        let has_ended = |row: Option<&Lease>| row.is_none_or(|it| !it.is_leased(self.state.now()));
        let topics = self.state.group_topics_of(group);
        if topics.iter().any(|of| self.spares_any(of, spared, has_ended)) { max } else { 0 }
    }

    /// Returns whether `counts` accepts the row of a spared job. A dead letter has none.
    fn spares_any(
        &self,
        of: &GroupTopic,
        spared: &SparedJobs,
        counts: impl Fn(Option<&Lease>) -> bool,
    ) -> bool {
        let Some(ledger) = of.open_ledger() else { return false };
        let Some(table) = self.state.outages.read() else { return false };
        let now_ms = self.state.now();
        table.leases_in(of.jobs()).any(|it| {
            let row = ledger.get(it.job.queue.queue, it.job.offset);
            counts(row)
                && spared.contains(row.unwrap_or(&Lease::restore(it.lease)), now_ms)
                && (row.is_some()
                    || matches!(self.state.job_end(it.job), Ok(Some(end)) if end.is_open()))
        })
    }
}

//! Ends the attempts that have reached their group's stall timeout.
//!
//! Reports may come through any sidecar, so only the broker can tell that they have ceased.

use std::collections::BTreeMap;

use waybill_protocol::group_settings::STALL_TIMEOUT;
use waybill_store::Admit;

use super::Settler;
use super::outcome::Outcome;
use super::write_watch::WriteDelay;
use crate::core::ledger::stalls::{Buffer, DeliveryKey, RunningJob};
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent};
use crate::core::state::group_topic::GroupTopic;
use crate::core::workers::{MANAGED_GRACE_MS, OVERDUE_MS, WorkerKind};
use crate::rows::group::GroupInfo;

impl Settler {
    /// Ends the stalled attempts of all groups. Call it once a second.
    pub fn end_stalled_attempts(&self) {
        let mut watches = self.stalls.lock();
        let mut before = std::mem::take(&mut *watches);
        // No job is to blame while its checkpoints are rejected.
        if self.state.store.admit(Admit::Append).is_err() {
            return;
        }
        for group in self.state.catalog.groups() {
            let Some(timeout_ms) = STALL_TIMEOUT.number(&group.config.attributes) else { continue };
            let (mut watch, now_ms) =
                (before.remove(&group.id).unwrap_or_default(), self.state.now());
            let stalled = watch.sweep(now_ms, timeout_ms, self.reachable_jobs(&group, now_ms));
            for part in stalled.chunk_by(|one, other| one.0 == other.0) {
                let of = part.first().and_then(|it| self.state.find_group_topic(group.id, it.0));
                if let Some(of) = of {
                    self.end_stalled(&of, part, timeout_ms);
                }
            }
            watches.insert(group.id, watch);
        }
    }

    /// Gives running jobs the time for which their delivery or their last report may have waited.
    pub(super) fn excuse_slow_writes(&self, delay: WriteDelay) {
        // Doubled, because the write began before it was noticed, and has not ended yet.
        let waited_ms = delay.pending_ms.saturating_mul(2).max(delay.extra_wait_ms.into());
        if waited_ms > 0 {
            self.stalls.lock().values_mut().for_each(|watch| watch.excuse(waited_ms));
        }
    }

    /// Lists a group's running jobs, except those whose workers may be without a sidecar.
    fn reachable_jobs(&self, group: &GroupInfo, now_ms: i64) -> BTreeMap<DeliveryKey, RunningJob> {
        let (state, oldest_ms) = (&*self.state, now_ms - OVERDUE_MS);
        let heard = state.members.lock().reported.heard_ms(&group.config.group_name);
        let remoting_lost_ms = state.members.lock().reported.remoting_lost_ms(oldest_ms);
        let mut jobs = BTreeMap::new();
        for of in state.group_topics_of(group.id) {
            let Some(ledger) = of.open_ledger() else { continue };
            for (delivery, lease) in ledger.expiring(now_ms, i64::MAX) {
                let id = state.holders.name(lease.holder);
                let id = id.as_deref().unwrap_or_default();
                let reachable_ms = heard.get(id).copied().unwrap_or(now_ms);
                let is_cut_off = reachable_ms < oldest_ms
                    || (id.is_empty() && remoting_lost_ms > Some(now_ms - MANAGED_GRACE_MS))
                    || self.is_stranded(&of, delivery, lease);
                if lease.may_still_succeed() && !is_cut_off {
                    let reported_ms = of.notes.reported_ms(delivery);
                    let job =
                        RunningJob { buffer: buffer_of(id, lease), reported_ms, reachable_ms };
                    jobs.insert(
                        (of.topic, delivery.queue, delivery.offset, lease.pop_time_ms),
                        job,
                    );
                }
            }
        }
        jobs
    }

    fn is_stranded(&self, of: &GroupTopic, delivery: DeliveryRef, lease: &Lease) -> bool {
        let table = self.state.workers.lock();
        let copy = table.stranded.get(of.job(delivery.queue, delivery.offset));
        copy.is_some_and(|copy| lease.is_stranded_since(&Lease::restore(copy.lease)))
    }

    fn end_stalled(&self, of: &GroupTopic, stalled: &[DeliveryKey], timeout_ms: i64) {
        let Some(ledger) = of.open_ledger() else { return };
        let (now_ms, mut changes) = (self.state.now(), Vec::new());
        for &(_, queue, offset, pop_time_ms) in stalled {
            let delivery = DeliveryRef { queue, offset, pop_time_ms };
            // The ledger was unlocked since the sweep.
            if let Some(lease) = ledger.get(queue, offset)
                && lease.pop_time_ms == pop_time_ms
                && lease.is_leased(now_ms)
                && of.notes.reported_ms(delivery) <= Some(now_ms - timeout_ms)
            {
                let delay_ms = self.retry_delay_ms(of, delivery, lease);
                changes.push(LeaseChange {
                    client_chose_duration: Some(lease.client_chose_duration),
                    ..LeaseChange::new(delivery, delay_ms, LeaseEvent::Timeout)
                });
            }
        }
        // No need to wait: without these rows, the jobs stall again after a restart.
        let jobs = self.apply(of, ledger, now_ms, changes.into_iter().map(Outcome::Stall)).applied;
        if jobs > 0 {
            tracing::warn!(
                group = of.group_name,
                jobs,
                timeout_ms,
                "ended attempts without a progress or checkpoint within --stall-timeout"
            );
        }
    }
}

pub(super) fn buffer_of(client: &str, lease: &Lease) -> Option<Buffer> {
    let holder = lease.holder;
    if !WorkerKind::of(client).may_buffer() {
        None
    } else if lease.client_chose_duration {
        Some(Buffer::Batch { holder, pop_time_ms: lease.pop_time_ms })
    } else {
        Some(Buffer::Consumer { holder })
    }
}

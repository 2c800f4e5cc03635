//! Keeps a client that is back from an outage out of the way of those that are still reconnecting.

use std::sync::Arc;

use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::turns::EndedLeases;
use waybill_protocol::remoting::turns::GroupLimits;

use super::Receiver;
use crate::core::ledger::{Facts, Lease, Ledger, SparedJobs};
use crate::core::state::group_topic::GroupTopic;
use crate::rows::note::JobKey;

/// A job whose lease an outage has ended, and may go back.
struct EndedJob {
    job: JobKey,
    is_dead_letter: bool,
    is_spared: bool,
}

/// The jobs that each of several clients spares.
#[derive(Debug)]
struct SparedByAll(Vec<Arc<dyn SparedJobs>>);

impl SparedJobs for SparedByAll {
    fn contains(&self, lease: &Lease, now_ms: i64) -> bool {
        self.0.iter().all(|spared| spared.contains(lease, now_ms))
    }
}

impl Receiver {
    /// Returns the jobs that none of these clients would take, if all are back from an outage.
    pub(super) fn spared_by_all(&self, clients: &[Arc<str>]) -> Option<Arc<dyn SparedJobs>> {
        if clients.is_empty() {
            return None;
        }
        let each = clients.iter().map(|client| self.state.workers.spared_by(Some(client)));
        Some(Arc::new(SparedByAll(each.collect::<Option<_>>()?)))
    }

    /// Adds to `facts` what such a client leaves alone.
    #[cold]
    pub(super) fn spare(&self, of: &GroupTopic, spared: Arc<dyn SparedJobs>, facts: &mut Facts) {
        // Unlike a row, a dead letter does not hold back its successors.
        if self.state.keeps_order(of)
            && let Some(ledger) = of.open_ledger()
            && self
                .ended_jobs(of, &ledger, Some(&*spared))
                .iter()
                .any(|it| it.is_dead_letter && it.is_spared)
        {
            facts.closed = Some(Blocked::MessageGroup);
        }
        facts.spared = Some(spared);
    }

    /// Counts the leases that may go back under a group's limits. The `spared` ones are reserved.
    pub(super) fn ended_leases(
        &self,
        group: u32,
        limits: &GroupLimits,
        spared: Option<&dyn SparedJobs>,
    ) -> EndedLeases {
        let mut ended = EndedLeases::default();
        if limits.max_leases.or(limits.max_key_leases).is_none()
            || !self.state.workers.is_anybody_away()
        {
            return ended;
        }
        for of in self.state.group_topics_of(group) {
            let Some(mut ledger) = of.open_ledger() else { continue };
            for EndedJob { job, is_spared, is_dead_letter } in self.ended_jobs(&of, &ledger, spared)
            {
                let known = self.state.workers.lock().stranded.letters.get(&job).copied();
                let key = known.unwrap_or_else(|| self.state.fairness_key(&of, &mut ledger, job));
                if is_dead_letter && known.is_none() {
                    self.state.workers.lock().stranded.letters.insert(job, key);
                }
                let count = if is_spared { &mut ended.reserved } else { &mut ended.others };
                count.add(limits.max_key_leases.and(key));
            }
        }
        ended
    }

    fn ended_jobs(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        spared: Option<&dyn SparedJobs>,
    ) -> Vec<EndedJob> {
        let copies = self.state.workers.lock().stranded.range(of.jobs());
        let is_known_letter = |job| self.state.workers.lock().stranded.letters.contains_key(&job);
        let now_ms = self.state.now();
        let ended = copies.iter().filter_map(|stranded| {
            let (job, before) = (stranded.job, Lease::restore(stranded.lease));
            let row = ledger.get(job.queue.queue, job.offset);
            let is_spared = spared.is_some_and(|it| it.contains(row.unwrap_or(&before), now_ms));
            let may_return = match row {
                Some(row) => !row.is_leased(now_ms) && row.is_stranded_since(&before),
                // It is likely a poison job, and would keep the leases of others from going back.
                None if !is_spared && stranded.is_lost => false,
                // Only a reservation keeps others waiting, and so must be up to date.
                None if !is_spared && is_known_letter(job) => true,
                None => of.notes.is_end_open(&self.state.store, (job.queue.queue, job.offset)),
            };
            may_return.then_some(EndedJob { job, is_dead_letter: row.is_none(), is_spared })
        });
        ended.collect()
    }
}

//! Compares a consumer's occupied slots with its leases at the brokers. Pure.

use std::collections::HashMap;

use waybill_protocol::remoting::Slots;

use super::{JobRole, Member};
use crate::slots::demand::{Intake, LeaseKey};

/// The time for which a full consumer is quiet before a recount. It doubles while none finds a
/// lease that has ended.
pub(super) const RECOUNT_FIRST_MS: i64 = 250;
const RECOUNT_LAST_MS: i64 = 16_000;
/// The same for a consumer whose acks may reach any sidecar.
const RECOUNT_ON_DEMAND_MS: i64 = 1_000;
/// The most jobs that are remembered after their leases have ended.
const LINGERING_MAX: usize = 256;

/// A comparison with the brokers' leases that is in progress.
#[derive(Clone, Copy, Debug)]
pub struct Recount {
    /// Only deliveries before this number can be missing from the answers.
    before: u64,
    /// The arrival that it clears up, in which case unknown leases are added.
    pub(in crate::slots) arrival: Option<u64>,
}

impl Member {
    pub(super) fn recount_due(&self) -> Option<i64> {
        if self.is_recounting || self.is_arriving() {
            return (!self.is_recounting).then_some(0);
        }
        let quiet = self.active_ms.max(self.recounted_ms) + self.recount_after_ms;
        // `auto` applies to managed leases, whose number can be large.
        let jobs = self.jobs.values().take_while(|_| self.demand.slots != Slots::Auto);
        let deadlines = jobs.filter_map(|job| job.deadline_ms).filter(|at| *at > self.recounted_ms);
        (!self.jobs.is_empty()).then(|| deadlines.fold(quiet, i64::min))
    }

    /// Begins a recount if one is due. Call it for a poll that has to wait.
    ///
    /// Leases also end where this sidecar cannot see it: they expire, an administrator releases
    /// them, or the ack takes another path.
    pub fn begin_recount(&mut self, now: i64) -> Option<Recount> {
        self.recount_due().filter(|due| *due <= now)?;
        (self.is_recounting, self.recounted_ms) = (true, now);
        Some(Recount { before: self.next, arrival: self.arrival })
    }

    /// Applies the consumer's `live` leases, with their deadlines, on the brokers that answered.
    pub fn end_recount(
        &mut self,
        now: i64,
        recount: Recount,
        live: &[(LeaseKey, i64)],
        has_answered: impl Fn(u64) -> bool,
    ) {
        let deadlines: HashMap<_, _> = live.iter().copied().collect();
        let mut ended = Vec::new();
        for (number, job) in self.jobs.range_mut(..recount.before) {
            match deadlines.get(&job.key) {
                Some(deadline_ms) => job.deadline_ms = job.deadline_ms.and(Some(*deadline_ms)),
                None if has_answered(job.key.broker) => ended.push(*number),
                None => ended.extend(job.deadline_ms.filter(|at| *at <= now).map(|_| *number)),
            }
        }
        let mut has_changed = !ended.is_empty();
        for number in ended {
            // A consumer that has been at another sidecar has probably sent its acks there, and one
            // that times its own leases may drop a job without a word.
            if let Some(job) = self.remove(number)
                && recount.arrival.is_none()
                && job.deadline_ms.is_none()
                && self.demand.intake != Intake::OnDemand
            {
                if self.lingering.len() >= LINGERING_MAX.min(self.slots(now)) {
                    self.lingering.pop_front();
                }
                self.lingering.push_back(job.key);
                self.lingering_ms = now;
            }
            // An end at some earlier time does not show that it can take more.
            if recount.arrival.is_none() {
                self.window.count_end(now);
            }
        }
        for (key, deadline_ms) in live.iter().filter(|_| recount.arrival.is_some()) {
            has_changed |= self.insert(now, *key, Some(*deadline_ms), JobRole::Inherited);
        }
        self.arrival.take_if(|arrival| Some(*arrival) == recount.arrival);
        self.is_recounting = false;
        self.recount_after_ms = match has_changed {
            true => RECOUNT_FIRST_MS,
            false if self.demand.intake == Intake::OnDemand => RECOUNT_ON_DEMAND_MS,
            false => (2 * self.recount_after_ms).min(RECOUNT_LAST_MS),
        };
    }
}

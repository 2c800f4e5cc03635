//! The events with which an absence begins and ends.

use std::sync::Arc;

use super::contact::{Absence, Comeback, Contact, ContactEvent};
use super::kind::{SignOfWork, WorkerKind};
use super::sidecars::SidecarLink;
use super::stranded::StrandedLeases;
use super::table::Workers;
use crate::core::ledger::SparedJobs;
use crate::limits;
use crate::rows::note::JobKey;
use crate::rows::stranded::StrandedLease;

impl Workers {
    /// Begins a life of the store with these holders, which get the full time for a heartbeat.
    ///
    /// If a failed store was reopened, the heartbeats stay. All that names a lease is read anew.
    pub(in crate::core) fn start(&mut self, now_ms: i64, holders: &[Arc<str>]) {
        for worker in self.entries.values_mut() {
            worker.contact = Contact::Present;
            worker.stranded.clear();
            worker.session = None;
        }
        self.away = 0;
        self.stranded = StrandedLeases::default();
        self.owners.clear();
        self.swept_ms.get_or_insert(now_ms);
        for id in holders {
            if self.heartbeats(id).is_none() {
                self.watch(now_ms, id, true);
            }
        }
    }

    /// Gives RocketMQ's clients the time to find a sidecar that has started with the broker. The
    /// other kinds are back within a second.
    pub(crate) fn await_reconnects(&mut self, now_ms: i64) {
        for worker in self.entries.values_mut().filter(|one| one.kind == WorkerKind::Grpc) {
            if let Some(absence) = worker.contact.absence()
                && let Some(heartbeats) = &mut worker.heartbeats
            {
                let outage_ms = now_ms - absence.since_ms;
                heartbeats.awaited_until_ms = now_ms + worker.kind.reconnect_ms(outage_ms);
            }
        }
    }

    /// Records that a worker, which may have no lease, cannot be reached.
    pub(in crate::core) fn miss(&mut self, id: &str, since_ms: i64, restart_ms: Option<i64>) {
        let kind = WorkerKind::of(id);
        self.begin_absence(id, Absence { kind, since_ms, restart_ms, is_lost: false });
    }

    /// Workers that may have no lease leave half of the table to the others.
    fn begin_absence(&mut self, id: &str, absence: Absence) {
        if self.away < limits::WATCHED_CLIENTS_MAX / 2 {
            self.step(id, ContactEvent::Absence(absence));
        }
    }

    /// Keeps the copy of a lease whose worker is away. Returns `false` if the table is full.
    pub(in crate::core) fn strand(
        &mut self,
        now_ms: i64,
        copy: StrandedLease,
        restart_ms: Option<i64>,
    ) -> bool {
        if self.stranded.has(&copy) {
            return true;
        }
        self.drop_copy(copy.job);
        let kind = WorkerKind::of(&copy.client);
        let new = Absence { kind, since_ms: copy.since_ms, restart_ms, is_lost: copy.is_lost };
        let Some(worker) = self.step(&copy.client, ContactEvent::Absence(new)) else {
            return false;
        };
        worker.stranded.insert(copy.job);
        let absence = worker.contact.absence().unwrap_or(new);
        self.stranded.add(now_ms, copy, absence);
        true
    }

    /// Records that a worker's own sidecar has lost it. Its leases have just been stranded.
    ///
    /// The jobs that were delivered after `reached_ms` may never have arrived. If such a job went
    /// back, it would be renewed although nobody runs it.
    pub(in crate::core) fn lose(&mut self, now_ms: i64, id: &str, reached_ms: i64) {
        let copies = self.copies_of(id);
        self.dismiss(id);
        for copy in copies {
            if !copy.lease.client_chose_duration && copy.lease.pop_time_ms <= reached_ms {
                self.strand(now_ms, StrandedLease { is_lost: true, ..copy }, None);
            }
        }
        let kind = WorkerKind::of(id);
        self.begin_absence(id, Absence { kind, since_ms: now_ms, restart_ms: None, is_lost: true });
    }

    /// Stops expecting a worker's return.
    pub(in crate::core) fn dismiss(&mut self, id: &str) {
        if self.is_away(id) {
            self.step(id, ContactEvent::Dismissal);
        }
    }

    /// Records that a job can no longer go back. Returns whether it could before.
    pub(in crate::core) fn drop_copy(&mut self, job: JobKey) -> bool {
        let Some(copy) = self.stranded.remove(job) else { return false };
        if let Some(worker) = self.entries.get_mut(&copy.client) {
            worker.stranded.remove(&job);
        }
        true
    }

    pub(in crate::core) fn copies_of(&self, id: &str) -> Vec<StrandedLease> {
        let jobs = self.entries.get(id).into_iter().flat_map(|worker| &worker.stranded);
        jobs.filter_map(|job| self.stranded.get(*job).cloned()).collect()
    }

    /// Returns whether a request that a sidecar makes on behalf of a worker proves that it lives.
    ///
    /// Sidecars go on receiving and asking for a dead session, which only a stream proves alive.
    pub(in crate::core) fn is_proven_by_calls(&self, id: &str) -> bool {
        let absence = self.contact(id).absence();
        !absence.is_some_and(|absence| absence.is_lost && absence.kind == WorkerKind::Session)
    }

    /// Returns the comeback of a worker that is away, if it returns now.
    pub(in crate::core) fn comeback(
        &self,
        now_ms: i64,
        id: &str,
        sidecar_ms: Option<i64>,
    ) -> Option<Comeback> {
        Some(Comeback { absence: self.contact(id).absence()?, sidecar_ms, back_ms: now_ms })
    }

    /// Ends an absence. Call it once the leases are back, so that no pop slips in between.
    pub(in crate::core) fn end_absence(&mut self, id: &str, comeback: Comeback) {
        if self.entries.get(id).is_some_and(|worker| !worker.stranded.is_empty()) {
            self.offer_leases_of(comeback.back_ms, id);
            if comeback.is_long()
                && let Some(heartbeats) = self.heartbeats_mut(id)
            {
                heartbeats.profile.long_outage_end_ms = Some(comeback.back_ms);
            }
        }
        // The last one to return has no job of another to spare.
        let own = self.entries.get(id).map_or(0, |worker| worker.stranded.len());
        let is_last = self.stranded.len() == own;
        self.step(
            id,
            if is_last { ContactEvent::Dismissal } else { ContactEvent::Return(comeback) },
        );
    }

    /// Watches a worker that has got leases back, and offers them to its sidecar.
    pub(in crate::core) fn offer_leases_of(&mut self, now_ms: i64, id: &str) {
        if let Some(heartbeats) = self.watch(now_ms, id, true) {
            heartbeats.awaited_until_ms = i64::MIN;
            heartbeats.has_other_sidecar = true;
            heartbeats.offer_again();
        }
    }

    /// Returns the copy of a delivery, if this sign shows that it still runs.
    pub(in crate::core) fn copy_at_work(
        &self,
        job: JobKey,
        pop_time_ms: i64,
        sign: SignOfWork,
    ) -> Option<StrandedLease> {
        let copy = self.stranded.get(job).filter(|copy| copy.lease.pop_time_ms == pop_time_ms)?;
        if copy.is_lost && !sign.disproves_death_of(self.entries.get(&copy.client)?.kind) {
            return None;
        }
        Some(copy.clone())
    }

    /// Returns the jobs that a worker must leave to others, if it is just back from an outage.
    pub(in crate::core) fn spared_by(&self, id: &str) -> Option<Arc<dyn SparedJobs>> {
        let Contact::Returned(comeback) = self.contact(id) else { return None };
        Some(self.stranded.spared_after(comeback))
    }

    /// Returns whether a sidecar may have been away with the worker of a stranded job, which has
    /// not yet had the time to reconnect.
    pub(in crate::core) fn is_awaited(&self, now_ms: i64, job: JobKey, link: SidecarLink) -> bool {
        let Some(copy) = self.stranded.get(job) else { return false };
        let Some(absence) = self.contact(&copy.client).absence() else { return false };
        let back_ms = self.sidecars.outage_end_ms(link, absence.since_ms);
        !absence.is_lost && back_ms.is_some_and(|ms| now_ms < absence.overdue_ms(copy.left_ms, ms))
    }

    /// Drops the copies that are `void`, and the absences that no longer matter.
    pub(in crate::core) fn end_review(&mut self, now_ms: i64, void: &[StrandedLease]) {
        for copy in void {
            if self.stranded.get(copy.job).is_some_and(|known| known.lease == copy.lease) {
                self.drop_copy(copy.job);
            }
        }
        let is_over = |absence: Absence| self.stranded.len() == 0 || absence.is_over(now_ms);
        let over =
            self.entries.iter().filter(|(_, one)| one.contact.absence().is_some_and(is_over));
        for id in over.map(|(id, _)| Arc::clone(id)).collect::<Vec<_>>() {
            self.dismiss(&id);
        }
        self.stranded.tidy(now_ms);
    }
}

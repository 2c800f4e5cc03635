//! Passes the news of sidecars and of the clock to the table of workers, and does what follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::warn;
use waybill_protocol::internal::members::{MemberList, SidecarReport};
use waybill_protocol::remoting::{Handover, VouchAnswer};
use waybill_store::{Admit, Batch};

use super::Settler;
use super::absence::IDS_PER_BATCH;
use crate::core::ledger::LeaseChange;
use crate::core::workers::{
    ExpiredWorker, Interruption, OVERDUE_MS, RESUME_MS, ReportSource, Sweep, WorkerKind, deadline,
};
use crate::error::BrokerError;
use crate::limits;

impl Settler {
    /// Records that a worker asks for jobs. Returns `None` if the table has no space for it.
    pub(crate) fn record_receive(&self, id: &str) -> Option<WorkerKind> {
        let now_ms = self.state.now();
        let kind = self.state.workers.lock().record_receive(now_ms, id);
        if kind.is_none() {
            self.state.metrics.client_not_watched();
        }
        kind
    }

    /// Applies a sidecar's report. Returns the response, and the version of the list that is kept.
    ///
    /// # Errors
    /// No worker is watched, or the sidecar has replaced this connection.
    pub(crate) fn apply_report(
        &self,
        source: &ReportSource,
        report: SidecarReport,
    ) -> Result<(Handover, Option<u64>), BrokerError> {
        let state = &*self.state;
        let SidecarReport { liveness, member_list, mut reached_ms } = report;
        let body = &liveness.clients;
        let now_ms = state.now();
        let mut table = state.workers.lock();
        let effects = table.record_report(now_ms, source, &liveness)?;
        for id in &effects.elsewhere {
            reached_ms.remove(id);
        }
        // Only a worker whose sidecar says which jobs have reached it can get them back.
        for id in body.gone.iter().chain(&body.left).filter(|id| !reached_ms.contains_key(*id)) {
            table.dismiss(id);
        }
        drop(table);
        (0..effects.unwatched).for_each(|_| state.metrics.client_not_watched());
        self.lose_workers(reached_ms);
        state.members.lock().inferred.forget(&effects.left);
        for id in &body.alive {
            self.end_absence(id, source.started_ms);
        }
        if let Some(list) = &member_list {
            self.record_members(list, source.started_ms);
        }
        let version = state.members.lock().reported.record(now_ms, &body.sidecar_id, member_list);
        if version.is_none() {
            warn!(sidecar = body.sidecar_id, "too many members; inferring them from their pops");
        }
        let answer =
            VouchAnswer { elsewhere: effects.elsewhere, client_gone_after: self.gone_after_ms() };
        Ok((Handover { answer, ..self.leases_to_adopt(body) }, version))
    }

    fn gone_after_ms(&self) -> i64 {
        self.state.workers.lock().gone_after_ms()
    }

    fn record_members(&self, list: &MemberList, sidecar_ms: Option<i64>) {
        let state = &*self.state;
        let members: Vec<_> = list.members.iter().filter(|member| !member.is_remoting).collect();
        // With their ids stored, the next start can tell them from new workers.
        if !members.is_empty() && state.store.admit(Admit::Append).is_ok() {
            for part in members.chunks(IDS_PER_BATCH) {
                let mut rows = Batch::new();
                for member in part {
                    state.holders.number(&member.client, &mut rows);
                }
                drop(state.submit_if_changed(rows));
            }
        }
        for member in members {
            // A list may lag behind a loss.
            if !state.workers.is_lost(Some(&member.client)) {
                self.end_absence(&member.client, sidecar_ms);
            }
            state.workers.lock().record_member(member);
        }
    }

    /// Records the end of a connection. `is_cut` means that the peer closed or broke it.
    pub(crate) fn record_close(&self, connection: u64, is_cut: bool) {
        let now_ms = self.state.now();
        let Some(loss) = self.state.workers.lock().record_close(now_ms, connection, is_cut) else {
            return;
        };
        let members = self.state.members.lock().reported.lose_sidecars(now_ms, &loss.sidecars);
        // A worker over HTTP that calls seldom is in no list.
        self.miss_workers(&members, if loss.was_last { Some(now_ms) } else { None });
    }

    /// Keeps or copies the leases of the workers that are not heard. Returns those that expire.
    pub(crate) fn sweep_workers(&self) -> Vec<ExpiredWorker> {
        let state = &*self.state;
        let now_ms = state.now();
        self.review_stranded(now_ms);
        self.save_stranded(now_ms);
        let Sweep { unattended, unreachable, disconnected, expired, spared_groups } =
            state.workers.lock().sweep(now_ms);
        // A poll that spares a job has no timer for it, and may have used up another's wake-up.
        spared_groups.into_iter().for_each(|group| state.wake_group(group));
        self.keep_unattended_leases(&unattended);

        let (least_ms, most_ms) = limits::MEMBER_LIST_MS.into_inner();
        let silence_ms = self.gone_after_ms().cast_unsigned().clamp(least_ms, most_ms);
        let unlisted = state.members.lock().reported.expire(now_ms - silence_ms.cast_signed());
        self.miss_workers(&unlisted, None);
        self.miss_workers(&unreachable, None);
        self.record_likely_deaths(&disconnected);
        state.members.lock().inferred.forget(&disconnected);
        expired
    }

    /// Prolongs the leases that are about to expire, because no sidecar renews them now.
    fn keep_unattended_leases(&self, until_ms: &BTreeMap<Arc<str>, i64>) {
        let state = &*self.state;
        let now_ms = state.now();
        // Remoting consumers have no id, so the loss of any of their sidecars counts for all.
        let lost_ms = state.members.lock().reported.remoting_lost_ms(now_ms - OVERDUE_MS);
        let remoting_ms = lost_ms.map(|ms| ms.saturating_add(self.gone_after_ms()));
        let is_anybody_unattended = !until_ms.is_empty() || remoting_ms > Some(now_ms);
        if !is_anybody_unattended || state.store.admit(Admit::State).is_err() {
            return;
        }
        for of in state.all_group_topics() {
            let Some(ledger) = of.open_ledger() else { continue };
            let now_ms = state.now();
            let ending = ledger.expiring(now_ms, now_ms + RESUME_MS);
            let changes = ending.filter_map(|(delivery, lease)| {
                let until_ms = match state.holders.name(lease.holder) {
                    Some(id) => *until_ms.get(&id)?,
                    None => remoting_ms?,
                };
                let deadline_ms =
                    deadline(Interruption::Silence { until_ms }, Some(lease), now_ms)?;
                Some(LeaseChange::outage(delivery, deadline_ms, now_ms))
            });
            let changes: Vec<_> = changes.collect();
            if !changes.is_empty() {
                drop(self.release(&of, ledger, now_ms, &changes));
            }
        }
    }
}

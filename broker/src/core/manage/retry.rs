//! Ends the retry delays of selected jobs. Running jobs stay with their holders.

use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::remoting::{JobSelection, SelectedJobs, SelectionCursor};
use waybill_store::{Admit, Location, QueueKey};

use super::Manager;
use super::selection::{PAGE_MAX, count, queued_from};
use crate::core::inspect::job_filter::Conditions;
use crate::core::ledger::{DeliveryRef, Lease, LeaseChange, LeaseEvent};
use crate::core::settle::outcome::Outcome;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::limits;

fn awaits_retry(lease: &Lease, now_ms: i64) -> bool {
    lease.is_released() && lease.is_live(now_ms)
}

impl Manager {
    /// Durably makes one page of the selected jobs deliverable.
    pub(crate) async fn retry_jobs(
        &self,
        group: &str,
        topic: &str,
        filter: &JobFilter,
    ) -> Result<SelectedJobs, BrokerError> {
        let (group, topic) = (self.state.group(group)?, self.state.topic(topic)?);
        let (selection, conditions) = (&filter.selection, Conditions::new(filter, &group)?);
        let mut page = SelectedJobs::default();
        let Some(of) = self.state.find_group_topic(group.id, topic.id) else { return Ok(page) };
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        let named = self.inspect.locate_named(topic.id, selection).await?;
        let jobs = self.awaiting_retry(&of, selection, named.as_deref());
        for (index, job @ (queue, offset)) in jobs.into_iter().enumerate() {
            if index == PAGE_MAX || bytes >= limits::QUERY_BYTES_MAX {
                page.next = Some(SelectionCursor { queue, offset, ..SelectionCursor::default() });
                break;
            }
            if self.inspect.selected_state(&conditions, (group.id, topic.id), job)?.is_none() {
                continue;
            }
            let entry = self.state.entry_at(QueueKey { topic: topic.id, queue }, offset)?;
            let Some(entry) = entry else { continue };
            if let Some(payload) =
                self.read_selected(&conditions, entry.position, &mut bytes).await?
            {
                count(&mut page, &payload);
                chosen.push((queue, offset));
            }
        }
        if !selection.dry_run && !chosen.is_empty() {
            page.jobs = self.end_retry_delays(&of, &chosen).await? as u64;
            tracing::info!(group = of.group_name, jobs = page.jobs, "retry delays were ended");
        }
        Ok(page)
    }

    /// Returns queue and offset of a page of jobs, and of the next one.
    fn awaiting_retry(
        &self,
        of: &GroupTopic,
        selection: &JobSelection,
        named: Option<&[Location]>,
    ) -> Vec<(u32, u64)> {
        let Some(ledger) = of.open_ledger() else { return Vec::new() };
        let now_ms = self.state.now();
        let from = selection.from.as_ref().map_or((0, 0), |it| (it.queue, it.offset));
        if let Some(named) = named.filter(|_| selection.at.is_none()) {
            let jobs = queued_from(named, from).into_iter().map(|(job, _)| job);
            return jobs
                .filter(|job| ledger.get(job.0, job.1).is_some_and(|it| awaits_retry(it, now_ms)))
                .collect();
        }
        ledger
            .iter_from(from.max(selection.at.unwrap_or_default()))
            .take_while(|(queue, offset, _)| selection.at.is_none_or(|at| at == (*queue, *offset)))
            .filter(|(_, _, lease)| awaits_retry(lease, now_ms))
            .map(|(queue, offset, _)| (queue, offset))
            .take(PAGE_MAX + 1)
            .collect()
    }

    async fn end_retry_delays(
        &self,
        of: &GroupTopic,
        jobs: &[(u32, u64)],
    ) -> Result<usize, BrokerError> {
        self.state.store.admit(Admit::State)?;
        let mut settlement = {
            let Some(ledger) = of.open_ledger() else { return Ok(0) };
            if jobs.iter().any(|job| ledger.is_leaving(job.0, job.1)) {
                let reason = "a job is moving to another broker just now; retry it again";
                return Err(BrokerError::Busy(reason.into()));
            }
            let now_ms = self.state.now();
            let mut changes = Vec::new();
            for &(queue, offset) in jobs {
                // The job may have begun since it was chosen.
                let lease = ledger.get(queue, offset).filter(|lease| awaits_retry(lease, now_ms));
                let Some(lease) = lease else { continue };
                let delivery = DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms };
                changes.push(LeaseChange::new(delivery, 0, LeaseEvent::Reschedule));
            }
            self.settle.apply(of, ledger, now_ms, changes.into_iter().map(Outcome::Change))
        };
        self.settle.complete(of, &mut settlement).await?;
        Ok(settlement.applied)
    }
}

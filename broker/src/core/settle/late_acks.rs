//! The success of a worker whose job has become a dead letter while it worked on.

use waybill_protocol::job::{JobState, Report, results};
use waybill_store::Batch;

use super::Settler;
use super::results::JobResult;
use crate::core::ends::MarkEvent;
use crate::core::ledger::DeliveryRef;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::end::JobEnd;

impl Settler {
    /// Lets the ack of a job that has ended count, if that end has left room for it.
    ///
    /// One write withdraws the dead letter, as a redrive would, and stores the result. RocketMQ's ack
    /// has no `report`.
    pub(super) async fn succeed_late(
        &self,
        of: &GroupTopic,
        DeliveryRef { queue, offset, pop_time_ms }: DeliveryRef,
        report: Option<&Report>,
    ) -> Result<(), BrokerError> {
        let (state, job) = (&*self.state, (queue, offset));
        // Up to 0.3.0, the job's note stayed for this.
        let of_note = || JobEnd { note: of.notes.get(&state.store, job), ..JobEnd::default() };
        let end = state.job_end(of.notes.key(job))?.unwrap_or_else(of_note);
        let is_earlier = report.is_some()
            && end.earlier_pops.contains(&pop_time_ms)
            && !end.note.put_off_pops.contains(&pop_time_ms);
        let is_late = is_earlier || end.note.late_pops.contains(&pop_time_ms);
        let letter = state.open_letter(&end).filter(|_| is_late);
        let Some((letters, letter)) = letter else { return Ok(()) };
        let mut messages = Vec::new();
        let mut note = end.note;
        note.set_succeeded(pop_time_ms, state.date());
        let has_results = of.notes.keeps_results();
        let new_end = if has_results {
            let Some(found) = state.job_message(of.topic, job).await? else { return Ok(()) };
            let result = JobResult {
                state: JobState::Succeeded,
                payload: found.payload,
                position: found.entry.position,
                attempts: end.attempts,
                pop_time_ms: Some(pop_time_ms),
                body: report.and_then(|it| it.result.clone()).unwrap_or_default(),
                note,
                cancellation: Vec::new(),
            };
            let topic = results::topic(&of.group_name);
            let result =
                self.encode_result(&topic, result, self.state.date(), self.state.date_shift());
            messages.extend(result.map(|result| (topic, vec![(result, None)])));
            JobEnd::default()
        } else {
            JobEnd::finished(end.attempts, state.date(), note.put_off_pops)
        };
        let commit = {
            let Some(ledger) = of.open_ledger() else { return Ok(()) };
            let is_replayed = state.is_unfinished(of, &ledger, queue, offset);
            let mut writer = state.catalog.writer();
            let mut marks = state.redrive_marks.edit();
            if is_replayed || marks.has(letters, letter) {
                None
            } else {
                let mut batch = Batch::new();
                marks.mark(letters, state.store.bounds(letters).0, &[letter], &mut batch);
                new_end.put(of.notes.key(job), &mut batch);
                if has_results {
                    of.notes.mark(MarkEvent::Success, job, &mut batch);
                }
                of.notes.remove(job, &mut batch);
                Some(self.append_and_submit(&mut writer, messages, batch))
            }
        };
        match commit {
            Some(commit) => {
                commit.done().await?;
                let group = &of.group_name;
                tracing::info!(group, offset = letter, "a late ack has withdrawn a dead letter");
            }
            // The mark may be that of the same ack, sent twice.
            None => _ = state.store.barrier().await?,
        }
        Ok(())
    }
}

//! Requests about a job that has ended, which are judged by its stored records.

use bytes::Bytes;
use futures::future::BoxFuture;
use waybill_protocol::job::{JobState, results};
use waybill_protocol::message::peek_properties;
use waybill_store::Batch;

use super::Settler;
use super::outcome::Effect;
use super::results::JobResult;
use crate::core::ends::{EndRecords, Job, NewEnd, Request, Verdict, judge};
use crate::core::ledger::DeliveryRef;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;

/// Finds results by the id of their job, which takes the searches of a higher layer.
pub(crate) trait ResultSearch: Sync {
    /// Returns the stored results of a job, as encoded messages.
    fn find_results<'a>(
        &'a self,
        group: &'a str,
        topic: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, BrokerError>>;
}

/// The topic of a request, and the means to find the results of its jobs.
#[derive(Clone, Copy)]
pub(super) struct ResultSource<'a> {
    pub(super) topic: &'a str,
    pub(super) search: &'a dyn ResultSearch,
}

/// A request whose verdict was [`Verdict::NeedsRead`].
pub(super) struct LateRequest<'a> {
    pub(super) delivery: DeliveryRef,
    pub(super) request: Request,
    /// The body of the result, if the request turns out to be a success that counts.
    pub(super) body: Bytes,
    /// Only the results tell some repeats from outcomes that are too late. RocketMQ's ack succeeds
    /// in both cases, and does without them.
    pub(super) results: Option<ResultSource<'a>>,
}

impl Settler {
    /// Judges a request by the records of its job's end, which must have been committed.
    pub(super) async fn settle_late(
        &self,
        of: &GroupTopic,
        late: LateRequest<'_>,
    ) -> Result<Effect, BrokerError> {
        let LateRequest { delivery, request, body, results } = late;
        let job = (delivery.queue, delivery.offset);
        let records = self.read_records(of, job, results).await?;
        let verdict = judge(&records.delivery_facts(delivery.pop_time_ms), request);
        if verdict != Verdict::ReplaceEnd {
            return Ok(verdict.into());
        }
        if self.replace_end(of, delivery, &records, body).await? {
            return Ok(Effect::Ended);
        }
        // Something else has dealt with the dead letter. That may be the same success, sent twice,
        // so the answer waits for its write and depends on what it has written.
        self.state.store.barrier().await?;
        let mut records = self.read_records(of, job, results).await?;
        records.close_letter();
        Ok(judge(&records.delivery_facts(delivery.pop_time_ms), request).into())
    }

    async fn read_records(
        &self,
        of: &GroupTopic,
        job: Job,
        results: Option<ResultSource<'_>>,
    ) -> Result<EndRecords, BrokerError> {
        let state = &*self.state;
        let Some(ResultSource { topic, search }) = results else {
            return Ok(state.read_end(&of.notes, job, None)?);
        };
        state.store.barrier().await?;
        if of.notes.keeps_results()
            && let Some(message) = state.job_message(of.topic, job).await?
        {
            let mut records = state.read_end(&of.notes, job, Some(&message.payload[..]))?;
            let properties = peek_properties(&message.payload).unwrap_or_default();
            let id = state.job_id(properties, message.entry.position);
            for result in search.find_results(&of.group_name, topic, &id).await? {
                records.add_result(&result);
            }
            return Ok(records);
        }
        Ok(state.read_end(&of.notes, job, None)?)
    }

    /// Withdraws a dead letter and stores a success, in one write. Returns whether it could.
    async fn replace_end(
        &self,
        of: &GroupTopic,
        DeliveryRef { queue, offset, pop_time_ms }: DeliveryRef,
        records: &EndRecords,
        body: Bytes,
    ) -> Result<bool, BrokerError> {
        let state = &*self.state;
        let job = (queue, offset);
        let Some(letter) = records.open_letter() else { return Ok(false) };
        let attempts = records.attempts();
        let mut note = records.last_note().clone();
        note.set_succeeded(pop_time_ms, state.date());
        let mut messages = Vec::new();
        let mut children = Vec::new();
        let has_result = of.notes.keeps_results();
        if has_result {
            let Some(message) = state.job_message(of.topic, job).await? else { return Ok(false) };
            let result = JobResult {
                state: JobState::Succeeded,
                payload: message.payload,
                position: message.entry.position,
                attempts,
                pop_time_ms: Some(pop_time_ms),
                body,
                note: note.clone(),
                cancellation: Vec::new(),
                joins: state.joins_at(of, job),
            };
            let topic = results::topic(&of.group_name);
            let result = self.encode_result(
                &topic,
                result,
                (state.date(), state.date_shift()),
                &mut children,
            );
            messages.extend(result.map(|result| (topic, vec![(result, None)])));
        }
        let commit = {
            let Some(ledger) = of.open_ledger() else { return Ok(false) };
            let is_replayed = state.is_unfinished(of, &ledger, queue, offset);
            let mut writer = state.catalog.writer();
            let mut letters = state.redrive_marks.edit();
            if is_replayed || letters.has(letter.queue, letter.offset) {
                return Ok(false);
            }
            let mut batch = Batch::new();
            let mut unmarked = Vec::new();
            let end = if has_result {
                NewEnd::Success { unmarked: &mut unmarked }
            } else {
                NewEnd::LateAck { note: &note, attempts, date_ms: state.date() }
            };
            of.notes.withdraw_end(&state.store, job, letter, &mut letters, &mut batch);
            of.notes.end_job(job, end, &mut batch);
            of.notes.mark_succeeded(&mut unmarked, &mut batch);
            self.append_and_submit(&mut writer, messages, batch)
        };
        if !children.is_empty() {
            state.joins.announce(children);
        }
        commit.done().await?;
        let group = &of.group_name;
        tracing::info!(group, offset = letter.offset, "a late ack has withdrawn a dead letter");
        Ok(true)
    }
}

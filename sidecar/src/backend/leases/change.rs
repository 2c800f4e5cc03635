//! Single and batch requests that change invisible durations.

use waybill_protocol::{
    handle::ReceiptHandle,
    remoting::{
        BatchChangeInvisibleBody, BatchChangeInvisibleEntry, BatchChangeInvisibleResult,
        BatchChangeInvisibleResultEntry, BatchChangeInvisibleTimeRequestHeader, CHANGED_BY,
        ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader, Command,
        HOLDER_DIED_WITH, HOLDER_WORKS_ON, JsonBody,
        codes::{request, response},
    },
};

use super::BatchAnswer;
use super::handles::{changed, real_topic};
use crate::backend::error::{BackendError, Subject, from_entry, from_response, unreadable};
use crate::backend::service::MessageService;
use crate::backend::types::LeaseRef;
use crate::batching::Cause;

/// A lease, its new invisible duration and the cause.
pub(crate) type ChangeRequest<'a> = (&'a LeaseRef, i64, Cause);

impl MessageService {
    pub(crate) async fn change_one(
        &self,
        (lease, invisible_ms, cause): ChangeRequest<'_>,
    ) -> Result<ReceiptHandle, BackendError> {
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: lease.group.to_string(),
            topic: real_topic(lease),
            queue_id: lease.handle.queue_id,
            extra_info: lease.handle.to_string(),
            offset: lease.handle.offset,
            invisible_time: invisible_ms,
            lite_topic: None,
            suspend: Some(cause.suspends()),
        };
        let mut request =
            Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
        if let Some(word) = cause.word() {
            request.ext.set(CHANGED_BY, word);
        }
        if let Some(leased) = cause.died_with() {
            request.ext.set(HOLDER_DIED_WITH, leased.to_string());
        }
        if let Some(works_on) = cause.works_on() {
            request.ext.set(HOLDER_WORKS_ON, works_on.to_string());
        }
        let mut timeout = self.request_timeout();
        if matches!(cause, Cause::Renewal | Cause::BufferTime { .. })
            && self.inner.features.is_apache(&lease.handle.broker_name)
        {
            // Only this response has the new handle, so a retry cannot replace it.
            timeout = timeout.saturating_mul(2);
        }
        let answer = self.call_for_lease(lease, request, timeout).await?;
        if answer.code != response::SUCCESS {
            return Err(from_response(&answer, Subject::handle(lease)));
        }
        let header: ChangeInvisibleTimeResponseHeader = answer.header().map_err(unreadable)?;
        changed(&lease.handle, &header)
    }

    /// Changes many leases of one broker, group and real topic.
    pub(crate) async fn change_batch(&self, changes: &[ChangeRequest<'_>]) -> BatchAnswer {
        let Some((first, ..)) = changes.first() else { return BatchAnswer::Each(Vec::new()) };
        let header = BatchChangeInvisibleTimeRequestHeader {
            consumer_group: first.group.to_string(),
            topic: real_topic(first),
        };
        // Entries inherit their group and topic from the header.
        let entries =
            changes.iter().map(|&(lease, invisible_ms, cause)| BatchChangeInvisibleEntry {
                queue_id: lease.handle.queue_id,
                extra_info: lease.handle.to_string(),
                offset: lease.handle.offset,
                invisible_time: invisible_ms,
                lite_topic: None,
                suspend: cause.suspends(),
                holder_died_with: cause.died_with(),
                holder_works_on: cause.works_on(),
                changed_by: cause.word().map(str::to_owned),
                ..BatchChangeInvisibleEntry::default()
            });
        let body = BatchChangeInvisibleBody { entries: entries.collect() };
        let request = Command::request(request::BATCH_CHANGE_MESSAGE_INVISIBLETIME)
            .with_header(&header)
            .with_body(body.to_json());
        let answer = match self.call_for_lease(first, request, self.request_timeout()).await {
            Ok(answer) => answer,
            Err(error) => return BatchAnswer::All(error),
        };
        match answer.code {
            response::SUCCESS => {}
            response::REQUEST_CODE_NOT_SUPPORTED => return BatchAnswer::NotSupported,
            // These codes do not distinguish an oversized batch from an otherwise invalid one.
            response::MESSAGE_ILLEGAL | response::INVALID_PARAMETER => {
                return BatchAnswer::TooLarge;
            }
            _ => return BatchAnswer::All(from_response(&answer, Subject::handle(first))),
        }
        let results = match BatchChangeInvisibleResult::from_json(&answer.body) {
            Ok(results) if !results.entries.is_empty() => results.entries,
            // As with acks, a success without per-entry results is useless.
            Ok(_) => return BatchAnswer::NotSupported,
            Err(_) if answer.body.is_empty() => return BatchAnswer::NotSupported,
            Err(error) => return BatchAnswer::All(unreadable(error)),
        };
        let results = results.iter().map(Some).chain(std::iter::repeat(None));
        BatchAnswer::Each(
            changes
                .iter()
                .zip(results)
                .map(|((lease, ..), result)| result_of(lease, result))
                .collect(),
        )
    }
}

fn result_of(
    lease: &LeaseRef,
    result: Option<&BatchChangeInvisibleResultEntry>,
) -> Result<ReceiptHandle, BackendError> {
    let result = result.ok_or_else(BackendError::unanswered_entry)?;
    if result.code != response::SUCCESS {
        return Err(from_entry(result.code, Subject::handle(lease)));
    }
    let answer = ChangeInvisibleTimeResponseHeader {
        pop_time: result.pop_time,
        invisible_time: result.invisible_time,
        revive_qid: result.revive_qid,
    };
    changed(&lease.handle, &answer)
}

//! Single and batch ack requests.

use std::time::Duration;

use waybill_protocol::remoting::{
    AckMessageRequestHeader, BatchAck, BatchAckBody, BitSet, Command, EntryCodes, JsonBody,
    codes::{request, response},
};

use super::BatchAnswer;
use super::handles::real_topic;
use crate::backend::error::{BackendError, Subject, from_entry, from_response};
use crate::backend::service::MessageService;
use crate::backend::types::LeaseRef;
use crate::limits;

/// Asks a Waybill broker for one result per entry.
const ENTRY_RESULTS: &str = "entryResults";

impl MessageService {
    pub(crate) async fn ack_one(&self, lease: &LeaseRef) -> Result<(), BackendError> {
        self.reject_expired(lease)?;
        let topic = real_topic(lease);
        let header = AckMessageRequestHeader {
            consumer_group: lease.group.to_string(),
            queue_id: lease.handle.queue_id,
            extra_info: lease.handle.to_string(),
            offset: lease.handle.offset,
            topic,
        };
        let request = Command::request(request::ACK_MESSAGE).with_header(&header);
        let answer = self.call_for_lease(lease, request, self.request_timeout()).await?;
        match answer.code {
            // Check again: this may be the first response, which shows whether the broker's OK can
            // be trusted.
            response::SUCCESS => self.reject_expired(lease),
            _ => Err(from_response(&answer, Subject::handle(lease))),
        }
    }

    /// Acks leases that share a broker, group and real topic. The request is idempotent.
    pub(crate) async fn ack_batch(&self, leases: &[&LeaseRef]) -> BatchAnswer {
        let Some(first) = leases.first() else { return BatchAnswer::Each(Vec::new()) };
        let Some(acks) = ack_entries(leases) else {
            return BatchAnswer::TooLarge;
        };
        let body = BatchAckBody { broker_name: first.handle.broker_name.clone(), acks };
        let mut request = Command::request(request::BATCH_ACK_MESSAGE).with_body(body.to_json());
        request.ext.set(ENTRY_RESULTS, "true");
        let answer = match self.call_for_lease(first, request, self.request_timeout()).await {
            Ok(answer) => answer,
            Err(error) => return BatchAnswer::All(error),
        };
        let codes = EntryCodes::from_json(&answer.body)
            .ok()
            .filter(|codes| codes.entries.len() == leases.len());
        match (answer.code, codes) {
            (response::SUCCESS, Some(codes)) => {
                let with_codes = leases.iter().zip(codes.entries);
                BatchAnswer::Each(
                    with_codes.map(|(lease, entry)| ended(entry.code, lease)).collect(),
                )
            }
            // A success without per-entry results is useless.
            (response::SUCCESS | response::REQUEST_CODE_NOT_SUPPORTED, _) => {
                BatchAnswer::NotSupported
            }
            (response::MESSAGE_ILLEGAL | response::INVALID_PARAMETER, _) => BatchAnswer::TooLarge,
            _ => BatchAnswer::All(from_response(&answer, Subject::handle(first))),
        }
    }

    /// Calls the broker that owns the lease. An unknown broker makes the handle invalid.
    pub(crate) async fn call_for_lease(
        &self,
        lease: &LeaseRef,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, BackendError> {
        match self.call(&lease.handle.broker_name, &lease.topic, request, timeout).await {
            Ok(answer) => Ok(answer),
            Err(no_response) => Err(match no_response.error {
                BackendError::UnknownBroker(name) => {
                    BackendError::InvalidReceiptHandle(format!("no broker is named {name}"))
                }
                error => error,
            }),
        }
    }
}

/// Returns the offset of the first bit of the set in which a batch ack names this message.
///
/// The messages of a fair pop can be far apart. Brokers that give results per entry accept any
/// start.
fn start_of(lease: &LeaseRef) -> i64 {
    let (start, offset) = (lease.handle.start_offset, lease.handle.offset);
    let is_near = (0..limits::BATCH_ACK_SPAN).contains(&offset.saturating_sub(start));
    if is_near { start } else { offset & !63 }
}

/// Builds one ack per ascending run from one pop and queue, so that results keep the entry order.
fn ack_entries(leases: &[&LeaseRef]) -> Option<Vec<BatchAck>> {
    let pop = |lease: &LeaseRef| {
        let it = &lease.handle;
        (it.queue_id, start_of(lease), it.pop_time, it.invisible_time, it.revive_queue_id)
    };
    let runs = leases.chunk_by(|a, b| pop(a) == pop(b) && a.handle.offset < b.handle.offset);
    runs.map(ack_entry).collect()
}

fn ack_entry(run: &[&LeaseRef]) -> Option<BatchAck> {
    let lease = run.first()?;
    let (start_offset, mut bit_set) = (start_of(lease), BitSet::new());
    for lease in run {
        bit_set.set(usize::try_from(lease.handle.offset - start_offset).ok()?).ok()?;
    }
    let handle = &lease.handle;
    Some(BatchAck {
        consumer_group: lease.group.to_string(),
        topic: lease.topic.to_string(),
        retry: handle.topic_type,
        start_offset,
        queue_id: handle.queue_id,
        revive_queue_id: handle.revive_queue_id,
        pop_time: handle.pop_time,
        invisible_time: handle.invisible_time,
        bit_set,
    })
}

fn ended(
    code: i32,
    lease: &LeaseRef,
) -> Result<waybill_protocol::handle::ReceiptHandle, BackendError> {
    match code {
        response::SUCCESS => Ok(lease.handle.clone()),
        code => Err(from_entry(code, Subject::handle(lease))),
    }
}

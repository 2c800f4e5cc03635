//! Keeps a broker that has lost its log, and does not know yet, from giving final responses.
//!
//! A commit proves ownership by itself. The responses listed here may come from memory alone, and
//! their receivers act on them. Acks and extensions get their proof in the core, which sees the
//! outcome of each entry. Plain reads need none: they show an earlier state of the same log.

use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, request, response};

use crate::Broker;
use crate::error::BrokerError;

/// Returns whether this response to a request with `code` needs the proof.
#[inline]
pub(super) fn needs_proof(code: i32, answer: i32) -> bool {
    match code {
        request::END_TRANSACTION | request::RECALL_MESSAGE | request::CONSUMER_SEND_MSG_BACK => {
            answer != response::SUCCESS
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => answer == response::PULL_OFFSET_MOVED,
        // Not QUERY_CONSUMER_OFFSET: an old offset repeats messages, but an error makes 4.x
        // clients skip them.
        request::UPDATE_CONSUMER_OFFSET
        | request::INVOKE_BROKER_TO_RESET_OFFSET
        | request::LOCK_BATCH_MQ
        | request::SET_MESSAGE_REQUEST_MODE
        | request::UPDATE_AND_CREATE_TOPIC
        | request::UPDATE_AND_CREATE_TOPIC_LIST
        | request::DELETE_TOPIC_IN_BROKER
        | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        | request::DELETE_SUBSCRIPTIONGROUP
        | own::REDRIVE_DEAD_LETTERS
        // The operator removes a broker that reports no messages.
        | own::COUNT_LEFT => true,
        _ => false,
    }
}

/// Waits for the proof. If it fails, `answer` becomes an error on which the client retries.
pub(super) async fn prove(broker: &Broker, request: &Command, answer: &mut Command) {
    let is_final = !matches!(answer.code, response::SERVICE_NOT_AVAILABLE | response::SYSTEM_BUSY);
    if is_final
        && !request.is_oneway()
        && let Err(error) = broker.core().prove_ownership().await
    {
        *answer = BrokerError::from(error).to_response();
    }
}

//! SendMessage: stores messages of one topic, with one result per message in request order.

use waybill_protocol::deduplication::{REPEAT_STATUS, UNCHECKED_STATUS};
use waybill_protocol::grpc::v2::{
    Code, SendMessageRequest, SendMessageResponse, SendResultEntry, Status,
};

use crate::grpc::errors;
use crate::messaging::{Caller, IGNORED_DEADLINE, Messaging, NewMessage, Problem, SentMessage};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &Caller,
    request: SendMessageRequest,
) -> Result<SendMessageResponse, Problem> {
    let mut messages = Vec::with_capacity(request.messages.len());
    messages.extend(request.messages.into_iter().map(NewMessage::from));
    let with_deadline = messages.iter().find(|it| it.has_deadline()).map(|it| it.topic.clone());
    let results = context.send(caller, messages).await?;
    let ignores_deadlines = match &with_deadline {
        Some(topic) => Box::pin(context.ignores_deadlines(topic)).await,
        None => false,
    };
    let mut entries = Vec::with_capacity(results.len());
    let mut failure = None;
    for result in results {
        match result {
            Ok(sent) => entries.push(entry(sent, ignores_deadlines)),
            Err(problem) => {
                let status = Some(problem.status());
                entries.push(SendResultEntry { status, ..SendResultEntry::default() });
                if let Problem::Backend(_) = problem {
                    failure = Some(problem);
                }
            }
        }
    }
    let statuses = entries.iter().filter_map(|entry| entry.status.as_ref());
    let status = errors::overall(statuses, &Problem::NoMessage);
    match failure {
        // No message was stored, so per-message results would add nothing.
        Some(problem) if status.code != i32::from(Code::MultipleResults) => Err(problem),
        _ => Ok(SendMessageResponse { status: Some(status), entries }),
    }
}

fn entry(sent: SentMessage, ignores_deadlines: bool) -> SendResultEntry {
    let status = if sent.is_repeat {
        Status { code: Code::Ok.into(), message: REPEAT_STATUS.to_owned() }
    } else if sent.is_unchecked {
        Status { code: Code::Ok.into(), message: UNCHECKED_STATUS.to_owned() }
    } else if ignores_deadlines {
        Status { code: Code::Ok.into(), message: IGNORED_DEADLINE.to_owned() }
    } else {
        errors::ok()
    };
    SendResultEntry {
        status: Some(status),
        transaction_id: sent.transaction_id.unwrap_or_else(|| sent.message_id.clone()),
        message_id: sent.message_id,
        offset: sent.offset,
        recall_handle: sent.recall_handle.unwrap_or_default(),
    }
}

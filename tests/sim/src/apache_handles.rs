//! Makes the real broker treat handles as Apache's does: each lease change replaces the handle, an
//! ack without a lease succeeds with no effect, and client liveness is not tracked.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader,
    Command, HOLDER_DIED_WITH, Language, PopMessageRequestHeader, PopMessageResponseHeader,
};

/// A message of a group: group, queue, offset.
type Message = (String, i32, i64);

/// The pop times of a message's latest delivery: in the real broker, and in the latest handle.
#[derive(Debug, Clone, Copy)]
struct PopTimes {
    inner: i64,
    outer: i64,
}

/// Tracks the current handles. As on Apache's brokers, they survive a restart.
#[derive(Debug, Default)]
pub struct HandleReplacer {
    moved: Mutex<BTreeMap<Message, PopTimes>>,
}

/// The result of intercepting a request.
pub enum Interception {
    /// Pass this request to the real broker.
    Forward(Command),
    /// Send this response without involving the broker.
    Respond(Command),
}

impl HandleReplacer {
    /// Rewrites a request to use the handle that the real broker knows.
    pub fn intercept_request(&self, mut command: Command) -> Interception {
        let refuse = |command: &Command, code: i32| {
            Interception::Respond(as_java(
                Command::response(code, "not by this handle").reply_to(command),
            ))
        };
        match command.code {
            own::VOUCH_FOR_CLIENTS
            | request::BATCH_CHANGE_MESSAGE_INVISIBLETIME
            | request::BATCH_ACK_MESSAGE => refuse(&command, response::REQUEST_CODE_NOT_SUPPORTED),
            request::ACK_MESSAGE => {
                let Ok(mut header) = command.header::<AckMessageRequestHeader>() else {
                    return Interception::Forward(command);
                };
                match self.inner(&header.consumer_group, &header.extra_info) {
                    Some(handle) => header.extra_info = handle,
                    None => return refuse(&command, response::SUCCESS),
                }
                Interception::Forward(command.with_header(&header))
            }
            request::CHANGE_MESSAGE_INVISIBLETIME => {
                let Ok(mut header) = command.header::<ChangeInvisibleTimeRequestHeader>() else {
                    return Interception::Forward(command);
                };
                match self.inner(&header.consumer_group, &header.extra_info) {
                    Some(handle) => header.extra_info = handle,
                    None => return refuse(&command, response::NO_MESSAGE),
                }
                // Apache's brokers know nothing of deaths.
                command.ext.set(HOLDER_DIED_WITH, "");
                Interception::Forward(command.with_header(&header))
            }
            _ => Interception::Forward(command),
        }
    }

    /// Returns the real broker's handle, or `None` if this one has been replaced.
    fn inner(&self, group: &str, text: &str) -> Option<String> {
        let Ok(mut handle) = text.parse::<ReceiptHandle>() else { return Some(text.to_owned()) };
        let key = (group.to_owned(), handle.queue_id, handle.offset);
        // A delivery whose response never passed through here still has its original handle.
        let Some(moved) = self.moved.lock().get(&key).copied() else {
            return Some(text.to_owned());
        };
        if handle.pop_time != moved.outer {
            return None;
        }
        handle.pop_time = moved.inner;
        Some(handle.to_string())
    }

    /// Rewrites the real broker's response to look like Apache's.
    ///
    /// `now` is the broker's time at the request: Apache dates a new handle before it writes.
    pub fn rewrite_response(&self, now: i64, asked: &Command, answer: Command) -> Command {
        let answer = as_java(answer);
        match asked.code {
            request::POP_MESSAGE if answer.code == response::SUCCESS => {
                self.note_pop(asked, &answer)
            }
            request::CHANGE_MESSAGE_INVISIBLETIME if answer.code == response::SUCCESS => {
                return self.replace_handle(now, asked, answer);
            }
            request::ACK_MESSAGE if found_no_lease(&answer) => {
                return as_java(Command::response(response::SUCCESS, "").reply_to(asked));
            }
            _ => {}
        }
        answer
    }

    fn note_pop(&self, asked: &Command, answer: &Command) {
        let (Ok(header), Ok(popped)) = (
            asked.header::<PopMessageRequestHeader>(),
            answer.header::<PopMessageResponseHeader>(),
        ) else {
            return;
        };
        for message in StoredMessage::decode_all(answer.body.clone()).unwrap_or_default() {
            let key = (header.consumer_group.clone(), message.queue_id, message.queue_offset);
            let new = PopTimes { inner: popped.pop_time, outer: popped.pop_time };
            let known = self.moved.lock().get(&key).map_or(i64::MIN, |moved| moved.inner);
            if new.inner > known {
                self.moved.lock().insert(key, new);
            }
        }
    }

    fn replace_handle(&self, now: i64, asked: &Command, answer: Command) -> Command {
        let (Ok(header), Ok(mut changed)) = (
            asked.header::<ChangeInvisibleTimeRequestHeader>(),
            answer.header::<ChangeInvisibleTimeResponseHeader>(),
        ) else {
            return answer;
        };
        let mut all = self.moved.lock();
        let moved = all
            .entry((header.consumer_group, header.queue_id, header.offset))
            .or_insert(PopTimes { inner: changed.pop_time, outer: changed.pop_time });
        if moved.inner != changed.pop_time {
            return answer;
        }
        let deadline = changed.pop_time + changed.invisible_time;
        moved.outer = now.max(moved.outer + 1);
        changed.pop_time = moved.outer;
        changed.invisible_time = deadline - moved.outer;
        answer.with_header(&changed)
    }
}

/// Whether an ack found no lease to end.
#[must_use]
pub fn found_no_lease(answer: &Command) -> bool {
    matches!(answer.code, response::NO_MESSAGE | response::MESSAGE_ILLEGAL)
}

/// Apache's brokers identify themselves as Java.
fn as_java(mut answer: Command) -> Command {
    answer.language = Language::Java;
    answer
}

//! The batches of sends that are still open.

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::backend::error::BackendError;
use crate::backend::types::{SendRequest, SendResult};
use crate::limits;

type Caller = oneshot::Sender<Result<SendResult, BackendError>>;

/// The batches that more messages can join. While there are any, a task is about to send them.
#[derive(Default)]
pub(crate) struct OpenSends(Mutex<Vec<SendBatch>>);

pub(crate) struct SendBatch {
    pub(crate) request: SendRequest,
    /// Tells the broker that the keys of its messages lead to, if the topic is deduplicated.
    pub(crate) home: Option<usize>,
    /// Whether it goes only to a broker that has just answered.
    pub(crate) needs_probe: bool,
    /// One per message.
    pub(crate) callers: Vec<Caller>,
}

impl OpenSends {
    /// Adds a request with one message. Returns whether it is the first that waits.
    pub(crate) fn add(
        &self,
        request: SendRequest,
        home: Option<usize>,
        needs_probe: bool,
        caller: Caller,
    ) -> bool {
        let mut open = self.0.lock();
        let first = open.is_empty();
        let fits = |batch: &&mut SendBatch| {
            batch.callers.len() < limits::SENDS_PER_BATCH
                && batch.request.born_timestamp == request.born_timestamp
                && batch.request.sys_flag == request.sys_flag
                && batch.request.topic == request.topic
                && batch.request.sender == request.sender
                && batch.home == home
                && batch.needs_probe == needs_probe
        };
        match open.iter_mut().rev().take(limits::SEND_BATCHES_SEARCHED).find(fits) {
            Some(batch) => {
                batch.request.messages.extend(request.messages);
                batch.callers.push(caller);
            }
            None => open.push(SendBatch { request, home, needs_probe, callers: vec![caller] }),
        }
        first
    }

    /// Closes all batches and returns them.
    pub(crate) fn take(&self) -> Vec<SendBatch> {
        std::mem::take(&mut *self.0.lock())
    }
}

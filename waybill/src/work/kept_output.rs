//! `--keep-output`: sends what a job's program prints to the server, as the job's output.
//!
//! The program never waits for the server. Its text collects in a bounded buffer meanwhile.
//! Once the server has refused text, only the tail is collected, and sent at the program's end.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use waybill_protocol::internal::output::{DELIVERY_BYTES_MAX, TAIL_BYTES_MAX};

use crate::client::{CallError, Client};

/// The most text of one call.
const CALL_BYTES: usize = 256 * 1024;
/// The text that collects beyond the buffer's limit before a part of it is dropped.
const SLACK_BYTES: usize = 1024 * 1024;
/// The time between the calls for a program that keeps printing, and after a failed call.
const PAUSE: Duration = Duration::from_millis(200);
/// The pauses that a quiet program saves up. Its last lines before it reports a success itself,
/// after which the server takes no more, then go at once.
const SAVED_PAUSES: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Unsent {
    text: String,
    /// After a refusal, the bytes that the program has written before `text`.
    from: usize,
    is_refused: bool,
    /// No more text is taken.
    is_closed: bool,
}

impl Unsent {
    /// Drops what the server would refuse, if that is more than `slack` bytes.
    fn trim(&mut self, slack: usize) {
        // With more than its limit before the cut, the server records the gap itself.
        let start = if self.is_refused { 0 } else { DELIVERY_BYTES_MAX as usize + 4 };
        let end = self.text.len().saturating_sub(TAIL_BYTES_MAX as usize);
        if end <= start + slack {
            return;
        }
        let boundary = |at: usize| (0..=at).rev().find(|at| self.text.is_char_boundary(*at));
        let dropped = boundary(start).unwrap_or(0)..boundary(end).unwrap_or(0);
        if self.is_refused {
            self.from += dropped.len();
        }
        self.text.replace_range(dropped, "");
    }
}

#[derive(Default)]
struct Buffer {
    unsent: Mutex<Unsent>,
    changed: Notify,
}

/// The output of one delivery, on its way to the server.
pub(super) struct KeptOutput {
    buffer: Arc<Buffer>,
    sender: AbortOnDropHandle<Result<(), CallError>>,
}

impl KeptOutput {
    pub(super) fn start(client: Client, token: String) -> Self {
        let buffer = Arc::new(Buffer::default());
        let shared = Arc::clone(&buffer);
        let sender = tokio::spawn(async move {
            let sent = send_all(&client, &token, &shared).await;
            *shared.unsent.lock() = Unsent { is_closed: true, ..Unsent::default() };
            sent
        });
        Self { buffer, sender: AbortOnDropHandle::new(sender) }
    }

    /// Returns the inlet for one stream of the program.
    pub(super) fn inlet(&self) -> Inlet {
        Inlet { buffer: Arc::clone(&self.buffer), rest: Vec::new() }
    }

    /// Waits for the last text through any outage, since the server takes none after a success.
    pub(super) async fn finish(self, message_id: &str) {
        self.buffer.unsent.lock().is_closed = true;
        self.buffer.changed.notify_one();
        let reason = match self.sender.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.message().to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(message_id, reason, "some of the job's output is not kept");
    }
}

/// Turns the bytes of one stream into text.
pub(super) struct Inlet {
    buffer: Arc<Buffer>,
    /// The start of a character whose end has not been read yet.
    rest: Vec<u8>,
}

impl Inlet {
    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.rest.extend(bytes);
        let tail = self.rest.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        let is_cut = str::from_utf8(tail).is_err_and(|error| error.error_len().is_none());
        let whole = self.rest.len() - if is_cut { tail.len() } else { 0 };
        self.pass_on(whole);
    }

    fn pass_on(&mut self, length: usize) {
        let bytes: Vec<u8> = self.rest.drain(..length).collect();
        let mut unsent = self.buffer.unsent.lock();
        if !unsent.is_closed {
            unsent.text.push_str(&String::from_utf8_lossy(&bytes));
            unsent.trim(SLACK_BYTES);
            self.buffer.changed.notify_one();
        }
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        self.pass_on(self.rest.len());
    }
}

async fn send_all(client: &Client, token: &str, buffer: &Buffer) -> Result<(), CallError> {
    let mut from = 0;
    let mut due = None;
    while let Some(text) = next_text(buffer).await {
        let body = json!({ "from": from, "text": text });
        if let Err(refusal) = send(client, token, &body).await {
            let tail = collect_tail(buffer, from, &text).await;
            // The first refusal has the reason for the log.
            let _best_effort = send(client, token, &tail).await;
            return Err(refusal);
        }
        from += text.len();
        let now = Instant::now();
        let earliest = now.checked_sub(SAVED_PAUSES).unwrap_or(now);
        let next = due.map_or(earliest, |due: Instant| earliest.max(due + PAUSE));
        due = Some(next.min(now + PAUSE));
        tokio::select! {
            () = sleep_until(next.min(now + PAUSE)) => {}
            () = until_urgent(buffer) => {}
        }
    }
    Ok(())
}

/// Makes one call, through any outage.
async fn send(client: &Client, token: &str, body: &Value) -> Result<(), CallError> {
    while let Err(error) = client.lease_call(token, "output", body).await {
        if !error.is_outage() {
            return Err(error);
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Waits for the program's end, and returns the call with its last text.
async fn collect_tail(buffer: &Buffer, from: usize, refused: &str) -> Value {
    {
        let mut unsent = buffer.unsent.lock();
        unsent.text.insert_str(0, refused);
        unsent.from = from;
        unsent.is_refused = true;
    }
    while !buffer.unsent.lock().is_closed {
        buffer.changed.notified().await;
    }
    let mut unsent = buffer.unsent.lock();
    unsent.trim(0);
    json!({ "from": unsent.from, "text": unsent.text, "tail": true })
}

/// Waits for text, and takes that of one call. Returns `None` after the last.
async fn next_text(buffer: &Buffer) -> Option<String> {
    loop {
        {
            let mut unsent = buffer.unsent.lock();
            let most = unsent.text.len().min(CALL_BYTES);
            if let Some(end) = (1..=most).rev().find(|end| unsent.text.is_char_boundary(*end)) {
                return Some(unsent.text.drain(..end).collect());
            }
            if unsent.is_closed {
                return None;
            }
        }
        buffer.changed.notified().await;
    }
}

/// Returns once a pause would gain nothing: a whole call is ready, or no more text comes.
async fn until_urgent(buffer: &Buffer) {
    loop {
        {
            let unsent = buffer.unsent.lock();
            if unsent.is_closed || unsent.text.len() >= CALL_BYTES {
                return;
            }
        }
        buffer.changed.notified().await;
    }
}

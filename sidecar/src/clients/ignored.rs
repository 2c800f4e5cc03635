//! Finds deliveries that a stopping client has thrown away. Pure.
//!
//! While the published Python client waits for its last jobs, it leaves its polls open and discards
//! what they bring. Its heartbeats go on, but it neither receives again nor asks for assignments,
//! which a running one does at once and every 5 s. Other clients in Python may do neither while
//! they work, so only one that has lately asked for assignments is watched.

use std::collections::HashMap;

use waybill_protocol::handle::ReceiptHandle;

use crate::limits;

/// One heartbeat may overtake the next receive of a client that was frozen. Two cannot.
const HEARTBEATS: u32 = 2;
/// The time without an assignment or a delivery after which a client is no longer watched.
const FORGET_MS: i64 = 60_000;

/// A message that was written to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenMessage {
    /// The consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The delivery.
    pub handle: ReceiptHandle,
}

#[derive(Debug, Default)]
struct WatchedClient {
    /// The deliveries since it last asked for anything.
    messages: Vec<WrittenMessage>,
    served_ms: i64,
    heartbeats: u32,
}

/// The watched clients.
#[derive(Debug, Default)]
pub(super) struct IgnoredDeliveries(HashMap<String, WatchedClient>);

impl IgnoredDeliveries {
    /// Records a request for assignments, which begins or continues the watch.
    pub(super) fn assigned(&mut self, now_ms: i64, client_id: &str) {
        if self.0.len() < limits::CLIENTS || self.0.contains_key(client_id) {
            let client = WatchedClient { served_ms: now_ms, ..WatchedClient::default() };
            self.0.insert(client_id.to_owned(), client);
        }
    }

    /// Records messages after which a running client would receive again.
    pub(super) fn written(&mut self, now_ms: i64, client_id: &str, messages: Vec<WrittenMessage>) {
        let Some(client) = self.0.get_mut(client_id) else { return };
        client.messages.extend(messages);
        (client.served_ms, client.heartbeats) = (now_ms, 0);
    }

    /// Records a call that only a running client makes.
    pub(super) fn is_running(&mut self, client_id: &str) {
        if let Some(client) = self.0.get_mut(client_id) {
            client.messages.clear();
        }
    }

    /// Records a heartbeat. Returns whether the client seems to be stopping.
    pub(super) fn heartbeat(&mut self, client_id: &str) -> bool {
        let Some(client) = self.0.get_mut(client_id) else { return false };
        client.heartbeats = client.heartbeats.saturating_add(1);
        client.heartbeats >= HEARTBEATS && !client.messages.is_empty()
    }

    /// Returns the messages from `broker` that a client has discarded, given that no other sidecar
    /// gets its calls.
    pub(super) fn take(&mut self, client_id: &str, broker: &str) -> Vec<WrittenMessage> {
        let client = self.0.get_mut(client_id).filter(|client| client.heartbeats >= HEARTBEATS);
        let Some(client) = client else { return Vec::new() };
        client.messages.extract_if(.., |message| message.handle.broker_name == broker).collect()
    }

    /// Forgets the clients that have left or stay silent.
    pub(super) fn sweep(&mut self, now_ms: i64) {
        self.0.retain(|_, client| now_ms.saturating_sub(client.served_ms) < FORGET_MS);
    }
}

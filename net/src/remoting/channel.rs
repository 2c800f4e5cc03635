//! Requests from a server to a connected client.

use std::sync::Arc;

use waybill_protocol::remoting::Command;

/// Sends one-way requests to the peer of a connection. Clones reach the same peer.
#[derive(Clone, Default)]
pub struct Channel(Option<Arc<dyn Fn(Command) -> bool + Send + Sync>>);

impl Channel {
    /// Passes requests to `sink`, which must not block and returns false if it drops a request.
    pub fn new(sink: impl Fn(Command) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(sink)))
    }

    /// Returns a channel that drops every request.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Queues a request. Returns false if it was dropped because the peer is closed or too slow.
    #[must_use]
    pub fn send(&self, request: Command) -> bool {
        self.0.as_ref().is_some_and(|sink| sink(request.oneway()))
    }
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_some() { "Channel" } else { "Channel(none)" })
    }
}

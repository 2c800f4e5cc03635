//! Tracks clients that reset receive streams.
//!
//! A message above the size limit of a client's gRPC library makes it reset the whole stream
//! without explanation. The client then gets one message per receive for a while, so readable
//! messages arrive and the oversized one is identified.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::limits;

/// The interval between sweeps for expired entries.
const SWEEP_INTERVAL_MS: i64 = 1_000;

/// The clients that recently reset a stream, per consumer group.
#[derive(Debug, Default)]
pub(crate) struct StreamResets {
    known: Mutex<ResetTable>,
}

#[derive(Debug, Default)]
struct ResetTable {
    clients: HashMap<(String, String), ResetClient>,
    /// The time of the next sweep.
    next_sweep_ms: i64,
}

impl ResetTable {
    fn forget(&mut self, now_ms: i64) {
        if now_ms >= self.next_sweep_ms {
            self.next_sweep_ms = now_ms.saturating_add(SWEEP_INTERVAL_MS);
            self.clients.retain(|_, state| now_ms < state.singly_until_ms);
        }
    }

    fn get(&mut self, now_ms: i64, client: &str, group: &str) -> Option<&mut ResetClient> {
        // The table is nearly always empty, so avoid allocating a key.
        if self.clients.is_empty() {
            return None;
        }
        self.forget(now_ms);
        self.clients.get_mut(&key(client, group)).filter(|state| now_ms < state.singly_until_ms)
    }
}

#[derive(Debug)]
struct ResetClient {
    singly_until_ms: i64,
    /// The size of the largest message read since the first reset.
    read_bytes: usize,
}

impl StreamResets {
    /// Returns whether a client is limited to one message per receive.
    pub(crate) fn is_limited_to_one(&self, now_ms: i64, client: &str, group: &str) -> bool {
        self.known.lock().get(now_ms, client, group).is_some()
    }

    /// Records a fully read response whose largest message had `bytes` bytes.
    pub(crate) fn read(&self, now_ms: i64, client: &str, group: &str, bytes: usize) {
        if let Some(state) = self.known.lock().get(now_ms, client, group) {
            state.read_bytes = state.read_bytes.max(bytes);
        }
    }

    /// Records a reset and limits the client to one message per receive for a while.
    ///
    /// If it was already limited, returns the size of the largest message it has read since.
    pub(crate) fn reset(&self, now_ms: i64, client: &str, group: &str) -> Option<usize> {
        let singly_until_ms = now_ms.saturating_add(limits::SINGLE_DELIVERY_MS);
        let mut known = self.known.lock();
        if let Some(state) = known.get(now_ms, client, group) {
            state.singly_until_ms = singly_until_ms;
            return Some(state.read_bytes);
        }
        if known.clients.len() < limits::CLIENTS {
            known
                .clients
                .insert(key(client, group), ResetClient { singly_until_ms, read_bytes: 0 });
        }
        None
    }
}

fn key(client: &str, group: &str) -> (String, String) {
    (client.to_owned(), group.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_is_reset_alone_is_identified() {
        let resets = StreamResets::default();
        assert!(!resets.is_limited_to_one(0, "c", "g"));
        assert_eq!(resets.reset(0, "c", "g"), None, "nobody knows which message it was");
        assert!(resets.is_limited_to_one(1, "c", "g"));
        assert!(
            !resets.is_limited_to_one(1, "c", "other") && !resets.is_limited_to_one(1, "d", "g")
        );
        resets.read(1, "c", "g", 700);
        resets.read(1, "c", "g", 70);
        assert_eq!(resets.reset(2, "c", "g"), Some(700));
        assert!(resets.is_limited_to_one(limits::SINGLE_DELIVERY_MS + 1, "c", "g"), "from then on");
        assert!(!resets.is_limited_to_one(limits::SINGLE_DELIVERY_MS + 2, "c", "g"));
        assert_eq!(resets.reset(limits::SINGLE_DELIVERY_MS + 2, "c", "g"), None);
    }

    #[test]
    fn capacity_is_bounded() {
        let resets = StreamResets::default();
        for n in 0..=limits::CLIENTS {
            resets.reset(0, &n.to_string(), "g");
        }
        assert_eq!(resets.known.lock().clients.len(), limits::CLIENTS);
        resets.reset(limits::SINGLE_DELIVERY_MS, "c", "g");
        assert_eq!(resets.known.lock().clients.len(), 1, "the other entries have expired");
    }
}

//! Answers that clients do not read to their end.
//!
//! A message that is larger than a client's gRPC library takes makes the client reset the whole answer, and say nothing of it. So after such
//! an answer the client gets messages singly for a while: what can be read arrives, and what is reset alone is known.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::limits;

/// How often those are looked for that are to be forgotten, in milliseconds.
const SWEEP_INTERVAL_MS: i64 = 1_000;

/// Clients whose answers were reset, in one consumer group each.
#[derive(Debug, Default)]
pub(in crate::grpc) struct StreamResets {
    known: Mutex<ResetTable>,
}

#[derive(Debug, Default)]
struct ResetTable {
    clients: HashMap<(String, String), ResetClient>,
    /// When to look for those that are to be forgotten.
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
        // Copying the names is for those few moments in which there is somebody.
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
    /// The largest message that it read since, bytes.
    read_bytes: usize,
}

impl StreamResets {
    /// Whether a client is to get messages singly.
    pub(super) fn is_limited_to_one(&self, now_ms: i64, client: &str, group: &str) -> bool {
        self.known.lock().get(now_ms, client, group).is_some()
    }

    /// A client has read an answer whose largest message has so many bytes.
    pub(super) fn read(&self, now_ms: i64, client: &str, group: &str, bytes: usize) {
        if let Some(state) = self.known.lock().get(now_ms, client, group) {
            state.read_bytes = state.read_bytes.max(bytes);
        }
    }

    /// A client has reset an answer. It gets messages singly from now on for a while; if it did already, what it can read is told: the
    /// largest message since, in bytes.
    pub(super) fn reset(&self, now_ms: i64, client: &str, group: &str) -> Option<usize> {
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
    fn what_is_reset_alone_is_known() {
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
    fn there_is_a_limit() {
        let resets = StreamResets::default();
        for n in 0..=limits::CLIENTS {
            resets.reset(0, &n.to_string(), "g");
        }
        assert_eq!(resets.known.lock().clients.len(), limits::CLIENTS);
        resets.reset(limits::SINGLE_DELIVERY_MS, "c", "g");
        assert_eq!(resets.known.lock().clients.len(), 1, "the others are over");
    }
}

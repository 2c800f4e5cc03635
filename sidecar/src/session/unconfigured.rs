//! Consumers that call without having sent settings here: those of a sidecar that restarted or died, which come to this one
//! and have not opened their telemetry stream yet, or do not notice for minutes that they have lost it.

use std::collections::HashMap;

use crate::limits;

#[derive(Debug)]
struct UnconfiguredClient {
    first_ms: i64,
    active_ms: i64,
}

/// What a call of a stranger says of it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// It is here, and was not.
    First,
    /// It has been calling since then.
    Since(i64),
    /// Nothing: the call was under way when the client said goodbye.
    Late,
}

/// Strangers that called lately.
#[derive(Debug, Default)]
pub(super) struct UnconfiguredClients {
    known: HashMap<String, UnconfiguredClient>,
    /// Clients that said goodbye, and when.
    left: HashMap<String, i64>,
}

impl UnconfiguredClients {
    /// A stranger called.
    pub(super) fn record_activity(&mut self, now_ms: i64, client_id: &str) -> Call {
        if self
            .left
            .get(client_id)
            .is_some_and(|left_ms| now_ms.saturating_sub(*left_ms) < limits::TERMINATION_GRACE_MS)
        {
            return Call::Late;
        }
        if let Some(client) = self.known.get_mut(client_id) {
            client.active_ms = now_ms;
            return Call::Since(client.first_ms);
        }
        if self.known.len() < limits::CLIENTS {
            self.known
                .insert(client_id.to_owned(), UnconfiguredClient { first_ms: now_ms, active_ms: now_ms });
        }
        Call::First
    }

    /// It is no stranger any more.
    pub(super) fn forget(&mut self, client_id: &str) {
        self.known.remove(client_id);
        self.left.remove(client_id);
    }

    /// A client, stranger or not, said goodbye. Whether it was a stranger.
    pub(super) fn terminate(&mut self, now_ms: i64, client_id: &str) -> bool {
        if self.left.len() < limits::CLIENTS {
            self.left.insert(client_id.to_owned(), now_ms);
        }
        self.known.remove(client_id).is_some()
    }

    /// Forgets those that have been silent.
    pub(super) fn sweep(&mut self, now_ms: i64) {
        self.known.retain(|_, client| {
            now_ms.saturating_sub(client.active_ms) < limits::STREAMLESS_GRACE_MS
        });
        self.left.retain(|_, left_ms| now_ms.saturating_sub(*left_ms) < limits::TERMINATION_GRACE_MS);
    }

    /// All that called lately.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.known.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_is_remembered_while_it_calls() {
        let mut unconfigured = UnconfiguredClients::default();
        assert_eq!(unconfigured.record_activity(1_000, "c"), Call::First);
        assert_eq!(unconfigured.record_activity(11_000, "c"), Call::Since(1_000));
        unconfigured.sweep(11_000 + limits::STREAMLESS_GRACE_MS - 1);
        assert_eq!(unconfigured.names().collect::<Vec<_>>(), ["c"]);
        unconfigured.sweep(11_000 + limits::STREAMLESS_GRACE_MS);
        assert_eq!(unconfigured.record_activity(90_000, "c"), Call::First, "it came anew");
        unconfigured.forget("c");
        assert_eq!(unconfigured.names().count(), 0);
    }

    #[test]
    fn what_was_under_way_at_a_goodbye_is_no_sign_of_life() {
        let mut unconfigured = UnconfiguredClients::default();
        assert!(!unconfigured.terminate(1_000, "c"), "it was known");
        assert_eq!(unconfigured.record_activity(1_001, "c"), Call::Late);
        unconfigured.sweep(1_000 + limits::TERMINATION_GRACE_MS - 1);
        assert_eq!(unconfigured.record_activity(1_000 + limits::TERMINATION_GRACE_MS - 1, "c"), Call::Late);
        assert_eq!(
            unconfigured.record_activity(1_000 + limits::TERMINATION_GRACE_MS, "c"),
            Call::First,
            "it is here again"
        );
        assert!(unconfigured.terminate(8_000, "c"));
        unconfigured.forget("c");
        assert_eq!(unconfigured.record_activity(8_001, "c"), Call::First, "it had sent settings since");
        unconfigured.sweep(i64::MAX);
        assert!(unconfigured.left.is_empty());
    }

    #[test]
    fn there_is_room_for_so_many_and_no_more() {
        let mut unconfigured = UnconfiguredClients::default();
        for n in 0..limits::CLIENTS + 10 {
            assert_eq!(unconfigured.record_activity(0, &n.to_string()), Call::First);
            assert!(!unconfigured.terminate(0, &format!("left {n}")));
        }
        assert_eq!(unconfigured.names().count(), limits::CLIENTS);
        assert_eq!(unconfigured.left.len(), limits::CLIENTS);
        assert_eq!(unconfigured.record_activity(1, "7"), Call::Since(0));
    }
}

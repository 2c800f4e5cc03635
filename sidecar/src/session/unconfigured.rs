//! Tracks consumers that call without having sent settings to this sidecar.
//!
//! They come from a sidecar that restarted or died, and either have not reopened their telemetry
//! stream yet or take minutes to notice its loss.

use std::collections::HashMap;
use std::sync::Arc;

use super::registry::DepartedClient;
use crate::limits;
use crate::serve::{Link, LinkState};

#[derive(Debug)]
struct UnconfiguredClient {
    /// The group of the first call.
    group: String,
    first_ms: i64,
    active_ms: i64,
    /// The connection of the last call.
    link: Option<Arc<Link>>,
}

/// The meaning of an unconfigured client's call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// The client is new.
    First,
    /// The client has been calling since this time.
    Since(i64),
    /// The call was already in flight when the client terminated.
    Late,
}

/// Unconfigured clients that called recently.
#[derive(Debug, Default)]
pub(super) struct UnconfiguredClients {
    known: HashMap<String, UnconfiguredClient>,
    /// The termination times of clients that left recently.
    left: HashMap<String, i64>,
}

impl UnconfiguredClients {
    /// Records a call and its connection.
    pub(super) fn record_activity(
        &mut self,
        now_ms: i64,
        client_id: &str,
        group: &str,
        link: Option<&Arc<Link>>,
    ) -> Call {
        if self
            .left
            .get(client_id)
            .is_some_and(|left_ms| now_ms.saturating_sub(*left_ms) < limits::TERMINATION_GRACE_MS)
        {
            return Call::Late;
        }
        if let Some(client) = self.known.get_mut(client_id) {
            client.active_ms = now_ms;
            client.link = link.cloned();
            return Call::Since(client.first_ms);
        }
        if self.known.len() < limits::CLIENTS {
            self.known.insert(
                client_id.to_owned(),
                UnconfiguredClient {
                    group: group.to_owned(),
                    first_ms: now_ms,
                    active_ms: now_ms,
                    link: link.cloned(),
                },
            );
        }
        Call::First
    }

    /// Returns whether a client has called recently.
    pub(super) fn is_present(&self, client_id: &str) -> bool {
        self.known.contains_key(client_id)
    }

    /// Returns whether a client has called as a member of this group.
    pub(super) fn is_member(&self, client_id: &str, group: &str) -> bool {
        self.known.get(client_id).is_some_and(|client| client.group == group)
    }

    /// Removes a client that is now registered.
    pub(super) fn forget(&mut self, client_id: &str) {
        self.known.remove(client_id);
        self.left.remove(client_id);
    }

    /// Records any client's termination. Returns whether it was unconfigured.
    pub(super) fn terminate(&mut self, now_ms: i64, client_id: &str) -> bool {
        if self.left.len() < limits::CLIENTS {
            self.left.insert(client_id.to_owned(), now_ms);
        }
        self.known.remove(client_id).is_some()
    }

    /// Removes inactive clients, and returns those that closed their connection.
    ///
    /// The others may only be busy, so their leases are left to the broker's `clientGoneAfter`.
    pub(super) fn sweep(&mut self, now_ms: i64) -> Vec<DepartedClient> {
        self.left
            .retain(|_, left_ms| now_ms.saturating_sub(*left_ms) < limits::TERMINATION_GRACE_MS);
        self.known
            .extract_if(|_, client| {
                now_ms.saturating_sub(client.active_ms) >= limits::STREAMLESS_GRACE_MS
            })
            .filter(|(_, client)| {
                client.link.as_ref().is_some_and(|link| link.state() == LinkState::ClosedByPeer)
            })
            .map(|(client_id, _)| DepartedClient {
                client_id,
                forgotten: true,
                consumes: true,
                silent: false,
            })
            .collect()
    }

    /// Returns the ids of the clients that called recently.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.known.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unconfigured_client_is_remembered_while_it_calls() {
        let mut unconfigured = UnconfiguredClients::default();
        assert_eq!(unconfigured.record_activity(1_000, "c", "g", None), Call::First);
        assert_eq!(unconfigured.record_activity(11_000, "c", "g", None), Call::Since(1_000));
        unconfigured.sweep(11_000 + limits::STREAMLESS_GRACE_MS - 1);
        assert_eq!(unconfigured.names().collect::<Vec<_>>(), ["c"]);
        unconfigured.sweep(11_000 + limits::STREAMLESS_GRACE_MS);
        assert_eq!(
            unconfigured.record_activity(90_000, "c", "g", None),
            Call::First,
            "it came anew"
        );
        unconfigured.forget("c");
        assert_eq!(unconfigured.names().count(), 0);
    }

    #[test]
    fn a_call_in_flight_at_termination_is_not_a_sign_of_life() {
        let mut unconfigured = UnconfiguredClients::default();
        assert!(!unconfigured.terminate(1_000, "c"), "it was known");
        assert_eq!(unconfigured.record_activity(1_001, "c", "g", None), Call::Late);
        unconfigured.sweep(1_000 + limits::TERMINATION_GRACE_MS - 1);
        assert_eq!(
            unconfigured.record_activity(1_000 + limits::TERMINATION_GRACE_MS - 1, "c", "g", None),
            Call::Late
        );
        assert_eq!(
            unconfigured.record_activity(1_000 + limits::TERMINATION_GRACE_MS, "c", "g", None),
            Call::First,
            "the client is back"
        );
        assert!(unconfigured.terminate(8_000, "c"));
        unconfigured.forget("c");
        assert_eq!(
            unconfigured.record_activity(8_001, "c", "g", None),
            Call::First,
            "the client has sent settings since"
        );
        unconfigured.sweep(i64::MAX);
        assert!(unconfigured.left.is_empty());
    }

    #[test]
    fn capacity_is_never_exceeded() {
        let mut unconfigured = UnconfiguredClients::default();
        for n in 0..limits::CLIENTS + 10 {
            assert_eq!(unconfigured.record_activity(0, &n.to_string(), "g", None), Call::First);
            assert!(!unconfigured.terminate(0, &format!("left {n}")));
        }
        assert_eq!(unconfigured.names().count(), limits::CLIENTS);
        assert_eq!(unconfigured.left.len(), limits::CLIENTS);
        assert_eq!(unconfigured.record_activity(1, "7", "g", None), Call::Since(0));
    }
}

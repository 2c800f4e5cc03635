//! Tracks the topic lists that the members of a group subscribe to.
//!
//! With different lists, fewer members work on a topic than expected. That is reported.

use parking_lot::Mutex;

/// Maximum number of distinct lists tracked.
const LISTS_MAX: usize = 8;
/// Time for which a list stays in use after its last poll; longer than a poll waits.
const REMEMBERED_MS: i64 = 60_000;
/// Time for which a group counts as scaled after an autoscaler has asked about it.
const SCALED_MS: i64 = 600_000;
/// Clients tracked per list. With two, the list stays in use when one of them switches.
const CLIENTS_MAX: usize = 2;
/// Lists and client ids are truncated to this length.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Debug)]
struct ListUsage {
    list: String,
    /// The most recent clients with this list, and their poll times.
    clients: Vec<(String, i64)>,
}

#[derive(Debug, Default)]
struct State {
    seen: Vec<ListUsage>,
    differ: bool,
    /// The time of an autoscaler's last question.
    scaled_ms: Option<i64>,
}

impl ListUsage {
    fn note(&mut self, client: &str, now_ms: i64) {
        if let Some((_, at_ms)) = self.clients.iter_mut().find(|(known, _)| known == client) {
            *at_ms = now_ms;
            return;
        }
        if self.clients.len() >= CLIENTS_MAX
            && let Some(oldest) = (0..self.clients.len())
                .min_by_key(|at| self.clients.get(*at).map(|(_, at_ms)| *at_ms))
        {
            self.clients.swap_remove(oldest);
        }
        self.clients.push((client.to_owned(), now_ms));
    }
}

/// The topic lists that a group's members use.
#[derive(Debug, Default)]
pub(in crate::core) struct Subscriptions(Mutex<State>);

impl Subscriptions {
    /// Records a poll. If the lists start or stop differing, returns that state and the lists.
    pub(in crate::core) fn record(
        &self,
        now_ms: i64,
        client: &str,
        list: &str,
    ) -> Option<(bool, Vec<String>)> {
        let (client, list) = (truncate(client), truncate(list));
        let mut state = self.0.lock();
        let state = &mut *state;
        for seen in &mut state.seen {
            // A client that switches lists must not count twice.
            seen.clients.retain(|(known, at_ms)| {
                is_fresh(*at_ms, now_ms) && (known != client || seen.list == list)
            });
        }
        state.seen.retain(|seen| !seen.clients.is_empty() || seen.list == list);
        if let Some(seen) = state.seen.iter_mut().find(|seen| seen.list == list) {
            seen.note(client, now_ms);
        } else if state.seen.len() < LISTS_MAX {
            state.seen.push(ListUsage {
                list: list.to_owned(),
                clients: vec![(client.to_owned(), now_ms)],
            });
        }
        let differ = state.seen.len() > 1;
        if std::mem::replace(&mut state.differ, differ) == differ {
            return None;
        }
        Some((differ, state.seen.iter().map(|seen| seen.list.clone()).collect()))
    }

    /// Records an autoscaler's question.
    pub(in crate::core) fn note_scaler(&self, now_ms: i64) {
        self.0.lock().scaled_ms = Some(now_ms);
    }

    /// Returns whether an autoscaler has asked recently.
    pub(in crate::core) fn is_scaled(&self, now_ms: i64) -> bool {
        self.0.lock().scaled_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < SCALED_MS)
    }

    /// Returns the lists in use.
    pub(in crate::core) fn now(&self, now_ms: i64) -> Vec<String> {
        let fresh =
            |seen: &&ListUsage| seen.clients.iter().any(|(_, at_ms)| is_fresh(*at_ms, now_ms));
        self.0.lock().seen.iter().filter(fresh).map(|seen| seen.list.clone()).collect()
    }

    /// Returns the lists in use if there are several.
    pub(in crate::core) fn differing(&self, now_ms: i64) -> Vec<String> {
        let now = self.now(now_ms);
        if now.len() > 1 { now } else { Vec::new() }
    }
}

pub(super) fn is_fresh(at_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(at_ms) < REMEMBERED_MS
}

pub(super) fn truncate(text: &str) -> &str {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differ(lists: &[&str]) -> Option<(bool, Vec<String>)> {
        Some((lists.len() > 1, lists.iter().map(|list| (*list).to_owned()).collect()))
    }

    #[test]
    fn two_members_with_different_lists_are_news_once() {
        let group = Subscriptions::default();
        assert_eq!(group.record(0, "a", "A"), None);
        assert_eq!(group.record(1, "b", "A"), None);
        assert_eq!(group.record(2, "c", "B"), differ(&["A", "B"]));
        assert_eq!(group.record(3, "a", "A"), None);
        assert_eq!(group.record(4, "c", "B"), None);
        assert_eq!(group.record(59_999, "a", "A"), None);
        assert_eq!(group.now(60_003), ["A", "B"]);
        assert_eq!(group.now(60_004), ["A"], "c asks no more");
        assert_eq!(group.record(60_004, "a", "A"), differ(&["A"]), "alike again");
    }

    #[test]
    fn one_member_may_change_its_mind() {
        let group = Subscriptions::default();
        for (now, list) in ["A", "B", "C"].into_iter().enumerate() {
            assert_eq!(group.record(now as i64, "a", list), None);
        }
        assert_eq!(group.now(3), ["C"]);
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let group = Subscriptions::default();
        for n in 0..100 {
            group.record(0, &format!("client {n}"), &format!("{n}{}", "ü".repeat(10_000)));
        }
        let kept = group.now(0);
        assert_eq!(kept.len(), LISTS_MAX);
        assert!(kept.iter().all(|list| list.len() <= TEXT_BYTES_MAX));
    }
}

//! What the members of a group ask for: on a topic with which filter, and which topics they subscribe to at all. They share the messages,
//! so that whoever takes a message decides for all: with different filters each of them misses what another one passed over, and with
//! different topics fewer of them than one thinks work on a topic. Nobody is refused for it, but it is said.

use std::borrow::Cow;
use std::collections::HashMap;

use parking_lot::Mutex;

use super::filter::Filter;

/// Filters that are told apart; more differ all the same.
const FILTERS_MAX: usize = 8;
/// A filter counts for so long after the latest poll with it, milliseconds: longer than a poll waits.
const REMEMBERED_MS: i64 = 60_000;
/// Clients remembered of those that use one filter: when one of them changes its mind, the other still counts.
const CLIENTS_MAX: usize = 2;
/// Members of a group that are remembered; more are not counted.
const MEMBERS_MAX: usize = 1_024;
/// Bytes that are kept of a filter and of a client's name.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Debug)]
struct FilterUsage {
    filter: String,
    /// Who asked with it last, and when.
    clients: Vec<(String, i64)>,
}

#[derive(Debug, Default)]
struct State {
    seen: Vec<FilterUsage>,
    differ: bool,
    /// Clients that asked for messages, and when last. Only kept of a whole group.
    members: HashMap<String, i64>,
}

impl FilterUsage {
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

/// What members of a group ask with: filters on a topic, or lists of topics.
#[derive(Debug, Default)]
pub(in crate::core) struct Subscriptions(Mutex<State>);

impl Subscriptions {
    /// A client asks with a filter. Answers whether the group's filters differ, if that is news, and which there are.
    pub(super) fn record(
        &self,
        now_ms: i64,
        client: &str,
        filter: &str,
    ) -> Option<(bool, Vec<String>)> {
        let (client, filter) = (truncate(client), truncate(filter));
        let mut state = self.0.lock();
        let state = &mut *state;
        for seen in &mut state.seen {
            // A client that asks for something else now is not two clients.
            seen.clients.retain(|(known, at_ms)| {
                is_fresh(*at_ms, now_ms) && (known != client || seen.filter == filter)
            });
        }
        state.seen.retain(|seen| !seen.clients.is_empty() || seen.filter == filter);
        if let Some(seen) = state.seen.iter_mut().find(|seen| seen.filter == filter) {
            seen.note(client, now_ms);
        } else if state.seen.len() < FILTERS_MAX {
            state.seen.push(FilterUsage {
                filter: filter.to_owned(),
                clients: vec![(client.to_owned(), now_ms)],
            });
        }
        let differ = state.seen.len() > 1;
        if std::mem::replace(&mut state.differ, differ) == differ {
            return None;
        }
        Some((differ, state.seen.iter().map(|seen| seen.filter.clone()).collect()))
    }

    /// A client asks for messages.
    pub(super) fn note_member(&self, now_ms: i64, client: &str) {
        let client = truncate(client);
        let members = &mut self.0.lock().members;
        if let Some(at_ms) = members.get_mut(client) {
            *at_ms = now_ms;
            return;
        }
        if members.len() >= MEMBERS_MAX {
            members.retain(|_, at_ms| is_fresh(*at_ms, now_ms));
        }
        if members.len() < MEMBERS_MAX {
            members.insert(client.to_owned(), now_ms);
        }
    }

    /// Clients that asked for messages a moment ago, or earlier and are alive. Others are forgotten.
    pub(super) fn members(&self, now_ms: i64, alive: &dyn Fn(&str) -> bool) -> usize {
        let members = &mut self.0.lock().members;
        members.retain(|client, at_ms| is_fresh(*at_ms, now_ms) || alive(client));
        members.len()
    }

    /// The filters in use.
    fn now(&self, now_ms: i64) -> Vec<String> {
        let fresh =
            |seen: &&FilterUsage| seen.clients.iter().any(|(_, at_ms)| is_fresh(*at_ms, now_ms));
        self.0.lock().seen.iter().filter(fresh).map(|seen| seen.filter.clone()).collect()
    }

    /// What is in use, if it is not the same for all.
    pub(in crate::core) fn differing(&self, now_ms: i64) -> Vec<String> {
        let now = self.now(now_ms);
        if now.len() > 1 { now } else { Vec::new() }
    }
}

/// Equal for filters that take the same: the tags in their order, each once.
pub(super) fn text<'a>(filter: &Filter, expression: Option<&str>) -> Cow<'a, str> {
    match filter {
        Filter::All => "*".into(),
        Filter::Tags(tags) => {
            let mut tags: Vec<&str> = tags.iter().map(|(_, tag)| tag.as_str()).collect();
            tags.sort_unstable();
            tags.dedup();
            tags.join("||").into()
        }
        Filter::Sql(_) => format!("SQL92: {}", expression.unwrap_or_default().trim()).into(),
    }
}

fn is_fresh(at_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(at_ms) < REMEMBERED_MS
}

fn truncate(text: &str) -> &str {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differ(filters: &[&str]) -> Option<(bool, Vec<String>)> {
        Some((filters.len() > 1, filters.iter().map(|filter| (*filter).to_owned()).collect()))
    }

    #[test]
    fn two_members_with_different_filters_are_news_once() {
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
        for (now, filter) in ["A", "B", "C"].into_iter().enumerate() {
            assert_eq!(group.record(now as i64, "a", filter), None);
        }
        assert_eq!(group.now(3), ["C"]);
    }

    #[test]
    fn who_asked_a_moment_ago_is_a_member_and_later_whoever_is_alive() {
        let group = Subscriptions::default();
        group.note_member(0, "a");
        group.note_member(0, "b");
        group.note_member(50_000, "b");
        let nobody: &dyn Fn(&str) -> bool = &|_| false;
        let a: &dyn Fn(&str) -> bool = &|client| client == "a";
        assert_eq!(group.members(59_999, nobody), 2);
        assert_eq!(group.members(60_000, a), 2, "it works on what it got");
        assert_eq!(group.members(60_000, nobody), 1);
        assert_eq!(group.members(60_000, a), 1, "who was forgotten comes back by asking");
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let group = Subscriptions::default();
        for n in 0..100 {
            group.record(0, &format!("client {n}"), &format!("{n}{}", "ü".repeat(10_000)));
        }
        for n in 0..2 * MEMBERS_MAX {
            group.note_member(0, &format!("client {n}"));
        }
        assert_eq!(group.members(0, &|_| false), MEMBERS_MAX);
        let kept = group.now(0);
        assert_eq!(kept.len(), FILTERS_MAX);
        assert!(kept.iter().all(|filter| filter.len() <= TEXT_BYTES_MAX));
    }

    #[test]
    fn filters_that_take_the_same_are_the_same() {
        let of = |kind: &str, expression: &str| {
            text(&Filter::parse(Some(kind), Some(expression)).expect("parses"), Some(expression))
                .into_owned()
        };
        assert_eq!(of("TAG", " B || A||B"), of("TAG", "A||B"));
        assert_eq!(of("TAG", ""), of("SQL92", "*"));
        assert_ne!(of("TAG", "A"), of("TAG", "B"));
        assert_ne!(of("TAG", "a"), of("SQL92", "a = 1"));
    }
}

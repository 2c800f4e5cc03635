//! Tracks the filters and topic lists that the members of a group use.
//!
//! Members share messages, so one member's filter decides for all: with different filters, each
//! misses the messages that another skips. With different topic lists, fewer members work on a
//! topic than expected. Both cases are reported but not rejected.

use std::borrow::Cow;

use parking_lot::Mutex;

use super::filter::Filter;

/// Maximum number of distinct filters tracked.
const FILTERS_MAX: usize = 8;
/// Time for which a filter stays in use after its last poll; longer than a poll waits.
const REMEMBERED_MS: i64 = 60_000;
/// Time for which a group counts as scaled after an autoscaler has asked about it.
const SCALED_MS: i64 = 600_000;
/// Clients tracked per filter. With two, the filter stays in use when one of them switches.
const CLIENTS_MAX: usize = 2;
/// Filters and client ids are truncated to this length.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Debug)]
struct FilterUsage {
    filter: String,
    /// The most recent clients with this filter, and their poll times.
    clients: Vec<(String, i64)>,
}

#[derive(Debug, Default)]
struct State {
    seen: Vec<FilterUsage>,
    differ: bool,
    /// Whether a user has filtered from whom parts of the messages may be hidden.
    has_limited_reader: bool,
    /// The time of an autoscaler's last question. Used only in the group-wide instance.
    scaled_ms: Option<i64>,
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

/// The filters on one topic, or the topic lists, that a group's members use.
#[derive(Debug, Default)]
pub(in crate::core) struct Subscriptions(Mutex<State>);

impl Subscriptions {
    /// Records a poll. If the filters start or stop differing, returns that state and the filters.
    pub(in crate::core) fn record(
        &self,
        now_ms: i64,
        client: &str,
        filter: &str,
    ) -> Option<(bool, Vec<String>)> {
        let (client, filter) = (truncate(client), truncate(filter));
        let mut state = self.0.lock();
        let state = &mut *state;
        for seen in &mut state.seen {
            // A client that switches filters must not count twice.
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

    /// Records a filter whose text does not say what it matches.
    pub(in crate::core) fn note_limited_reader(&self) {
        self.0.lock().has_limited_reader = true;
    }

    /// Records an autoscaler's question.
    pub(in crate::core) fn note_scaler(&self, now_ms: i64) {
        self.0.lock().scaled_ms = Some(now_ms);
    }

    /// Returns whether an autoscaler has asked recently.
    pub(in crate::core) fn is_scaled(&self, now_ms: i64) -> bool {
        self.0.lock().scaled_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < SCALED_MS)
    }

    /// Returns the filters in use.
    pub(in crate::core) fn now(&self, now_ms: i64) -> Vec<String> {
        let fresh =
            |seen: &&FilterUsage| seen.clients.iter().any(|(_, at_ms)| is_fresh(*at_ms, now_ms));
        self.0.lock().seen.iter().filter(fresh).map(|seen| seen.filter.clone()).collect()
    }

    /// Returns the filter of the last polls, however old. In doubt, it matches every message.
    pub(in crate::core) fn latest(&self) -> Filter {
        let state = self.0.lock();
        let [FilterUsage { filter, .. }] = state.seen.as_slice() else { return Filter::All };
        // It may be truncated, at the start of a character.
        if filter.len() + 4 > TEXT_BYTES_MAX || state.has_limited_reader {
            return Filter::All;
        }
        let parsed = match filter.strip_prefix("SQL92: ") {
            Some(condition) => Filter::parse(Some("SQL92"), Some(condition)),
            None => Filter::parse(None, Some(filter)),
        };
        parsed.unwrap_or(Filter::All)
    }

    /// Returns the filters in use if there are several.
    pub(in crate::core) fn differing(&self, now_ms: i64) -> Vec<String> {
        let now = self.now(now_ms);
        if now.len() > 1 { now } else { Vec::new() }
    }
}

/// Returns a filter's canonical text, with tags sorted and deduplicated.
pub(in crate::core) fn text<'a>(filter: &Filter, expression: Option<&str>) -> Cow<'a, str> {
    match filter {
        Filter::All => "*".into(),
        Filter::Tags(tags) => {
            let mut tags: Vec<&str> = tags.iter().map(|(_, tag)| tag.as_str()).collect();
            tags.sort_unstable();
            tags.dedup();
            tags.join("||").into()
        }
        Filter::Sql(_) | Filter::LimitedSql(_) => {
            format!("SQL92: {}", expression.unwrap_or_default().trim()).into()
        }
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
    fn what_is_kept_is_bounded() {
        let group = Subscriptions::default();
        for n in 0..100 {
            group.record(0, &format!("client {n}"), &format!("{n}{}", "ü".repeat(10_000)));
        }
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

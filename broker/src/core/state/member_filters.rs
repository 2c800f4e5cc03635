//! The filters that the members of a group use on one topic.
//!
//! Members share their messages, so the group may skip only what none of them wants. Filters differ
//! in every rollout that changes one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::filter::Filter;
use super::subscriptions::{is_fresh, truncate};
use crate::error::BrokerError;
use crate::rows::filters::FilterRow;

/// The most filters that may be in use at once.
const FILTERS_MAX: usize = 64;
/// The time for which a filter stays in use after its last poll; longer than a poll waits.
const IN_USE_MS: i64 = 120_000;
/// The most clients that are remembered for one filter.
const CLIENTS_MAX: usize = 256;

#[derive(Debug)]
struct UsedFilter {
    filter: Arc<Filter>,
    /// See [`Filter::text`].
    text: String,
    polled_ms: i64,
    in_use_until_ms: i64,
    /// The clients whose latest poll had this filter.
    clients: BTreeSet<String>,
}

impl UsedFilter {
    /// Tags may come in any order, and one condition matches less for a limited reader.
    fn is(&self, filter: &Filter, text: &str) -> bool {
        self.text == text && (matches!(filter, Filter::Tags(_)) || *self.filter == *filter)
    }
}

/// Its lock may be taken under that of the ledger.
#[derive(Debug, Default)]
pub(in crate::core) struct MemberFilters {
    used: Mutex<Vec<UsedFilter>>,
    /// Whether the row is out of date. It changes under the lock of `used`, as the next one does.
    has_changed: AtomicBool,
    has_row: AtomicBool,
}

impl MemberFilters {
    /// Records a poll, and returns whether that has outdated the row.
    ///
    /// # Errors
    /// Too many other filters are in use.
    pub(in crate::core) fn record(
        &self,
        now_ms: i64,
        client: &str,
        filter: &Filter,
        text: &str,
    ) -> Result<bool, BrokerError> {
        let mut all = self.used.lock();
        let mut has_changed = false;
        if !all.iter().any(|used| used.is(filter, text)) {
            if all.len() >= FILTERS_MAX {
                all.retain(|used| used.in_use_until_ms > now_ms);
            }
            if all.len() >= FILTERS_MAX {
                return Err(BrokerError::IllegalFilter(format!(
                    "the group's members already use {FILTERS_MAX} filters on this topic; give \
                     each filter its own group"
                )));
            }
            all.push(UsedFilter {
                filter: Arc::new(filter.clone()),
                text: text.to_owned(),
                polled_ms: now_ms,
                in_use_until_ms: now_ms,
                clients: BTreeSet::new(),
            });
            has_changed = self.note_change(&all);
        }
        for used in all.iter_mut() {
            if !used.is(filter, text) {
                // The filter stays in use: workers on one host may share their name.
                used.clients.remove(client);
                continue;
            }
            used.polled_ms = now_ms;
            used.in_use_until_ms = now_ms.saturating_add(IN_USE_MS);
            if !used.clients.contains(client) {
                if used.clients.len() >= CLIENTS_MAX {
                    used.clients.pop_first();
                }
                used.clients.insert(client.to_owned());
            }
        }
        Ok(has_changed)
    }

    /// Returns the filters in use beside `own`, and forgets those that no member has any more.
    ///
    /// A member with a long job does not poll, so its filter also lasts while it `has_lease`.
    pub(in crate::core) fn others(
        &self,
        now_ms: i64,
        own: &Filter,
        mut has_lease: impl FnMut(&str) -> bool,
    ) -> Vec<Arc<Filter>> {
        let mut all = self.used.lock();
        if matches!(all.as_slice(), [only] if *only.filter == *own) {
            return Vec::new();
        }
        for used in all.iter_mut().filter(|used| used.in_use_until_ms <= now_ms) {
            if used.clients.iter().any(|client| has_lease(client)) {
                used.in_use_until_ms = now_ms.saturating_add(IN_USE_MS);
            }
        }
        let known = all.len();
        all.retain(|used| used.in_use_until_ms > now_ms);
        if all.len() < known {
            self.note_change(&all);
        }
        let others = all.iter().filter(|used| *used.filter != *own);
        others.map(|used| Arc::clone(&used.filter)).collect()
    }

    /// Returns whether a known filter, however old, matches a message. Without any, all match.
    pub(in crate::core) fn wants(&self, raw_properties: &str) -> bool {
        let all = self.used.lock();
        all.is_empty() || all.iter().any(|used| used.filter.matches(raw_properties))
    }

    /// Returns the texts of the filters with which members are polling, cut for a report.
    pub(in crate::core) fn now(&self, now_ms: i64) -> Vec<String> {
        let all = self.used.lock();
        let polled =
            all.iter().filter(|used| is_fresh(used.polled_ms, now_ms) && !used.clients.is_empty());
        polled.map(|used| truncate(&used.text).to_owned()).collect()
    }

    /// Notes that the set of filters is now `all`, and returns whether that outdates the row.
    #[cold]
    fn note_change(&self, all: &[UsedFilter]) -> bool {
        let has_changed = needs_row(all) || self.has_row();
        self.has_changed.store(has_changed, Ordering::Relaxed);
        has_changed
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    pub(in crate::core) fn has_row(&self) -> bool {
        self.has_row.load(Ordering::Relaxed)
    }

    /// Returns the filters that the caller must store, or `None` if it must delete the row.
    pub(super) fn take_rows(&self) -> Option<Vec<FilterRow>> {
        let all = self.used.lock();
        let has_row = needs_row(&all);
        self.has_changed.store(false, Ordering::Relaxed);
        self.has_row.store(has_row, Ordering::Relaxed);
        if has_row {
            Some(all.iter().map(|used| used.filter.row(&used.text)).collect())
        } else {
            None
        }
    }

    /// Puts stored filters in use. Each of the `clients` with leases may have any, until it polls.
    pub(super) fn restore(&self, now_ms: i64, topic: &str, rows: &[FilterRow], clients: &[String]) {
        let mut all = self.used.lock();
        self.has_row.store(true, Ordering::Relaxed);
        for row in rows.iter().take(FILTERS_MAX) {
            let filter = Filter::of_row(row, topic);
            let text = filter.text(row.expression.as_deref()).into_owned();
            all.push(UsedFilter {
                filter: Arc::new(filter),
                text,
                polled_ms: i64::MIN,
                in_use_until_ms: now_ms.saturating_add(IN_USE_MS),
                clients: clients.iter().take(CLIENTS_MAX).cloned().collect(),
            });
        }
    }
}

fn needs_row(all: &[UsedFilter]) -> bool {
    all.iter().any(|used| !matches!(*used.filter, Filter::All))
}

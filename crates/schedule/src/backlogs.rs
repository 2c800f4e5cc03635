//! Learns from the answers to pops how far the reading of each broker has come.
//!
//! Each broker delivers in the order of arrival, so its latest job tells how old the next can be.
//! Comparing those directly would cut a backlog that arrived slowly into tiny batches. A broker may
//! therefore lead for [`LEAD_MS`], and fast consumers read evenly filled brokers side by side.

use std::collections::{BTreeMap, VecDeque};

use crate::{Age, Cutoff, NO_KEY, Shortfall};

/// The time for which a broker may deliver jobs that overtake those of another.
const LEAD_MS: i64 = 1_000;
/// The deliveries of this time share one mark.
const MARK_MS: i64 = 100;
/// One pop in four prefers new jobs, so this many without one show that only retries are left.
const RETRY_POPS_MAX: u32 = 8;
/// After giving way this often to a broker from which no answer comes, the others go on.
const YIELDS_MAX: u32 = 10;

/// The brokers of a topic, for one reader. Times are steady, and arrivals are the brokers' dates.
#[derive(Debug, Default)]
pub struct Backlogs(BTreeMap<String, Backlog>);

#[derive(Debug, Default)]
struct Backlog {
    /// The deliveries of the last [`LEAD_MS`], and the one before.
    marks: VecDeque<Mark>,
    has_backlog: bool,
    retry_pops: u32,
    yields: u32,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    delivered_ms: i64,
    arrival_ms: i64,
}

/// A broker whose jobs go first.
#[derive(Debug, PartialEq, Eq)]
pub struct OlderBacklog {
    /// Its name.
    pub broker: String,
    /// The job that it has delivered last, which stands in for its offer.
    age: Age,
}

impl OlderBacklog {
    /// Limits a pop at another broker to retries, repeats, and jobs as old as this backlog.
    #[must_use]
    pub fn cutoff(&self) -> Cutoff {
        Cutoff { oldest: [(NO_KEY, self.age)].into(), ..Cutoff::default() }
    }
}

impl Backlogs {
    /// Records a delivery, with the latest arrival among its jobs that are no retries.
    pub fn deliver(&mut self, now: i64, broker: &str, arrival_ms: Option<i64>, rest: u64) {
        let state = self.0.entry(broker.to_owned()).or_default();
        state.yields = 0;
        let Some(arrival_ms) = arrival_ms else {
            state.retry_pops = state.retry_pops.saturating_add(1);
            state.has_backlog &= rest > 0 && state.retry_pops < RETRY_POPS_MAX;
            return;
        };
        state.retry_pops = 0;
        state.has_backlog = rest > 0;
        match state.marks.back_mut() {
            Some(mark) if now - mark.delivered_ms < MARK_MS => mark.arrival_ms = arrival_ms,
            _ => state.marks.push_back(Mark { delivered_ms: now, arrival_ms }),
        }
        while state.marks.get(1).is_some_and(|mark| now - mark.delivered_ms >= LEAD_MS) {
            state.marks.pop_front();
        }
    }

    /// Records that a broker had nothing, or has failed.
    pub fn end_backlog(&mut self, broker: &str) {
        if let Some(state) = self.0.get_mut(broker) {
            state.has_backlog = false;
        }
    }

    /// Records an empty pop at `broker`, which had the cutoff of `older`.
    pub fn record_empty(&mut self, broker: &str, older: Option<&OlderBacklog>, why: Shortfall) {
        // At a limit, an empty response says nothing about any backlog.
        if why != Shortfall::Nothing {
            return;
        }
        let Some(older) = older else { return self.end_backlog(broker) };
        if let Some(state) = self.0.get_mut(&older.broker) {
            state.yields = state.yields.saturating_add(1);
            state.has_backlog &= state.yields < YIELDS_MAX;
        }
    }

    /// Returns whether the latest pop at a broker has left new jobs there.
    #[must_use]
    pub fn has_backlog(&self, broker: &str) -> bool {
        self.0.get(broker).is_some_and(|state| state.has_backlog)
    }

    /// Returns the oldest backlog, if `broker` has been ahead of it for a second.
    #[must_use]
    pub fn older_than(&self, now: i64, broker: &str) -> Option<OlderBacklog> {
        let marks = &self.0.get(broker)?.marks;
        let earlier = marks.iter().rfind(|mark| now - mark.delivered_ms >= LEAD_MS)?;
        // After a reset the latest job is the older one, and no broker may wait for itself.
        let own_ms = earlier.arrival_ms.min(marks.back()?.arrival_ms);
        let others = self.0.iter().filter(|(_, state)| state.has_backlog);
        let (since_ms, name) =
            others.filter_map(|(name, it)| Some((it.marks.back()?.arrival_ms, name))).min()?;
        let age = Age { since_ms, ..Age::default() };
        let is_ahead = Age { since_ms: own_ms, ..age }.must_follow(age, false);
        is_ahead.then(|| OlderBacklog { broker: name.clone(), age })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skewed() -> Backlogs {
        let mut backlogs = Backlogs::default();
        backlogs.deliver(0, "old", Some(5_000), 9);
        backlogs.deliver(0, "new", Some(60_000), 0);
        assert_eq!(backlogs.older_than(LEAD_MS - 1, "new"), None);
        assert_eq!(backlogs.older_than(LEAD_MS, "new").map(|it| it.age.since_ms), Some(5_000));
        backlogs
    }

    #[test]
    fn a_fast_reader_of_an_even_backlog_never_gives_way_however_slowly_it_arrived() {
        let mut backlogs = Backlogs::default();
        for now in 0..5_000 {
            for (broker, lag_ms) in [("a", 0), ("b", 800)] {
                assert_eq!(backlogs.older_than(now, broker), None);
                backlogs.deliver(now, broker, Some((now - lag_ms) * 3_600_000), 9);
            }
        }
        assert!(backlogs.0["a"].marks.len() <= 12);
    }

    #[test]
    fn endless_retries_keep_no_other_broker_waiting() {
        let mut backlogs = skewed();
        for _ in 0..RETRY_POPS_MAX {
            backlogs.deliver(LEAD_MS, "old", None, 9);
        }
        assert_eq!(backlogs.older_than(LEAD_MS, "new"), None);
    }

    #[test]
    fn a_reset_turns_the_order_around() {
        let mut backlogs = skewed();
        backlogs.deliver(LEAD_MS, "new", Some(0), 9);
        assert_eq!(backlogs.older_than(LEAD_MS, "new"), None);
        assert!(backlogs.older_than(LEAD_MS, "old").is_some());
    }
}

//! What memory has of one queue's schedules: their names, and when each has work. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use waybill_protocol::internal::schedules::{Definition, Owner};

use super::plan::CORRECTION_MS;
use super::rooms::Rooms;
use super::workers::{LIST_GAP_MS, Workers};
use crate::rows::schedule::Role;

/// The time from a worker's list that differs until it wins, unless another confirms the schedule.
///
/// Workers send their lists every minute, so each one that still has the schedule has two chances.
const DOUBT_MS: i64 = 150_000;
/// The longest pause between two tries of a schedule that cannot send its job.
const RETRY_MS_MAX: i64 = 30_000;

/// The facts about a row that memory keeps.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) wake_ms: Option<i64>,
    pub(crate) bytes: usize,
    pub(crate) owner: Owner,
    pub(crate) paused: bool,
    /// The number of the write that made it.
    pub(crate) write: u64,
}

/// Why a schedule is late.
struct Failure {
    due_ms: i64,
    text: Arc<str>,
}

/// A schedule in code that the latest lists of workers lack, or define otherwise.
struct Doubt {
    /// The lease times of the first and of the latest of those lists.
    since_ms: i64,
    latest_ms: i64,
    /// One of them was a worker's first, or they have gone on while nobody confirmed the schedule.
    is_firm: bool,
    replacement: Option<Definition>,
}

impl Doubt {
    /// The last list before an outage or a pool at zero may happen to be that of an old worker.
    fn has_lapsed(&self, now_ms: i64) -> bool {
        !self.is_firm && self.latest_ms + LIST_GAP_MS < now_ms
    }
}

/// The numbers of planned times, by what became of them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Outcomes {
    pub(crate) sent: u64,
    /// An unfinished job had the unique key.
    pub(crate) overlapped: u64,
    /// The job was cancelled for lack of a worker. The skipped times of an outage count as one.
    pub(crate) missed: u64,
}

/// The schedules of one queue.
#[derive(Default)]
pub(crate) struct Index {
    pub(crate) role: Option<Role>,
    /// Whether this broker is about to become the home, or is sending the schedules to another.
    pub(crate) is_changing_role: bool,
    /// The other broker that was last known as the home.
    pub(crate) elsewhere: Option<String>,
    /// Whether another broker is the home too, and this one has to give way.
    pub(crate) has_twin: bool,
    pub(crate) outcomes: Outcomes,
    pub(crate) workers: Workers,
    pub(crate) rooms: Rooms,
    entries: BTreeMap<Arc<str>, Entry>,
    agenda: BTreeSet<(i64, Arc<str>)>,
    /// The schedules of code and of the operator.
    declared: BTreeSet<Arc<str>>,
    failures: BTreeMap<Arc<str>, Failure>,
    doubts: BTreeMap<String, Doubt>,
    bytes: usize,
    paused: usize,
    /// The latest date that the clock has shown since it last went back.
    latest_date_ms: i64,
}

impl Index {
    pub(crate) fn is_home(&self) -> bool {
        matches!(self.role, Some(Role::Home { .. }))
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn paused(&self) -> usize {
        self.paused
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, name: &str) -> Option<Entry> {
        self.entries.get(name).copied()
    }

    /// Returns up to `max` names in order.
    pub(crate) fn names(&self, after: Option<&str>, max: usize) -> Vec<Arc<str>> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.entries.range::<str, _>((start, Bound::Unbounded));
        entries.take(max).map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Returns the names of the schedules that code or the operator owns.
    pub(crate) fn declared_by(&self, owner: Owner) -> Vec<Arc<str>> {
        let is_owned = |name: &&Arc<str>| self.get(name).is_some_and(|entry| entry.owner == owner);
        self.declared.iter().filter(is_owned).cloned().collect()
    }

    /// Records a row. An earlier failure no longer applies to it.
    pub(super) fn insert(&mut self, name: &str, entry: Entry) {
        let name = self.take(name).unwrap_or_else(|| name.into());
        self.agenda.extend(entry.wake_ms.map(|ms| (ms, Arc::clone(&name))));
        if entry.owner != Owner::Api {
            self.declared.insert(Arc::clone(&name));
        }
        self.bytes += entry.bytes;
        self.paused += usize::from(entry.paused);
        self.entries.insert(name, entry);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.take(name);
        self.doubts.remove(name);
        self.workers.forget(name);
    }

    fn take(&mut self, name: &str) -> Option<Arc<str>> {
        let (name, entry) = self.entries.remove_entry(name)?;
        if let Some(ms) = entry.wake_ms {
            self.agenda.remove(&(ms, Arc::clone(&name)));
        }
        self.declared.remove(&name);
        self.failures.remove(&name);
        self.bytes -= entry.bytes;
        self.paused -= usize::from(entry.paused);
        Some(name)
    }

    /// Returns the first time at which a schedule has work.
    pub(crate) fn wake_ms(&self) -> Option<i64> {
        self.agenda.first().map(|(ms, _)| *ms)
    }

    /// Returns up to `max` schedules that have work, the most overdue first.
    pub(crate) fn due(&self, now_ms: i64, max: usize) -> Vec<Arc<str>> {
        let due = self.agenda.iter().take_while(|(ms, _)| *ms <= now_ms);
        due.take(max).map(|(_, name)| Arc::clone(name)).collect()
    }

    /// Gives every schedule work if the clock has gone back, so that each finds its next time again.
    pub(crate) fn follow_clock(&mut self, now_ms: i64) {
        if now_ms >= self.latest_date_ms - CORRECTION_MS {
            self.latest_date_ms = self.latest_date_ms.max(now_ms);
            return;
        }
        self.latest_date_ms = now_ms;
        for name in self.names(None, usize::MAX) {
            if let Some(entry) = self.get(&name) {
                self.insert(&name, Entry { wake_ms: Some(now_ms), ..entry });
            }
        }
    }

    /// Puts off a schedule that cannot do its work. Returns whether it was on time before.
    pub(crate) fn fail(&mut self, name: &str, text: &Arc<str>, now_ms: i64) -> bool {
        let Some(entry) = self.get(name) else { return false };
        let earlier_ms = self.failures.get(name).map(|failure| failure.due_ms);
        let due_ms = earlier_ms.or(entry.wake_ms).unwrap_or(now_ms);
        let pause_ms = ((now_ms - due_ms) / 4).clamp(1_000, RETRY_MS_MAX);
        self.insert(name, Entry { wake_ms: Some(now_ms + pause_ms), ..entry });
        self.failures.insert(name.into(), Failure { due_ms, text: Arc::clone(text) });
        earlier_ms.is_none()
    }

    pub(crate) fn error(&self, name: &str) -> Option<String> {
        self.failures.get(name).map(|failure| failure.text.to_string())
    }

    /// Returns the time for which the latest schedule is overdue.
    pub(crate) fn late_ms(&self, now_ms: i64) -> i64 {
        let failed = self.failures.values().map(|failure| failure.due_ms);
        failed.chain(self.wake_ms()).min().map_or(0, |due_ms| (now_ms - due_ms).max(0))
    }

    /// Records that a worker's list lacks a schedule, or has another definition for it.
    pub(crate) fn doubt(
        &mut self,
        name: &str,
        replacement: Option<Definition>,
        is_start: bool,
        now_ms: i64,
    ) {
        if self.doubts.get(name).is_some_and(|doubt| doubt.has_lapsed(now_ms)) {
            self.doubts.remove(name);
        }
        let new = Doubt { since_ms: now_ms, latest_ms: now_ms, is_firm: false, replacement: None };
        let doubt = self.doubts.entry(name.to_owned()).or_insert(new);
        doubt.latest_ms = now_ms;
        doubt.is_firm |= is_start || doubt.since_ms + LIST_GAP_MS < now_ms;
        doubt.replacement = replacement.or(doubt.replacement.take());
    }

    /// Records that a worker still has a schedule as it is.
    pub(crate) fn confirm(&mut self, name: &str, worker: &str, now_ms: i64) {
        self.doubts.remove(name);
        if self.entries.contains_key(name) {
            self.workers.hold(name, worker, now_ms);
        }
    }

    /// Returns whether the last worker of a schedule is gone, and the newer ones lack it.
    pub(crate) fn is_abandoned(&self, name: &str, now_ms: i64) -> bool {
        let is_firm = self.doubts.get(name).is_some_and(|doubt| doubt.is_firm);
        // After a restart, the workers that have it may not have repeated their lists yet.
        if !self.workers.is_known(name) {
            return is_firm;
        }
        !self.workers.is_held(name, now_ms) && (is_firm || self.workers.has_any(now_ms))
    }

    /// Returns the schedules that no worker has confirmed in time, with their replacements.
    pub(crate) fn outdated(&self, now_ms: i64) -> Vec<(String, Option<Definition>)> {
        let ended = self
            .doubts
            .iter()
            .filter(|(_, doubt)| doubt.is_firm && doubt.since_ms + DOUBT_MS <= now_ms);
        ended.map(|(name, doubt)| (name.clone(), doubt.replacement.clone())).collect()
    }
}

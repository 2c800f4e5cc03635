//! Keeps leases from expiring while their holders cannot extend them.
//!
//! An outage is any time in which the broker accepts no extension: it is down, its process stands
//! still, or its store rejects or delays writes. Leases that were live when it began keep the
//! time that they had left, and get at least a grace period from its end.
//!
//! Pausing the lease clock instead would leave it behind the date for good, and remoting clients
//! compare the times in receipt handles with their own clock.

use tracing::warn;

use super::Settler;
use super::write_watch::{BLOCKED_MS, WriteDelay};
use crate::core::ledger::{Lease, LeaseChange, LeaseEvent, Ledger, LedgerChange};
use crate::core::state::group_topic::{GroupTopic, lock_all};
use crate::core::state::record::record_changes;
use crate::core::workers::{Interruption, Outage, deadline};
use crate::rows::lease::CHANGE_BYTES_MAX;
use waybill_store::{Admit, Batch};

/// The interval at which the time is saved while long jobs run.
const SAVE_INTERVAL_MS: i64 = 10_000;
/// The saved time lags by this, because a crash may still swallow the latest deliveries.
const RESPONSE_MS: i64 = 3_000;
/// The largest batch of prolonged leases. Every object store accepts a put of this size.
const BATCH_BYTES_MAX: usize = 10 << 20;

/// The state between two calls of [`Settler::watch_outage`], in lease time.
#[derive(Debug, Default)]
pub(crate) struct OutageWatch {
    rejected_since_ms: Option<i64>,
    outage_since_ms: Option<i64>,
    /// The time of the previous pass during this outage.
    passed_ms: Option<i64>,
    checked_ms: i64,
}

/// One pass over the leases, during an outage or at its end.
#[derive(Debug)]
struct Pass {
    outage: Outage,
    /// During an outage, rows would pile up, so only its end writes them.
    is_over: bool,
    /// A crash may have swallowed the deliveries after this time.
    saved_ms: Option<i64>,
}

impl Pass {
    /// Returns the events for the leases that were live when the outage began.
    fn events(&self, ledger: &Ledger, now_ms: i64) -> Vec<LeaseChange> {
        let mut events = Vec::new();
        for (delivery, lease) in ledger.expiring(self.outage.since_ms, i64::MAX) {
            let mut deadline_ms = deadline(Interruption::Outage(self.outage), Some(lease), now_ms);
            if self.is_over && self.outage.passed_ms.is_some() {
                // An earlier pass may have set the present deadline, in memory only.
                deadline_ms.get_or_insert(lease.deadline_ms());
            }
            events.extend(deadline_ms.map(|ms| LeaseChange::outage(delivery, ms, now_ms)));
            if self.saved_ms.is_some_and(|saved_ms| lease.pop_time_ms > saved_ms) {
                events.push(LeaseChange::new(delivery, 0, LeaseEvent::Crash));
            }
        }
        events
    }
}

impl Settler {
    /// Gives a grace period to the leases that were live when the log was last served.
    pub(in crate::core) fn prolong_restored_leases(&self) {
        let clock = &self.state.lease_clock;
        let since_ms = clock.served_ms.min(self.state.now());
        let outage = Outage { since_ms, passed_ms: None, hidden_ms: clock.behind_ms };
        self.prolong_leases(&Pass { outage, is_over: true, saved_ms: Some(clock.saved_ms) });
    }

    /// Keeps leases alive through an outage of the running broker.
    pub(crate) fn watch_outage(&self, watch: &mut OutageWatch, delay: WriteDelay) {
        let now = self.state.now();
        if self.state.store.admit(Admit::State).is_ok() {
            watch.rejected_since_ms = None;
        } else {
            watch.rejected_since_ms.get_or_insert(now);
        }
        let stalled_for = self.state.store.object_stats().unwrap_or_default().stalled_for;
        let stalled_ms = i64::try_from(stalled_for.as_millis()).unwrap_or(i64::MAX);
        let mut blocked_ms = stalled_ms.max(now - watch.rejected_since_ms.unwrap_or(now));
        if delay.is_hanging() {
            blocked_ms = blocked_ms.max(delay.pending_ms);
        }
        *self.write_delay.lock() = delay;
        self.excuse_slow_writes(delay);
        if let Some(pause) = self.state.lease_clock.wind_unless_stopped() {
            warn!(gap_ms = pause.end - pause.start, "the broker stood still; leases get more time");
            watch.outage_since_ms.get_or_insert(pause.start);
        }
        if blocked_ms >= BLOCKED_MS {
            watch.outage_since_ms.get_or_insert(now - blocked_ms);
        }
        let Some(since_ms) = watch.outage_since_ms else {
            self.record_service(watch, now);
            return;
        };
        // Reports may have been lost, so the stall timeout begins anew.
        self.stalls.lock().clear();
        let is_over = blocked_ms < BLOCKED_MS && watch.rejected_since_ms.is_none();
        let outage = Outage { since_ms, passed_ms: watch.passed_ms, hidden_ms: 0 };
        watch.passed_ms = Some(self.prolong_leases(&Pass { outage, is_over, saved_ms: None }));
        if is_over {
            *watch = OutageWatch::default();
            self.state.workers.lock().offer_leases_again();
        }
    }

    /// Saves the time while a long job runs, so that a start after a crash knows the time it had left.
    fn record_service(&self, watch: &mut OutageWatch, now_ms: i64) {
        if now_ms - watch.checked_ms < SAVE_INTERVAL_MS {
            return;
        }
        watch.checked_ms = now_ms;
        // The row of a recent delivery has a recent time itself.
        let is_old = |lease: &Lease| now_ms - lease.pop_time_ms >= SAVE_INTERVAL_MS;
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        let mut ledgers = group_topics.iter().filter_map(|it| it.open_ledger());
        // Sidecars avoid a slow broker, and only a write can show that it has recovered.
        if self.extra_wait_ms().is_some()
            || ledgers
                .any(|ledger| ledger.expiring(now_ms, i64::MAX).any(|(_, lease)| is_old(lease)))
        {
            self.state.save_served_time(now_ms - RESPONSE_MS);
        }
    }

    /// Prolongs the leases that were live when an outage began, and were not redelivered. Returns
    /// the time up to which the outage is made up for.
    fn prolong_leases(&self, pass: &Pass) -> i64 {
        let mut group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        group_topics.sort_by_key(|group_topic| (group_topic.group, group_topic.topic));
        // A clock that has stopped catches up here, so no ledger sees the time before its grace.
        let mut slots = lock_all(&group_topics);
        self.state.lease_clock.catch_up();
        let now = self.state.now();
        // A full disk keeps its last space for acks.
        let has_space = self.state.store.admit(Admit::Append).is_ok();
        let mut prolonged = Vec::new();
        for (group_topic, slot) in group_topics.iter().zip(&mut slots) {
            if slot.closed {
                continue;
            }
            let (events, mut changes) = (pass.events(&slot.ledger, now), Vec::new());
            slot.ledger.change_many(now, &events, &mut changes);
            if pass.is_over && has_space {
                prolonged.push((&**group_topic, changes));
            }
        }
        self.save_prolonged(&prolonged, now - 1);
        now
    }

    /// Saves prolonged leases in one batch with the end of their outage. Otherwise a crash between
    /// the two would add the outage a second time.
    ///
    /// Leases that do not fit go first, so that a crash can make them longer, but never shorter.
    fn save_prolonged(&self, prolonged: &[(&GroupTopic, Vec<LedgerChange>)], served_ms: i64) {
        let bytes_max = self.state.payload_bytes_max().min(BATCH_BYTES_MAX) as u64;
        let (mut batch, mut bytes) = (Batch::new(), 0);
        for (group_topic, changes) in prolonged {
            self.note_last_attempts(group_topic, changes);
            for change in changes.chunks(1) {
                if bytes + CHANGE_BYTES_MAX > bytes_max {
                    drop(self.state.store.submit(std::mem::take(&mut batch)));
                    bytes = 0;
                }
                record_changes(&mut batch, group_topic.group, group_topic.topic, change);
                bytes += CHANGE_BYTES_MAX;
            }
        }
        if !batch.is_empty() {
            self.state.record_served_time(&mut batch, served_ms);
            // No need to wait: without this batch, the next start prolongs the same leases.
            drop(self.state.store.submit(batch));
        }
    }
}

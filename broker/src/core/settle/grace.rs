//! Keeps leases from expiring while their holders cannot extend them.
//!
//! An outage is any time in which the broker accepts no extension: it is down, its process stands
//! still, or its store rejects or delays writes. Leases that were live when it began get a grace
//! period from its end.
//!
//! Pausing the lease clock instead would leave it behind the date for good, and remoting clients
//! compare the times in receipt handles with their own clock.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use super::Settler;
use crate::core::ledger::Lease;
use crate::core::state::group_topic::lock_all;
use waybill_store::Admit;

/// The interval between calls of [`Settler::watch_outage`].
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Time for a sidecar to find the broker again and renew a lease, or for the next one to adopt it.
const MANAGED_GRACE_MS: i64 = 30_000;
/// Time for a consumer to repeat its own extension or ack.
const PLAIN_GRACE_MS: i64 = 5_000;
/// Deadlines are rounded up to this, so that most passes during an outage change nothing.
const STEP_MS: i64 = 1_000;
/// Writes that are rejected or delayed for this long are an outage.
const BLOCKED_MS: i64 = 2_000;

/// gRPC's longest pause between two tries to connect, with its jitter.
const RECONNECT_PAUSE_MAX_MS: i64 = 144_000;
/// Time for a client that has reconnected to make a call, and for its sidecar to adopt its leases.
const RESUME_MS: i64 = 10_000;

/// The state between two calls of [`Settler::watch_outage`], in lease time.
#[derive(Debug, Default)]
pub(crate) struct OutageWatch {
    rejected_since_ms: Option<i64>,
    outage_since_ms: Option<i64>,
}

impl Settler {
    /// Gives a grace period to the leases that were live when the log was last served.
    pub(in crate::core) fn prolong_restored_leases(&self) {
        let (served_ms, saved_ms) =
            (self.state.lease_clock.served_ms, self.state.lease_clock.saved_ms);
        // A date that has gone back hides the outage, so the step stands in for its length.
        let hidden_ms = self.state.lease_clock.behind_ms;
        self.amend_leases(served_ms.min(self.state.now()), hidden_ms, true, |lease| {
            // A crash may have swallowed the response. The next change counts the attempt again.
            let may_be_undelivered =
                lease.pop_time_ms > saved_ms && is_managed(lease) && !lease.is_adoptable();
            lease.uncounted |= may_be_undelivered;
        });
    }

    /// Prolongs the restored leases of clients that must reconnect to their sidecar. Returns the
    /// time by which they have done so.
    pub(crate) fn prolong_for_reconnects(&self, clients: &[Arc<str>]) -> i64 {
        let (now, holders) = (self.state.now(), self.state.holders.numbers(clients));
        let served_ms = self.state.lease_clock.served_ms.min(now);
        // gRPC's pauses grow by 1.6 with a jitter of a fifth, so each is below 3/4 of those before.
        let pause_ms = ((now - served_ms) / 4 * 3).min(RECONNECT_PAUSE_MAX_MS);
        let until_ms = now + pause_ms + RESUME_MS;
        if pause_ms + RESUME_MS > MANAGED_GRACE_MS && !holders.is_empty() {
            self.amend_leases(served_ms, 0, true, |lease| {
                if is_managed(lease) && holders.contains(&lease.holder) {
                    // The lease outlasts the wait, so that a dead holder's is released as such.
                    let least_ms = until_ms + PLAIN_GRACE_MS - lease.pop_time_ms;
                    lease.invisible_ms = lease.invisible_ms.max(least_ms);
                }
            });
            return until_ms;
        }
        now
    }

    /// Keeps leases alive through an outage of the running broker. Returns true at its end.
    pub(crate) fn watch_outage(&self, watch: &mut OutageWatch) -> bool {
        let now = self.state.now();
        if self.state.store.admit(Admit::State).is_ok() {
            watch.rejected_since_ms = None;
        } else {
            watch.rejected_since_ms.get_or_insert(now);
        }
        let stalled_for = self.state.store.object_stats().unwrap_or_default().stalled_for;
        let stalled_ms = i64::try_from(stalled_for.as_millis()).unwrap_or(i64::MAX);
        let blocked_ms = stalled_ms.max(now - watch.rejected_since_ms.unwrap_or(now));
        if let Some(pause) = self.state.lease_clock.wind_unless_stopped() {
            warn!(gap_ms = pause.end - pause.start, "the broker stood still; leases get more time");
            watch.outage_since_ms.get_or_insert(pause.start);
        }
        if blocked_ms >= BLOCKED_MS {
            watch.outage_since_ms.get_or_insert(now - blocked_ms);
        }
        let Some(since_ms) = watch.outage_since_ms else { return false };
        let is_over = blocked_ms < BLOCKED_MS && watch.rejected_since_ms.is_none();
        self.amend_leases(since_ms, 0, is_over, |_| {});
        if is_over {
            watch.outage_since_ms = None;
        }
        is_over
    }

    /// Prolongs and amends the leases that were live at `since_ms` and were not redelivered.
    ///
    /// During an outage, rows would pile up, so only the call that ends it is `durable`.
    fn amend_leases(
        &self,
        since_ms: i64,
        hidden_ms: i64,
        durable: bool,
        amend: impl Fn(&mut Lease),
    ) {
        let mut group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        group_topics.sort_by_key(|group_topic| (group_topic.group, group_topic.topic));
        // A clock that has stopped catches up here, so no ledger sees the time before its grace.
        let mut slots = lock_all(&group_topics);
        self.state.lease_clock.catch_up();
        let now = self.state.now();
        let from_ms = (now / STEP_MS + 1) * STEP_MS;
        // A quick restart must not hold back what is about to be redelivered.
        let added_max_ms = (now - since_ms).max(hidden_ms).saturating_mul(2);
        let amended = |before: &Lease| {
            let grace_ms = if is_managed(before) { MANAGED_GRACE_MS } else { PLAIN_GRACE_MS };
            let least_ms = from_ms + grace_ms;
            let mut lease = *before;
            lease.invisible_ms += (least_ms - before.deadline_ms()).clamp(0, added_max_ms);
            amend(&mut lease);
            // An earlier pass may have set this very deadline, in memory only.
            let may_be_unsaved = durable && before.deadline_ms() == least_ms;
            (lease != *before || may_be_unsaved).then_some(lease)
        };
        // A full disk keeps its last space for acks.
        let has_space = self.state.store.admit(Admit::Append).is_ok();
        for (group_topic, slot) in group_topics.iter().zip(&mut slots) {
            if slot.closed {
                continue;
            }
            let changes = slot.ledger.amend_leased(since_ms, amended);
            if durable && has_space {
                // No need to wait: without these rows, the next start prolongs the same leases.
                drop(self.submit_if_any(group_topic, &changes));
            }
        }
    }
}

/// Returns whether a sidecar has chosen the lease's duration, and looks after it.
fn is_managed(lease: &Lease) -> bool {
    let is_as_delivered = lease.holder != 0 && lease.changes == 0;
    !lease.client_chose_duration && (lease.is_adoptable() || is_as_delivered)
}

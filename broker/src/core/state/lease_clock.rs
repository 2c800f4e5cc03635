//! The lease clock: monotonic time that ignores wall-clock jumps and continues across restarts.
//!
//! The clock starts at wall time, so lease times read as dates, but it then runs independently. A
//! restart within the same boot resumes it exactly. After a reboot or a move to another machine,
//! the wall clock is the only measure of the downtime.
//!
//! A running broker winds the clock, and it stops soon after the last winding. So a process that
//! was frozen sees no lease expire before [`crate::core::settle::grace`] has prolonged it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use waybill_ops::clock::Clock;

use super::State;
use crate::rows::meta::{LEASE_CLOCK, LeaseClockRow};
use waybill_store::{Admit, Batch, Keyspace, Store, StoreError};

/// Drift against the wall clock, in milliseconds, at which the row is rewritten.
const DRIFT_MS: i64 = 200;
/// The time for which the clock runs after a winding.
const WOUND_MS: i64 = 3_000;

/// Steady time plus an offset that is fixed at startup.
pub(in crate::core) struct LeaseClock {
    clock: Arc<dyn Clock>,
    anchor_ms: i64,
    /// The lease time at which the clock stops; `i64::MAX` until it is first wound.
    stops_ms: AtomicI64,
    /// The lease times at which the latest standstill has stopped the clock, and has ended.
    stopped_ms: AtomicI64,
    resumed_ms: AtomicI64,
    /// The latest lease time at which the log is known to have been served, before this start.
    pub(in crate::core) served_ms: i64,
    /// The lease time at which the clock was last saved before this start, as at a clean stop.
    pub(in crate::core) saved_ms: i64,
    /// The time by which the date of a new boot was behind `served_ms` at this start.
    pub(in crate::core) behind_ms: i64,
    written: Mutex<Option<LeaseClockRow>>,
}

impl LeaseClock {
    /// Resumes the clock from the store.
    ///
    /// `latest_ms` is the latest time in any lease or reset. `idle` means that there are no leases.
    pub(in crate::core) fn restore(
        clock: Arc<dyn Clock>,
        store: &Store,
        latest_ms: i64,
        idle: bool,
    ) -> Result<Self, StoreError> {
        let row = store.get(Keyspace::Meta, LEASE_CLOCK)?;
        // An unreadable row comes from a later version; fall back to the wall clock.
        let row: Option<LeaseClockRow> = row.and_then(|row| serde_json::from_slice(&row).ok());
        let stamp = store.object_stats().map(|stats| stats.inherited_time_ms).filter(|ms| *ms > 0);
        let inherited_ms = stamp.zip(row.as_ref()).map(|(ms, row)| ms.saturating_add(row.ahead_ms));
        let saved_ms = row.as_ref().map_or(0, |row| row.seen_ms);
        let served_ms = latest_ms.max(saved_ms).max(inherited_ms.unwrap_or(0));
        // Another machine's date may be behind the previous owner's.
        let is_same_boot =
            row.as_ref().is_some_and(|row| !row.boot.is_empty() && row.boot == clock.boot());
        let latest_ms = latest_ms.max(inherited_ms.filter(|_| !is_same_boot).unwrap_or(0));
        let behind_ms = row.as_ref().filter(|_| !is_same_boot).map_or(0, |row| {
            served_ms.saturating_sub(clock.wall_ms().saturating_add(row.ahead_ms)).max(0)
        });
        let anchor_ms = anchor(&*clock, row.as_ref(), latest_ms, idle);
        let stops_ms = AtomicI64::new(i64::MAX);
        Ok(Self {
            clock,
            anchor_ms,
            stops_ms,
            stopped_ms: AtomicI64::new(i64::MIN),
            resumed_ms: AtomicI64::new(i64::MIN),
            served_ms,
            saved_ms,
            behind_ms,
            written: Mutex::new(row),
        })
    }

    pub(in crate::core) fn now(&self) -> i64 {
        self.elapsed().min(self.stops_ms.load(Ordering::Relaxed))
    }

    /// Returns the lease time as if the clock never stopped.
    fn elapsed(&self) -> i64 {
        self.clock.steady_ms().saturating_add(self.anchor_ms)
    }

    /// Winds the clock. If it has already stopped, returns the time since the last winding instead.
    pub(in crate::core) fn wind_unless_stopped(&self) -> Option<Range<i64>> {
        let (now, stops_ms) = (self.elapsed(), self.stops_ms.load(Ordering::Relaxed));
        if now > stops_ms {
            return Some(stops_ms - WOUND_MS..now);
        }
        if !self.clock.is_manual() {
            self.stops_ms.store(now.saturating_add(WOUND_MS), Ordering::Relaxed);
        }
        None
    }

    /// Lets a clock that has stopped jump to the present.
    pub(in crate::core) fn catch_up(&self) {
        let (now, stops_ms) = (self.elapsed(), self.stops_ms.load(Ordering::SeqCst));
        if now > stops_ms {
            self.stopped_ms.store(stops_ms, Ordering::SeqCst);
            self.resumed_ms.store(now, Ordering::SeqCst);
        }
        self.stops_ms.fetch_max(now.saturating_add(WOUND_MS), Ordering::SeqCst);
    }

    /// Returns the lease time that identifies the latest standstill, or `i64::MIN`.
    pub(super) fn last_stop_ms(&self) -> i64 {
        let stops_ms = self.stops_ms.load(Ordering::SeqCst);
        if self.elapsed() > stops_ms { stops_ms } else { self.stopped_ms.load(Ordering::SeqCst) }
    }

    /// Adds the result of [`Self::row`] to a batch.
    fn record(&self, batch: &mut Batch, seen_ms: Option<i64>) {
        if let Some(row) = self.row(seen_ms).and_then(|row| serde_json::to_vec(&row).ok()) {
            batch.put(Keyspace::Meta, LEASE_CLOCK, &row);
        }
    }

    /// Returns a row to write if the stored one is out of date or `seen_ms` is given.
    fn row(&self, seen_ms: Option<i64>) -> Option<LeaseClockRow> {
        let (mut written, now_ms) = (self.written.lock(), self.now());
        // If the time went back into an outage, the next start would add that part to leases again.
        let least_ms = written.as_ref().map_or(0, |row| row.seen_ms.min(now_ms));
        let row = LeaseClockRow {
            boot: self.clock.boot().to_owned(),
            anchor_ms: self.anchor_ms,
            ahead_ms: self.elapsed().saturating_sub(self.clock.wall_ms()),
            seen_ms: seen_ms.unwrap_or(now_ms).max(least_ms),
        };
        let is_current = written.as_ref().is_some_and(|written| {
            (&written.boot, written.anchor_ms) == (&row.boot, row.anchor_ms)
                && written.ahead_ms.abs_diff(row.ahead_ms) <= DRIFT_MS.unsigned_abs()
        });
        (seen_ms.is_some() || !is_current).then(|| written.insert(row).clone())
    }
}

/// Returns the offset of lease time from steady time for this run.
fn anchor(clock: &dyn Clock, row: Option<&LeaseClockRow>, latest_ms: i64, idle: bool) -> i64 {
    let (steady, wall) = (clock.steady_ms(), clock.wall_ms());
    let resumed = match row {
        Some(row) if !row.boot.is_empty() && row.boot == clock.boot() => {
            steady.saturating_add(row.anchor_ms)
        }
        // No lease depends on the offset from the wall clock.
        Some(row) if idle => row.seen_ms,
        Some(row) => wall.saturating_add(row.ahead_ms).max(row.seen_ms),
        None => wall,
    };
    let now = if idle { resumed.max(wall) } else { resumed };
    now.max(latest_ms).saturating_sub(steady)
}

impl State {
    /// Returns whether a request may have waited in its socket while the broker stood still.
    pub(crate) fn has_just_stood_still(&self) -> bool {
        let clock = &self.lease_clock;
        let now = clock.elapsed();
        now > clock.stops_ms.load(Ordering::SeqCst)
            || now < clock.resumed_ms.load(Ordering::SeqCst).saturating_add(WOUND_MS)
    }

    /// Returns the amount to add to a lease time to get a date: the sum of the clock's steps.
    pub(crate) fn date_shift(&self) -> i64 {
        let shift = self.date().saturating_sub(self.lease_clock.elapsed());
        // The clocks are not read at the same instant, which must not make dates flicker.
        if (-DRIFT_MS..=DRIFT_MS).contains(&shift) { 0 } else { shift }
    }

    /// Saves the lease clock if the stored row is out of date or `force` is set.
    pub(crate) fn save_lease_clock(&self, force: bool) {
        self.write_lease_clock(force.then(|| self.now()));
    }

    /// Records that the log was served at this lease time.
    pub(in crate::core) fn save_served_time(&self, served_ms: i64) {
        self.write_lease_clock(Some(served_ms));
    }

    /// Adds that record to a batch, which the caller must submit.
    pub(in crate::core) fn record_served_time(&self, batch: &mut Batch, served_ms: i64) {
        self.lease_clock.record(batch, Some(served_ms));
    }

    /// Returns the latest lease time at which the log is known to have been served before this start.
    pub(crate) fn served_ms(&self) -> i64 {
        self.lease_clock.served_ms.min(self.now())
    }

    fn write_lease_clock(&self, seen_ms: Option<i64>) {
        if self.store.admit(Admit::State).is_err() {
            return;
        }
        let mut batch = Batch::new();
        self.lease_clock.record(&mut batch, seen_ms);
        // No need to wait: a failed commit fails the whole store.
        drop(self.store.submit(batch));
    }
}

#[cfg(test)]
mod tests {
    use waybill_ops::clock::ManualClock;

    use super::*;

    const HOUR: i64 = 3_600_000;
    const START: i64 = 1_800_000_000_000;

    fn row(clock: &ManualClock, lease_ms: i64, boot: &str) -> LeaseClockRow {
        LeaseClockRow {
            boot: boot.to_owned(),
            anchor_ms: lease_ms - clock.steady_ms(),
            ahead_ms: lease_ms - clock.wall_ms(),
            seen_ms: lease_ms,
        }
    }

    /// Returns the reading of a lease clock that starts now.
    fn starts(clock: &ManualClock, row: Option<&LeaseClockRow>, latest_ms: i64, idle: bool) -> i64 {
        clock.steady_ms() + anchor(clock, row, latest_ms, idle)
    }

    #[test]
    fn it_begins_with_the_date_and_never_before_a_lease() {
        let clock = ManualClock::new(START);
        assert_eq!(starts(&clock, None, 0, true), START);
        assert_eq!(starts(&clock, None, START + 5, false), START + 5);
    }

    #[test]
    fn a_restart_in_the_same_boot_continues_whatever_the_date_is() {
        for step in [HOUR, -HOUR, 0] {
            let clock = ManualClock::new(START);
            let before = row(&clock, START, clock.boot());
            clock.advance(7_000);
            clock.step(step);
            assert_eq!(starts(&clock, Some(&before), START, false), START + 7_000, "{step}");
        }
    }

    #[test]
    fn after_a_reboot_the_wall_clock_reports_how_long_it_took() {
        let clock = ManualClock::new(START);
        clock.step(HOUR);
        let before = row(&clock, START, "another boot");
        clock.advance(7_000);
        assert_eq!(
            starts(&clock, Some(&before), 0, false),
            START + 7_000,
            "the wall clock was an hour ahead, and is"
        );
        assert_eq!(
            starts(&clock, Some(&before), 0, true),
            START + HOUR + 7_000,
            "without leases it is the date again"
        );
        clock.step(-2 * HOUR);
        assert_eq!(starts(&clock, Some(&before), 0, false), START, "never backwards");
        assert_eq!(starts(&clock, Some(&before), 0, true), START);
        assert_eq!(
            starts(&clock, Some(&LeaseClockRow { boot: String::new(), ..before }), 0, false),
            START,
            "no boot is no boot"
        );
    }
}

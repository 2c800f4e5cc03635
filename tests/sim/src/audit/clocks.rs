//! Checks that neither clock steps nor downtime take time from leases or unread messages.

use super::{Audit, Promise};

/// The most by which a lease may end early or late.
const TOLERANCE_MS: i64 = 1_000;
/// Uptime in which a broker notices a clock step and stores it, even on a slow disk.
const STEP_STORED_MS: i64 = 6_000;

/// The relation between a broker's lease time and the true time.
#[derive(Debug, Default)]
pub(super) struct BrokerClock {
    /// Lease time minus true time.
    offset: i64,
    /// The true time from which the broker has had the chance to store the last clock step.
    unstored_step: Option<i64>,
    /// The same for the last reboot of its machine.
    unstored_boot: Option<i64>,
    /// The latest lease time from which a clock step at a reboot has gone back.
    fell_from: i64,
    /// The sum of the steps forward at a reboot.
    skipped_ms: i64,
}

impl Audit {
    /// Returns a broker's lease time.
    pub(super) fn lease_time(&self, broker: &str) -> i64 {
        self.now + self.clocks.get(broker).map_or(0, |clock| clock.offset)
    }

    /// Returns the true time until which a broker repeats lease time, and so prolongs leases.
    pub(crate) fn repeats_time_until(&self) -> i64 {
        self.clocks.values().map(|clock| clock.fell_from - clock.offset).max().unwrap_or(i64::MIN)
    }

    /// Returns the time by which clock steps have made a broker's outages look longer.
    pub(super) fn skipped_ms(&self) -> i64 {
        self.clocks.values().map(|clock| clock.skipped_ms).max().unwrap_or(0)
    }

    /// Records that a broker's wall clock was set.
    pub fn clock_stepped(&mut self, broker: &str) {
        self.note("broker_clock_steps");
        self.clocks.entry(broker.to_owned()).or_default().unstored_step = Some(self.now);
    }

    /// Records the reboot of a broker's machine.
    pub fn rebooted(&mut self, broker: &str) {
        self.clocks.entry(broker.to_owned()).or_default().unstored_boot = Some(self.now);
    }

    /// Checks that a broker's lease time has kept pace with the true time while leases were live.
    pub fn check_lease_time(&mut self, broker: &str, lease_time: i64, starting: bool) {
        let (now, expected) = (self.now, self.lease_time(broker));
        let clock = self.clocks.entry(broker.to_owned()).or_default();
        clock.offset = lease_time - now;
        // After a reboot, only the wall clock can tell how long the broker was off.
        let unknowable = starting && clock.unstored_boot.and(clock.unstored_step).is_some();
        for unstored in [&mut clock.unstored_step, &mut clock.unstored_boot] {
            let since = unstored.map(|since| if starting { now } else { since });
            *unstored = since.filter(|since| now - since < STEP_STORED_MS);
        }
        let jump = lease_time - expected;
        if unknowable && jump < -TOLERANCE_MS {
            clock.fell_from = clock.fell_from.max(expected);
        }
        if unknowable {
            clock.skipped_ms += jump.max(0);
        }
        if jump.abs() <= TOLERANCE_MS || unknowable {
            return;
        }
        let live = self.open_deliveries().find(|(location, _, delivery)| {
            // An idle broker that reopens its store catches up with the date, and then serves pops.
            let began_later = jump > 0 && delivery.pop_time > lease_time - TOLERANCE_MS;
            location.broker == broker
                && !began_later
                && delivery.earliest_end() > expected
                && !self.may_be_released(broker, delivery, expected)
        });
        if let Some((location, group, _)) = live {
            let what = format!("the clock moved the end of {location} for {group} by {} ms", -jump);
            self.broken(Promise::Leases, what);
        }
    }

    /// Records that the brokers will be off for longer than any lease lasts.
    pub fn downtime_begins(&mut self) {
        self.note("downtimes");
        self.histories.clear();
    }

    /// Checks that a group which first read after the downtime got every confirmed message.
    pub fn check_all_delivered(&mut self, group: &str) {
        for name in self.sent.clone() {
            let location = self.location_of(&name).cloned();
            if location.is_none_or(|location| self.history(&location, group).last.is_none()) {
                self.broken(Promise::Retention, format!("{name} is gone unread after a downtime"));
            }
        }
    }
}

//! Measures message age in broker uptime. Pure: the date is an argument.
//!
//! Store times are dates, and the date also advances during downtime or when the clock is set.
//! Counting that as age would drop messages that consumers had no chance to read, so the broker
//! records the spans of dates during which it ran.

use crate::rows::meta::{Span, Uptime};

/// Smaller differences between the date and elapsed time are routine corrections, not jumps.
const JUMP_MS: i64 = 60_000;
/// Maximum number of spans. Beyond it, the oldest is dropped, and its messages look younger.
const SPANS: usize = 128;

impl Uptime {
    /// Starts a history from a date at which the broker is known to have run.
    #[must_use]
    pub fn since(seen_ms: i64) -> Self {
        Self { spans: vec![Span { date_ms: seen_ms, lived_ms: 0 }], seen_ms }
    }

    /// Records the date and the uptime since the last call. Returns whether the date jumped.
    ///
    /// `passed_ms` is 0 after a start.
    pub fn observe(&mut self, date_ms: i64, passed_ms: i64) -> bool {
        let jump_ms = date_ms.saturating_sub(self.seen_ms).saturating_sub(passed_ms);
        let jumped = jump_ms.unsigned_abs() > JUMP_MS.unsigned_abs();
        if jumped {
            let lived_ms = self.now().saturating_add(passed_ms);
            self.spans.push(Span { date_ms, lived_ms });
            if self.spans.len() > SPANS {
                self.spans.remove(0);
            }
        }
        self.seen_ms = date_ms;
        jumped
    }

    /// Returns the current uptime in milliseconds, meaningful only relative to [`Uptime::at`].
    #[must_use]
    pub fn now(&self) -> i64 {
        self.spans.last().map_or(0, |last| {
            last.lived_ms.saturating_add(self.seen_ms).saturating_sub(last.date_ms)
        })
    }

    /// Returns the uptime at a date, in milliseconds; the latest if the date occurred more than
    /// once.
    #[must_use]
    pub fn at(&self, date_ms: i64) -> i64 {
        let (mut nearest, mut found) = (u64::MAX, 0);
        let mut end_ms = self.now();
        for (index, span) in self.spans.iter().enumerate().rev() {
            let last_ms = span.date_ms.saturating_add(end_ms.saturating_sub(span.lived_ms));
            // Only a complete history may count the dates before it as uptime.
            let first_ms =
                if index == 0 && self.spans.len() < SPANS { i64::MIN } else { span.date_ms };
            let within_ms = date_ms.clamp(first_ms.min(last_ms), last_ms);
            // A date in a gap belongs to the unsaved end of one span or to the start of the next.
            if within_ms.abs_diff(date_ms) < nearest {
                nearest = within_ms.abs_diff(date_ms);
                found = within_ms.saturating_sub(span.date_ms).saturating_add(span.lived_ms);
            }
            end_ms = span.lived_ms;
        }
        found
    }

    /// Returns the uptime since a date, in milliseconds.
    #[must_use]
    pub fn age_ms(&self, date_ms: i64) -> i64 {
        self.now().saturating_sub(self.at(date_ms))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;
    const YEAR: i64 = 365 * DAY;
    const START: i64 = 1_800_000_000_000;

    #[test]
    fn downtime_does_not_count() {
        let mut uptime = Uptime::since(START);
        assert!(!uptime.observe(START + HOUR, HOUR));
        assert!(uptime.observe(START + 4 * DAY, 0), "off for four days");
        assert_eq!(uptime.age_ms(START), HOUR);
        assert_eq!(uptime.age_ms(START - DAY), DAY + HOUR, "older than the recorded history");
        uptime.observe(START + 4 * DAY + 2 * HOUR, 2 * HOUR);
        assert_eq!(uptime.age_ms(START), 3 * HOUR);
        assert_eq!(uptime.age_ms(START + 4 * DAY + HOUR), HOUR);
        assert_eq!(
            uptime.age_ms(START + HOUR + 5_000),
            2 * HOUR,
            "stored between the last save and the shutdown"
        );
    }

    #[test]
    fn a_clock_step_of_a_year_and_back_changes_no_age() {
        let mut uptime = Uptime::since(START);
        uptime.observe(START + HOUR, HOUR);
        assert!(uptime.observe(START + YEAR, 1_000));
        assert!(!uptime.observe(START + YEAR + HOUR, HOUR));
        assert_eq!(uptime.age_ms(START + HOUR), HOUR + 1_000);
        assert!(uptime.observe(START + 2 * HOUR, 1_000));
        assert_eq!(uptime.age_ms(START + YEAR), HOUR + 1_000, "stored while the clock was wrong");
        uptime.observe(START + 3 * HOUR, HOUR);
        assert_eq!(uptime.age_ms(START + YEAR), 2 * HOUR + 1_000);
        assert_eq!(uptime.age_ms(START + HOUR), 2 * HOUR + 2_000);
    }

    #[test]
    fn small_corrections_and_short_restarts_are_no_jumps() {
        let mut uptime = Uptime::since(START);
        for n in 1..=100 {
            assert!(!uptime.observe(START + n * 1_100, 1_000));
        }
        assert!(!uptime.observe(START + 110_000 + 59_000, 0));
        assert_eq!(uptime.age_ms(START), 169_000);
    }

    proptest! {
        #[test]
        fn age_never_exceeds_the_elapsed_uptime(
            steps in prop::collection::vec((0..3 * HOUR, prop_oneof![Just(0), -YEAR..YEAR, 0..3 * DAY]), 1..300),
        ) {
            let mut uptime = Uptime::since(START);
            let (mut date, mut true_ms, mut stored) = (START, 0, vec![(START, 0)]);
            for (passed, jump) in steps {
                date += passed + jump;
                true_ms += passed;
                uptime.observe(date, passed);
                stored.push((date, true_ms));
                prop_assert!(uptime.spans.len() <= SPANS);
            }
            // Corrections of less than a minute each count as time that passed.
            let slack = JUMP_MS * stored.len() as i64;
            for (date, at_ms) in stored {
                prop_assert!(uptime.age_ms(date) <= true_ms - at_ms + slack, "{date} {at_ms}");
            }
        }
    }
}

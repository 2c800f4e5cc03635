//! The arithmetic of all rate limits: the generic cell rate algorithm.
//!
//! Its whole state is one time, which can be stored, and passed from broker to broker.

/// Times are in picoseconds, so that rounding costs even a million a second nothing.
const MICROSECOND: i128 = 1_000_000;
const MILLISECOND: i128 = 1_000 * MICROSECOND;
const SECOND: i128 = 1_000 * MILLISECOND;
/// Deliveries may run this far ahead of their rate.
const BURST: i128 = 100 * MILLISECOND;

/// The time between two deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit(i128);

impl RateLimit {
    /// Allows this many deliveries a second, and at least one.
    #[must_use]
    pub fn per_second(count: u32) -> Self {
        Self(SECOND / i128::from(count.max(1)))
    }

    /// Allows one delivery in each interval, of at least a microsecond.
    #[must_use]
    pub fn every_us(interval_us: i64) -> Self {
        Self(i128::from(interval_us.max(1)) * MICROSECOND)
    }

    /// Returns the deliveries that are allowed at once after a pause.
    #[must_use]
    pub fn burst(self) -> u32 {
        Throttle::default().credit(0, self)
    }
}

/// The time until which earlier deliveries take up a rate. The rate may differ from call to call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throttle(i128);

fn time(ms: i64) -> i128 {
    i128::from(ms) * MILLISECOND
}

fn round_up(time: i128, unit: i128) -> i64 {
    i64::try_from((time + unit - 1).div_euclid(unit)).unwrap_or(i64::MAX)
}

impl Throttle {
    /// Allows one delivery now, and no burst.
    #[must_use]
    pub fn new(now_ms: i64) -> Self {
        Self(time(now_ms) + BURST)
    }

    /// Restores the result of [`Self::until_us`].
    #[must_use]
    pub fn from_us(until_us: i64) -> Self {
        Self(i128::from(until_us) * MICROSECOND)
    }

    /// Returns the whole state.
    #[must_use]
    pub fn until_us(self) -> i64 {
        round_up(self.0, MICROSECOND)
    }

    /// Returns the number of deliveries that are allowed now.
    #[must_use]
    pub fn credit(self, now_ms: i64, rate: RateLimit) -> u32 {
        let wait = (self.0 - time(now_ms)).max(0);
        u32::try_from((BURST - wait).div_euclid(rate.0) + 1).unwrap_or(0)
    }

    /// Returns the time from which the next delivery is allowed.
    #[must_use]
    pub fn next_ms(self) -> i64 {
        round_up(self.0 - BURST, MILLISECOND)
    }

    /// Counts deliveries. A repeated receive passes without credit, and piles up no debt.
    pub fn charge(&mut self, now_ms: i64, rate: RateLimit, deliveries: u32) {
        self.0 = self.0.max(time(now_ms)) + rate.0 * i128::from(deliveries);
        self.cap(now_ms, rate);
    }

    /// Takes back deliveries that were counted in advance.
    pub fn refund(&mut self, rate: RateLimit, deliveries: u32) {
        self.0 -= rate.0 * i128::from(deliveries);
    }

    /// Shortens the wait to the longest that `rate` can cause, as after it was raised.
    pub fn cap(&mut self, now_ms: i64, rate: RateLimit) {
        self.0 = self.0.min(time(now_ms) + BURST + rate.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_consumer_gets_the_rate_and_an_idle_hour_saves_a_tenth_of_a_second() {
        for per_s in [1, 7, 1_000, 1_000_000] {
            let rate = RateLimit::per_second(per_s);
            let (mut throttle, mut now, mut delivered) = (Throttle::new(0), 0, 0);
            while now <= 10_000 {
                let credit = throttle.credit(now, rate);
                assert!(credit > 0, "there was no credit at the time that was named");
                throttle.charge(now, rate, credit);
                (now, delivered) = (throttle.next_ms(), delivered + credit);
            }
            assert_eq!(delivered, 10 * per_s + 1);
            assert_eq!(throttle.credit(3_600_000, rate), 1 + per_s / 10);
        }
    }

    #[test]
    fn neither_a_repeat_nor_a_former_rate_causes_more_than_one_interval_of_waiting() {
        let mut throttle = Throttle::new(0);
        throttle.charge(0, RateLimit::every_us(60_000_000), 5);
        assert_eq!(Throttle::from_us(throttle.until_us()).next_ms(), 60_000);
        throttle.cap(1_000, RateLimit::per_second(2));
        assert_eq!(throttle.next_ms(), 1_500);
    }
}

//! A token bucket for deliveries per second. Pure; times are in milliseconds.

/// Credit is counted in thousandths of a message, of which the rate adds one per millisecond.
const MESSAGE: i64 = 1_000;
/// The time whose credit may be saved up, beyond one message.
const BURST_MS: i64 = 100;

/// The deliveries that a rate allows. The rate may differ from call to call.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::receive) struct Bucket {
    credit: i64,
    at_ms: i64,
}

impl Bucket {
    /// Creates a bucket that allows one message.
    pub(in crate::core::receive) fn new(now_ms: i64) -> Self {
        Self { credit: MESSAGE, at_ms: now_ms }
    }

    /// Returns the number of messages that may be delivered now.
    pub(in crate::core::receive) fn available(&mut self, now_ms: i64, rate: u32) -> u32 {
        let earned = now_ms.saturating_sub(self.at_ms).max(0).saturating_mul(rate.into());
        self.credit = self.credit.saturating_add(earned).min(MESSAGE + BURST_MS * i64::from(rate));
        self.at_ms = self.at_ms.max(now_ms);
        u32::try_from(self.credit / MESSAGE).unwrap_or(0)
    }

    pub(in crate::core::receive) fn take(&mut self, messages: u32) {
        self.credit -= MESSAGE * i64::from(messages);
    }

    pub(in crate::core::receive) fn refund(&mut self, messages: u32) {
        self.credit += MESSAGE * i64::from(messages);
    }

    /// Returns the time at which the next message may be delivered.
    pub(in crate::core::receive) fn next_ms(&self, rate: u32) -> i64 {
        let missing = (MESSAGE - self.credit).max(0).unsigned_abs();
        self.at_ms.saturating_add(missing.div_ceil(rate.max(1).into()).cast_signed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_consumer_gets_the_rate_and_an_idle_hour_saves_a_tenth_of_a_second() {
        for rate in [1, 7, 1_000, 1_000_000] {
            let (mut bucket, mut now, mut delivered) = (Bucket::new(0), 0, 0);
            while now <= 10_000 {
                let messages = bucket.available(now, rate);
                assert!(messages > 0, "the bucket was empty at the time that it named");
                bucket.take(messages);
                (now, delivered) = (bucket.next_ms(rate), delivered + messages);
            }
            assert_eq!(delivered, 10 * rate + 1);
            assert_eq!(bucket.available(3_600_000, rate), 1 + rate / 10);
        }
    }
}

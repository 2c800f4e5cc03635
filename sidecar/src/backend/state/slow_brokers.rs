//! The brokers that answer, but take long to lease jobs, as with a failing disk. Pure.
//!
//! Such a broker soon has all the oldest jobs, so a choice by age alone would leave every worker
//! waiting for it.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// A pop that does not wait for jobs is slow from this duration.
const SLOW_POP: Duration = Duration::from_secs(1);
/// A slow broker goes last for this multiple of its latest pop. So its jobs still begin.
const AVOIDED_FACTOR: u32 = 10;
const AVOIDED_MAX: Duration = Duration::from_secs(90);

/// For each broker whose latest pop was slow, the time until which it goes last.
#[derive(Default)]
pub(crate) struct SlowBrokers(HashMap<String, Instant>);

impl SlowBrokers {
    /// Records a pop that has delivered or failed.
    pub(crate) fn record(&mut self, now: Instant, broker: &str, took: Duration) {
        if took < SLOW_POP {
            self.0.remove(broker);
            return;
        }
        // A single stall does not change the order of jobs.
        if self.0.insert(broker.to_owned(), now).is_some() {
            self.avoid(now, broker, took);
        }
    }

    /// Puts a broker last whose pops take this long.
    pub(crate) fn avoid(&mut self, now: Instant, broker: &str, takes: Duration) {
        self.0.insert(broker.to_owned(), now + (takes * AVOIDED_FACTOR).min(AVOIDED_MAX));
    }

    pub(crate) fn avoided(&self, now: Instant) -> Vec<String> {
        self.0.iter().filter(|(_, until)| now < **until).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_avoided_for_a_while_from_its_second_slow_pop_in_a_row() {
        let (mut slow, now) = (SlowBrokers::default(), Instant::now());
        for took in [SLOW_POP, Duration::ZERO, SLOW_POP] {
            slow.record(now, "a", took);
            assert!(slow.avoided(now).is_empty());
        }
        slow.record(now, "a", SLOW_POP * 2);
        assert_eq!(slow.avoided(now + SLOW_POP * 19), ["a"]);
        assert!(slow.avoided(now + SLOW_POP * 20).is_empty());
    }
}

//! Decides which of a group's topics gets the last of a limit. Pure; times are in milliseconds.
//!
//! The lowest share goes first, and among jobs of one level, key and kind the oldest. Otherwise
//! the topics take turns. Only topics on which a receive waits take part.

use std::collections::BTreeMap;

use waybill_protocol::remoting::Seniority;

/// The time after a notification or a refusal in which a pop is expected.
const EXPECTED_MS: i64 = 250;
/// A job that its receives do not take, as when they read another queue, is waited for this long
/// in each period.
const PATIENCE_MS: i64 = 1_000;
const PATIENCE_PERIOD_MS: i64 = 10_000;
const TOPICS_MAX: usize = 1_024;

/// The job that a topic would deliver next.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::receive) struct NextJob<'a> {
    pub(in crate::core::receive) topic: &'a str,
    pub(in crate::core::receive) level: u32,
    pub(in crate::core::receive) key: u64,
    pub(in crate::core::receive) share: u64,
    pub(in crate::core::receive) seniority: Seniority,
}

#[derive(Debug, Default)]
pub(in crate::core::receive) struct Contest {
    topics: BTreeMap<String, TopicState>,
    deliveries: u64,
}

#[derive(Debug, Default)]
struct TopicState {
    last_delivery: u64,
    expected_until_ms: i64,
    awaited: Option<AwaitedJob>,
}

/// A job that the other topics wait for.
#[derive(Clone, Copy, Debug)]
struct AwaitedJob {
    position: u64,
    since_ms: i64,
    is_overtaken: bool,
}

impl TopicState {
    /// A period begins with a contest. On a fixed grid, the ends of long jobs would miss its start.
    fn is_awaited(&mut self, now_ms: i64, position: u64) -> bool {
        self.awaited.take_if(|job| {
            let has_period_ended = job.is_overtaken && now_ms - job.since_ms >= PATIENCE_PERIOD_MS;
            job.position != position || has_period_ended
        });
        let new = AwaitedJob { position, since_ms: now_ms, is_overtaken: false };
        let job = self.awaited.get_or_insert(new);
        job.is_overtaken = now_ms - job.since_ms >= PATIENCE_MS;
        !job.is_overtaken
    }
}

impl Contest {
    fn topic(&mut self, topic: &str) -> &mut TopicState {
        if self.topics.len() > TOPICS_MAX {
            self.topics.clear();
        }
        self.topics.entry(topic.to_owned()).or_default()
    }

    pub(in crate::core::receive) fn record_delivery(&mut self, topic: &str) {
        self.deliveries += 1;
        let last_delivery = self.deliveries;
        *self.topic(topic) = TopicState { last_delivery, ..TopicState::default() };
    }

    pub(in crate::core::receive) fn record_demand(&mut self, now_ms: i64, topic: &str) {
        self.topic(topic).expected_until_ms = now_ms + EXPECTED_MS;
    }

    pub(in crate::core::receive) fn expects_pop(&self, now_ms: i64, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|state| state.expected_until_ms > now_ms)
    }

    /// Returns the jobs that go before `own`, one for each topic at most.
    ///
    /// A pop `in_turn` has waited in one line with those of all topics, which is their rotation.
    pub(in crate::core::receive) fn predecessors<'a>(
        &mut self,
        now_ms: i64,
        own: NextJob<'_>,
        mut rivals: Vec<NextJob<'a>>,
        in_turn: bool,
    ) -> Vec<NextJob<'a>> {
        let age = |job: &NextJob<'_>| (job.seniority.since_ms, job.seniority.position);
        let kind = |job: &NextJob<'_>| (job.level, job.key, job.seniority.is_retry);
        let served = |topic: &str| self.topics.get(topic).map_or(0, |state| state.last_delivery);
        // One measure for all, or three topics could each wait for the next.
        let are_alike = rivals.iter().all(|it| it.share != own.share || kind(it) == kind(&own));
        rivals.retain(|rival| {
            if rival.share != own.share {
                rival.share < own.share
            } else if in_turn {
                are_alike && own.seniority.must_follow(rival.seniority, false)
            } else if are_alike {
                age(rival) < age(&own)
            } else {
                served(rival.topic) < served(own.topic)
            }
        });
        rivals.sort_by_key(|rival| (rival.topic, rival.share, age(rival)));
        rivals.dedup_by_key(|rival| rival.topic);
        rivals.retain(|rival| self.topic(rival.topic).is_awaited(now_ms, rival.seniority.position));
        rivals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_missed_its_chance_gets_another_and_blocks_nobody_for_good() {
        let mut topic = TopicState::default();
        let times = [0, 999, 1_000, 9_999, 65_000, 65_999, 125_000, 185_000];
        let awaited = times.map(|now_ms| topic.is_awaited(now_ms, 7));
        assert_eq!(awaited, [true, true, false, false, true, true, false, true]);
    }
}

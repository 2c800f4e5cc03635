//! Decides which of a group's topics gets the last of a limit. Times are in milliseconds.
//!
//! The lowest share goes first, and among jobs of one level, key and kind the oldest. Otherwise
//! the topics take turns. Only topics on which a receive waits take part.

use std::collections::{BTreeMap, BTreeSet};

use crate::rank::{ByAge, Criteria, rank};
use crate::{Head, LevelOrder, Offer, Usage};

/// The time after a notification or a refusal in which a pop is expected.
const EXPECTED_MS: i64 = 250;
/// A job that its receives do not take, as when they read another queue, is waited for this long
/// in each period.
const PATIENCE_MS: i64 = 1_000;
const PATIENCE_PERIOD_MS: i64 = 10_000;
const TOPICS_MAX: usize = 1_024;

/// The rotation of one group's topics on a broker, and the jobs that they wait for.
#[derive(Debug, Default)]
pub struct TopicOrder {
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
    /// The position of the job that went before all when the wait began.
    behind: Option<u64>,
}

impl TopicState {
    /// A period begins with a comparison. On a fixed grid, the ends of long jobs would miss its start.
    fn is_awaited(&mut self, now_ms: i64, position: u64, behind: Option<u64>) -> bool {
        self.awaited.take_if(|job| {
            let has_period_ended = job.is_overtaken && now_ms - job.since_ms >= PATIENCE_PERIOD_MS;
            job.position != position || has_period_ended
        });
        let new = AwaitedJob { position, since_ms: now_ms, is_overtaken: false, behind };
        let job = self.awaited.get_or_insert(new);
        job.is_overtaken = now_ms - job.since_ms >= PATIENCE_MS;
        !job.is_overtaken
    }
}

impl TopicOrder {
    fn topic(&mut self, topic: &str) -> &mut TopicState {
        if self.topics.len() > TOPICS_MAX {
            self.topics.clear();
        }
        self.topics.entry(topic.to_owned()).or_default()
    }

    /// Moves a topic to the end of the rotation.
    pub fn record_delivery(&mut self, topic: &str) {
        self.deliveries += 1;
        let last_delivery = self.deliveries;
        *self.topic(topic) = TopicState { last_delivery, ..TopicState::default() };
    }

    /// Records that a receive was notified of a job, or was refused one.
    pub fn record_demand(&mut self, now_ms: i64, topic: &str) {
        self.topic(topic).expected_until_ms = now_ms + EXPECTED_MS;
    }

    /// Returns whether such a receive is about to ask again.
    #[must_use]
    pub fn expects_pop(&self, now_ms: i64, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|state| state.expected_until_ms > now_ms)
    }

    /// Begins the wait anew for jobs that had no chance, because one that is now gone went first.
    fn restart_waits<'a>(&mut self, offers: impl Iterator<Item = &'a Offer<String>> + Clone) {
        let ages = offers.flat_map(|offer| &offer.heads).filter_map(|head| head.age);
        let is_gone = |position| ages.clone().all(|age| age.position != position);
        for topic in self.topics.values_mut() {
            topic.awaited.take_if(|job| !job.is_overtaken && job.behind.is_some_and(is_gone));
        }
    }

    /// Returns topic and key of the jobs that go before the next of `own`, one for each topic.
    ///
    /// A pop `in_turn` has waited in one line with those of all topics, which is their rotation.
    pub fn predecessors<'a>(
        &mut self,
        now_ms: i64,
        own: &'a Offer<String>,
        others: &'a [Offer<String>],
        usage: &Usage,
        in_turn: bool,
    ) -> Vec<(&'a str, u64)> {
        self.restart_waits(others.iter().chain([own]));
        let Some((own_share, own)) = next_job(own, usage) else { return Vec::new() };
        let mut others: Vec<_> = others.iter().filter_map(|offer| next_job(offer, usage)).collect();
        // A topic's own pop would not take the lower level of another broker either.
        let mut highest = BTreeMap::new();
        for (_, job) in &others {
            let level = highest.entry(job.source).or_insert(job.level);
            *level = job.level.max(*level);
        }
        others
            .retain(|(share, it)| *share <= own_share && highest.get(it.source) == Some(&it.level));
        // Whichever broker asks, a topic is represented by the same job.
        others.sort_by_key(|(_, job)| job.heads.first().and_then(|it| Some(it.age?.rank(false))));
        // One measure for all, or three topics could each wait for the next.
        let are_alike =
            others.iter().all(|(share, it)| *share < own_share || kind(it) == kind(&own));
        let by_age = match (are_alike, in_turn) {
            (false, _) => ByAge::Never,
            (true, true) => ByAge::WithinBound,
            (true, false) => ByAge::Exactly,
        };
        let mut jobs: Vec<_> = [&own].into_iter().chain(others.iter().map(|(_, it)| it)).collect();
        if !in_turn {
            jobs.sort_by_key(|job| self.topics.get(job.source).map_or(0, |it| it.last_delivery));
        }
        let criteria =
            Criteria { levels: LevelOrder::Separate, by_share: true, by_age, new_first: false };
        let ranked = rank(&jobs, usage, criteria).into_iter().map(|(_, job)| job);
        let (mut seen, mut awaited, mut first) = (BTreeSet::new(), Vec::new(), None);
        for job in ranked.take_while(|job| job.source != own.source) {
            let Some(&Head { key, age: Some(age), .. }) = job.heads.first() else { continue };
            if seen.insert(job.source)
                && self.topic(job.source).is_awaited(now_ms, age.position, first)
            {
                awaited.push((job.source, key));
            }
            first = first.or(Some(age.position));
        }
        awaited
    }
}

/// Reduces an offer to the one job that its broker would deliver, and returns that job's share.
fn next_job<'a>(offer: &'a Offer<String>, usage: &Usage) -> Option<(u64, Offer<&'a str>)> {
    let heads = offer.heads.iter().filter(|head| head.age.is_some());
    let (share, head) =
        heads.filter_map(|it| Some((usage.share(it)?, it))).min_by_key(|it| it.0)?;
    // A stream of new keys on one topic must not keep the others from their turns.
    let heads = vec![Head { is_new: false, ..*head }];
    Some((share, Offer { source: &offer.source, level: offer.level, heads }))
}

fn kind(job: &Offer<&str>) -> Option<(u32, u64, bool)> {
    let head = job.heads.first()?;
    Some((job.level, head.key, head.age?.is_retry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_missed_its_chance_gets_another_and_blocks_nobody_for_good() {
        let mut topic = TopicState::default();
        let times = [0, 999, 1_000, 9_999, 65_000, 65_999, 125_000, 185_000];
        let awaited = times.map(|now_ms| topic.is_awaited(now_ms, 7, None));
        assert_eq!(awaited, [true, true, false, false, true, true, false, true]);
    }
}

//! All jobs of a group in one list.

use crate::case::{Job, LEVELS, Settings};

const OVERTAKING_MS: i64 = 1_000;
const BURST_MS: i64 = 100;

pub(crate) struct List {
    settings: Settings,
    waiting: Vec<Job>,
    leased: Vec<Job>,
    /// Time and key of each delivery.
    deliveries: Vec<(i64, usize)>,
    topics: [Topic; 3],
    /// Until then, topics may overtake each other.
    unordered_until_ms: i64,
}

#[derive(Clone, Copy, Default)]
struct Topic {
    /// The percentage of a receive that lower levels, or new jobs, are owed.
    owed: u32,
    next_level: u32,
}

impl List {
    pub(crate) fn new(settings: Settings, waiting: Vec<Job>) -> Self {
        let (leased, deliveries, topics) = Default::default();
        Self { settings, waiting, leased, deliveries, topics, unordered_until_ms: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A topic that does not take its job within a second may be overtaken for nine more.
    pub(crate) fn record_untaken_offer(&mut self, now_ms: i64) {
        self.unordered_until_ms = now_ms + 10_000;
    }

    pub(crate) fn finish(&mut self, job: Option<Job>) {
        self.leased.retain(|other| Some(*other) != job);
    }

    pub(crate) fn has_permitted_job(&self, now_ms: i64) -> bool {
        self.free(now_ms, None) > 0
            && self.waiting.iter().any(|job| self.free(now_ms, Some(job.key)) > 0)
    }

    fn leases(&self, key: Option<usize>) -> u32 {
        self.leased.iter().filter(|job| key.is_none_or(|key| job.key == key)).count() as u32
    }

    /// Returns the deliveries that the limits of a key, or of the group, allow now.
    fn free(&self, now_ms: i64, key: Option<usize>) -> i64 {
        let (max, interval_ms) = match key {
            None => (self.settings.max_leases, self.settings.interval_ms),
            Some(_) => (self.settings.max_key_leases, self.settings.key_interval_ms),
        };
        let free = i64::from(max.unwrap_or(u32::MAX)) - i64::from(self.leases(key));
        let Some(interval_ms) = interval_ms else { return free };
        // No period may have more than one delivery and a burst beyond its rate.
        let own = self.deliveries.iter().rev().filter(|(_, of)| key.is_none_or(|key| key == *of));
        let periods = [now_ms].into_iter().chain(own.map(|(at_ms, _)| *at_ms)).zip(0..);
        periods
            .map(|(from_ms, used)| 1 + (now_ms - from_ms + BURST_MS) / interval_ms - used)
            .fold(free, i64::min)
    }

    /// In sixths, which all weights divide.
    fn share(&self, job: &Job) -> u32 {
        6 * self.leases(Some(job.key)) / self.settings.weights[job.key]
    }

    /// Checks the jobs of one receive, and leases them.
    pub(crate) fn check(&mut self, now_ms: i64, batch: &[Job]) -> Result<(), String> {
        let Some(first) = batch.first() else { return Ok(()) };
        let Settings { priority_factor, is_fair, .. } = self.settings;
        let topic = &mut self.topics[first.topic];
        topic.owed += priority_factor.map_or(if is_fair { 0 } else { 25 }, |factor| 100 - factor);
        let is_exception = topic.owed >= 100;
        topic.owed %= 100;
        let new_first = is_exception && priority_factor.is_none();
        let mut levels: Vec<_> = (0..LEVELS as u32).collect();
        if is_exception {
            levels.rotate_left(std::mem::replace(&mut topic.next_level, first.level + 1) as usize);
        } else {
            levels.reverse();
        }
        for job in batch {
            if self.free(now_ms, None).min(self.free(now_ms, Some(job.key))) <= 0 {
                return Err(format!("{job:?} exceeds a limit"));
            }
            let on_other_topic = || {
                self.older_topic(now_ms, job)
                    .filter(|_| job == first && now_ms >= self.unordered_until_ms)
            };
            if let Some(other) =
                self.predecessor(now_ms, job, &levels, new_first).or_else(on_other_topic)
            {
                return Err(format!("{job:?} overtakes {other:?} in {batch:?} at {now_ms}"));
            }
            self.waiting.retain(|other| other != job);
            self.leased.push(*job);
            self.deliveries.push((now_ms, job.key));
        }
        Ok(())
    }

    /// Sorts the topic's jobs, and returns one that is before `job` by more than the bound.
    fn predecessor(&self, now_ms: i64, job: &Job, levels: &[u32], new_first: bool) -> Option<Job> {
        // A key with jobs on other topics may have left a lease to each of them.
        let left = |key| {
            let has_key = |topic| self.waiting.iter().any(|it| it.topic == topic && it.key == key);
            (0..self.settings.topics)
                .filter(|it| key != job.key && *it != job.topic && has_key(*it))
                .count() as u32
        };
        let mut list = self.waiting.clone();
        // The broker that was chosen for such a key then delivers its own next one.
        let is_beside =
            |it: &Job| (it.broker, it.topic, it.level) == (job.broker, job.topic, job.level);
        if list.iter().any(|it| is_beside(it) && left(it.key) > 0) {
            list.retain(|it| it.key == job.key || it.level != job.level);
        }
        list.retain(|it| {
            it.topic == job.topic && self.free(now_ms, Some(it.key)) > left(it.key).into()
        });
        list.sort_by_key(|it| {
            let level = levels.iter().position(|level| *level == it.level);
            let share = self.share(it) + 6 * left(it.key) / self.settings.weights[it.key];
            // Keys of equal share take turns, and `job` gets the benefit of the bound.
            let since_ms = it.since_ms - if it == job { OVERTAKING_MS } else { 0 };
            (level, share, it.key != job.key, it.is_retry == new_first, since_ms, it != job)
        });
        list.first().copied().filter(|first| first != job)
    }

    /// Returns another topic's job to which the last of a limit belongs.
    fn older_topic(&self, now_ms: i64, job: &Job) -> Option<Job> {
        let is_alike =
            |it: &Job| (it.level, it.key, it.is_retry) == (job.level, job.key, job.is_retry);
        let are_alike = self.waiting.iter().all(is_alike);
        let is_last = self.free(now_ms, None) == 1;
        let is_last_of_key = is_last || self.free(now_ms, Some(job.key)) == 1;
        let has_levels = self.settings.priority_factor.is_some();
        let others = self.waiting.iter().filter(|it| it.topic != job.topic);
        others.copied().find(|it| {
            let has_less = !has_levels
                && self.share(it) < self.share(job)
                && self.free(now_ms, Some(it.key)) > 0;
            (is_last && has_less)
                || (is_last_of_key && are_alike && it.since_ms + OVERTAKING_MS < job.since_ms)
        })
    }
}

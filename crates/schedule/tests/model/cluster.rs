//! A sidecar and its brokers, without I/O. A broker sees only its own jobs, and the others' offers.

use waybill_schedule::{
    Age, Cutoff, Head, LeaseLimits, LevelOrder, Offer, Order, Policy, RateLimit, Rotation,
    Rotations, Shortfall, Step, Throttle, TopicOrder, Usage, choose,
};

use crate::case::{Job, KEYS, Random, Settings};

pub(crate) struct Group {
    id: u64,
    settings: Settings,
    /// Oldest first.
    waiting: Vec<Job>,
    leased: Vec<Job>,
    throttle: Throttle,
    key_throttles: [Throttle; KEYS],
    brokers: [Broker; 3],
}

#[derive(Default)]
struct Broker {
    topics: TopicOrder,
    /// Each broker also applies the group's rate by itself, and is late after a slow turn.
    late_until_ms: i64,
}

fn age(job: &Job) -> Age {
    Age { is_retry: job.is_retry, since_ms: job.since_ms, position: job.since_ms.unsigned_abs() }
}

fn rate(interval_ms: i64) -> RateLimit {
    RateLimit::every_us(interval_ms * 1_000)
}

impl Group {
    pub(crate) fn new(id: u64, settings: Settings, waiting: Vec<Job>) -> Self {
        let (leased, throttle, key_throttles, brokers) = Default::default();
        Self { id, settings, waiting, leased, throttle, key_throttles, brokers }
    }

    pub(crate) fn has_settled(&self, now_ms: i64) -> bool {
        self.brokers.iter().all(|broker| broker.late_until_ms <= now_ms)
    }

    pub(crate) fn finish_any(&mut self, random: &mut Random) -> Option<Job> {
        (!self.leased.is_empty()).then(|| self.leased.swap_remove(random.below(self.leased.len())))
    }

    /// Takes one turn.
    pub(crate) fn receive(
        &mut self,
        now_ms: i64,
        topic: usize,
        rotations: &mut Rotations,
        random: &mut Random,
    ) -> Vec<Job> {
        let Settings { priority_factor, is_fair, brokers, interval_ms, .. } = self.settings;
        let rotation = rotations.begin(self.id, topic as u64);
        let order = rotation.order(Policy { priority_factor, is_fair });
        let usage = self.usage(now_ms);
        let offers: Vec<_> =
            (0..brokers).filter_map(|it| self.offer(it, it, topic, order, &usage)).collect();
        for Step { source, before } in choose(&offers, &[], &usage, order) {
            match self.pop(now_ms, source, topic, order, &before) {
                Ok(batch) => {
                    rotations.of(self.id, topic as u64).record_level(order.levels, batch[0].level);
                    self.brokers[source].late_until_ms =
                        now_ms + interval_ms.map_or(0, |_| random.pick(&[0, 0, 200]));
                    return batch;
                }
                Err(shortfall) if shortfall.ends_turn() => break,
                Err(_) => {}
            }
        }
        rotations.cancel(self.id, topic as u64, rotation);
        Vec::new()
    }

    fn key_credit(&self, now_ms: i64, key: usize) -> u32 {
        self.settings
            .key_interval_ms
            .map_or(u32::MAX, |it| self.key_throttles[key].credit(now_ms, rate(it)))
    }

    fn usage(&self, now_ms: i64) -> Usage {
        let limits =
            LeaseLimits { group: self.settings.max_leases, key: self.settings.max_key_leases };
        let mut usage = Usage { limits, leases: self.leased.len() as u32, ..Usage::default() };
        usage.add_key_leases(self.leased.iter().map(|job| (job.key as u64, 1)));
        usage.close((0..KEYS).filter(|key| self.key_credit(now_ms, *key) == 0).map(|it| it as u64));
        usage
    }

    fn head(&self, job: &Job) -> Head {
        let weight = self.settings.weights[job.key];
        Head { key: job.key as u64, weight, is_new: false, age: Some(age(job)) }
    }

    /// Returns a ledger's permitted jobs and their shares, in its order.
    fn line(&self, broker: usize, topic: usize, order: Order, usage: &Usage) -> Vec<(Job, u64)> {
        let own = self.waiting.iter().filter(|job| job.broker == broker && job.topic == topic);
        let mut line: Vec<_> =
            own.filter_map(|job| Some((*job, usage.share(&self.head(job))?))).collect();
        line.sort_by_key(|(job, share)| {
            let level = match order.levels {
                LevelOrder::From(first) => job.level.wrapping_sub(first),
                _ => !job.level,
            };
            (level, *share, job.key, job.is_retry == order.new_first)
        });
        line
    }

    fn offer<S>(
        &self,
        source: S,
        broker: usize,
        topic: usize,
        order: Order,
        usage: &Usage,
    ) -> Option<Offer<S>> {
        let mut line = self.line(broker, topic, order, usage);
        let level = line.first()?.0.level;
        line.retain(|(job, _)| job.level == level);
        line.dedup_by_key(|(job, _)| job.key);
        Some(Offer { source, level, heads: line.iter().map(|(job, _)| self.head(job)).collect() })
    }

    /// Returns the keys of the deliveries that a pop leaves to other topics.
    fn reservations(
        &mut self,
        now_ms: i64,
        broker: usize,
        topic: usize,
        usage: &Usage,
        before: &Cutoff,
        new_first: bool,
    ) -> Vec<u64> {
        let Settings { brokers, topics, .. } = self.settings;
        let usual = Rotation::default().order(Policy::default());
        let offer =
            |broker, topic: usize| self.offer(topic.to_string(), broker, topic, usual, usage);
        let mut order = usual;
        order.new_first = new_first && brokers > 1;
        let Some(mut own) = self.offer(topic.to_string(), broker, topic, order, usage) else {
            return Vec::new();
        };
        before.reorder(&mut own);
        let others = (0..topics).filter(|other| *other != topic);
        let others: Vec<_> =
            others.flat_map(|it| (0..brokers).filter_map(move |at| offer(at, it))).collect();
        let earlier =
            self.brokers[broker].topics.predecessors(now_ms, &own, &others, usage, brokers > 1);
        earlier.into_iter().map(|(_, key)| key).collect()
    }

    fn pop(
        &mut self,
        now_ms: i64,
        broker: usize,
        topic: usize,
        order: Order,
        before: &Cutoff,
    ) -> Result<Vec<Job>, Shortfall> {
        let Settings { interval_ms, key_interval_ms, .. } = self.settings;
        let mut usage = self.usage(now_ms);
        let credit = interval_ms.map_or(u32::MAX, |it| self.throttle.credit(now_ms, rate(it)));
        let mut allowed = usage.free().min(credit) as usize;
        if allowed == 0 || now_ms < self.brokers[broker].late_until_ms {
            return Err(usage.shortfall(0));
        }
        for key in self.reservations(now_ms, broker, topic, &usage, before, order.new_first) {
            usage.reserve(key);
            allowed = allowed.saturating_sub(1);
        }
        let mut batch = Vec::new();
        while batch.len() < allowed.min(self.settings.batch) {
            let passes = |(job, _): &(Job, u64)| {
                let older = before.age(job.level, job.key as u64);
                before.reaches(order.levels, job.level)
                    && older.is_none_or(|older| !age(job).must_follow(older, order.new_first))
                    && self.key_credit(now_ms, job.key) > usage.key(job.key as u64).reserved
            };
            let Some((job, share)) =
                self.line(broker, topic, order, &usage).into_iter().find(passes)
            else {
                break;
            };
            let line = self.line(broker, topic, order, &usage);
            let known = batch.iter().chain(line.iter().map(|(it, _)| it)).map(|it| self.head(it));
            let current = known.filter_map(|it| Some((it.key, usage.share(&it)?))).collect();
            if !batch.is_empty() && before.ends_batch(job.level, share, &current) {
                break;
            }
            self.waiting.retain(|other| *other != job);
            self.leased.push(job);
            usage.add_key_leases([(job.key as u64, 1)]);
            interval_ms.inspect(|it| self.throttle.charge(now_ms, rate(*it), 1));
            key_interval_ms.inspect(|it| self.key_throttles[job.key].charge(now_ms, rate(*it), 1));
            self.brokers[broker].topics.record_delivery(&topic.to_string());
            batch.push(job);
        }
        if batch.is_empty() { Err(usage.shortfall(allowed)) } else { Ok(batch) }
    }
}

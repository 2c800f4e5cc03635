//! Draws a group's settings, its workers, its jobs and one fault. Times are in milliseconds.

use std::fmt;
use std::ops::Range;

use waybill_protocol::group_settings::{self as settings, Attributes};

use crate::cluster::{TOPICS, TopicType};
use crate::rng::Rng;

pub(crate) const RETRY_MS: i64 = 2_000;
const JOBS: usize = 36;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// Each broker is killed in turn, and is back after `pause_ms`.
    Brokers,
    /// The same, while the last sidecar starts anew in each pause.
    BrokersAndSidecar,
    Sidecar,
    /// The `victim` answers nothing for `pause_ms`.
    Silence,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    pub(super) send_ms: i64,
    pub(crate) topic: usize,
    pub(super) broker: usize,
    /// Also its message group.
    pub(super) tenant: i64,
    pub(super) level: i64,
    pub(crate) work_ms: i64,
    pub(crate) fails_once: bool,
}

/// One seed's run. It displays as lines of a word and `name=value` pairs.
#[derive(Debug)]
pub struct Mix {
    pub(super) brokers: usize,
    pub(super) sidecars: usize,
    pub(super) topics: usize,
    pub(super) queues: i32,
    pub(super) topic_type: TopicType,
    pub(super) workers: usize,
    /// Of each worker. They are also its slots, unless those are `auto`.
    pub(crate) threads: usize,
    /// Whether each worker reads all topics.
    pub(super) shares_workers: bool,
    /// Whether lite topics stand in for the message groups, in the simulation.
    pub(crate) is_lite: bool,
    pub(super) attributes: Attributes,
    /// The attributes from the last send on.
    pub(super) later_attributes: Attributes,
    pub(crate) jobs: Vec<Job>,
    pub(super) fault: Fault,
    pub(super) victim: usize,
    pub(super) pause_ms: i64,
}

impl Mix {
    /// Draws the mix of a seed.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        use {Fault as F, TopicType as T};
        let rng = &mut Rng::new(seed);
        let topic_type = *rng.pick(&[T::Normal, T::Normal, T::Normal, T::Priority, T::Fifo]);
        let fault = *rng.pick(&[
            F::None,
            F::None,
            F::None,
            F::Brokers,
            F::BrokersAndSidecar,
            F::Sidecar,
            F::Silence,
        ]);
        let brokers = *rng.pick(&[1, 2, 3]);
        let mut mix = Self {
            brokers,
            sidecars: *rng.pick(&[1, 2]),
            topics: *rng.pick(&[1, 2]),
            queues: *rng.pick(&[3, 8, 16]),
            topic_type,
            workers: *rng.pick(&[2, 3]),
            // A history does not show the leases that wait behind their message group.
            threads: if topic_type == T::Fifo { 1 } else { *rng.pick(&[1, 2, 3]) },
            attributes: Attributes::new(),
            later_attributes: Attributes::new(),
            shares_workers: false,
            is_lite: false,
            jobs: Vec::new(),
            fault,
            victim: rng.draw() as usize % brokers,
            pause_ms: if fault == F::Silence { 20_000 } else { rng.within(500..=4_000) },
        };
        mix.draw_settings(rng);
        mix.draw_jobs(rng);
        mix.draw_variations(rng);
        mix.draw_change(rng);
        mix
    }

    fn draw_settings(&mut self, rng: &mut Rng) {
        let mut values = vec![
            (settings::MAX_LEASES, *rng.pick(&["", "", "", "1", "1", "2", "4"])),
            (settings::MAX_RATE, *rng.pick(&["", "", "", "", "2", "40/m"])),
        ];
        if self.topic_type != TopicType::Fifo && rng.chance(500) {
            values.push((settings::FAIRNESS_KEY, "tenant"));
            values.push((settings::MAX_KEY_LEASES, *rng.pick(&["", "1", "2"])));
            values.push((settings::MAX_KEY_RATE, *rng.pick(&["", "", "1", "900/h"])));
        }
        for (setting, value) in values.into_iter().filter(|(_, value)| !value.is_empty()) {
            self.attributes.insert(setting.key.into(), value.into());
        }
        self.attributes.insert(settings::SLOTS.key.into(), self.threads.to_string());
    }

    /// Jobs come in spells for one topic and broker, which no rotation would serve by age.
    fn draw_jobs(&mut self, rng: &mut Rng) {
        let is_fifo = self.topic_type == TopicType::Fifo;
        let is_narrow = self.attributes.contains_key(settings::MAX_LEASES.key);
        let failures = if is_fifo { 0 } else { *rng.pick(&[0, 150]) };
        let (mut send_ms, mut topic, mut broker) = (0, 0, 0);
        for number in 0..JOBS {
            if number % 9 == 0 {
                topic = rng.draw() as usize % self.topics;
                broker = rng.draw() as usize % self.brokers;
            }
            send_ms += rng.within(0..=400);
            let tenant = *rng.pick(&[0, 0, 0, 1, 1, 2]);
            self.jobs.push(Job {
                send_ms,
                topic,
                broker: if is_fifo { tenant as usize % self.brokers } else { broker },
                tenant,
                level: if self.topic_type == TopicType::Priority { rng.within(0..=2) } else { 0 },
                work_ms: rng.within(100..=if is_narrow { 2_500 } else { 6_000 }),
                fails_once: rng.chance(failures),
            });
        }
    }

    fn draw_variations(&mut self, rng: &mut Rng) {
        let is_fifo = self.topic_type == TopicType::Fifo;
        self.is_lite = is_fifo && self.topics == 1 && rng.chance(600);
        self.shares_workers = self.topics > 1 && rng.chance(300);
        if !is_fifo && rng.chance(300) {
            self.attributes.remove(settings::SLOTS.key);
        }
        if self.attributes.contains_key(settings::FAIRNESS_KEY.key) && rng.chance(400) {
            self.attributes.insert(settings::FAIRNESS_WEIGHTS.key.into(), "1:2,2:3".into());
        }
        if self.topic_type == TopicType::Priority && rng.chance(500) {
            self.attributes.insert(settings::PRIORITY_FACTOR.key.into(), "75".into());
        }
    }

    /// Raises, lowers or removes limits.
    fn draw_change(&mut self, rng: &mut Rng) {
        self.later_attributes = self.attributes.clone();
        for (setting, values) in [
            (settings::MAX_LEASES, ["", "1", "3", "6"]),
            (settings::MAX_RATE, ["", "1", "5", "50/m"]),
            (settings::MAX_KEY_LEASES, ["", "1", "2", "3"]),
            (settings::MAX_KEY_RATE, ["", "1", "2", "20/m"]),
        ] {
            if let Some(value) = self.later_attributes.get_mut(setting.key)
                && rng.chance(300)
            {
                *value = (*rng.pick(&values)).into();
            }
        }
        self.later_attributes.retain(|_, value| !value.is_empty());
    }

    pub(super) fn is_auto(&self) -> bool {
        !self.attributes.contains_key(settings::SLOTS.key)
    }

    pub(crate) fn topics_of(&self, worker: usize) -> Range<usize> {
        let own = worker % self.topics;
        if self.shares_workers { 0..self.topics } else { own..own + 1 }
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { brokers, sidecars, queues, topic_type, fault, victim, pause_ms, .. } = self;
        writeln!(out, "servers brokers={brokers} sidecars={sidecars}")?;
        writeln!(out, "fault kind={fault:?} victim={victim} pause_ms={pause_ms}")?;
        write!(out, "group retry-delays={RETRY_MS}ms")?;
        for setting in settings::ALL {
            if let Some(value) = setting.text(&self.attributes) {
                write!(out, " {}={value}", setting.option)?;
            }
        }
        writeln!(out)?;
        for setting in settings::ALL {
            let value = setting.text(&self.later_attributes);
            if value != setting.text(&self.attributes) {
                writeln!(
                    out,
                    "change option={} value={}",
                    setting.option,
                    value.unwrap_or_default()
                )?;
            }
        }
        for name in &TOPICS[..self.topics] {
            writeln!(
                out,
                "topic name={name} type={topic_type:?} queues={queues} lite={}",
                self.is_lite
            )?;
        }
        for worker in 0..self.workers {
            let topics = TOPICS[self.topics_of(worker)].join(",");
            writeln!(out, "worker topics={topics} threads={}", self.threads)?;
        }
        for Job { send_ms, topic, tenant, level, work_ms, fails_once, .. } in &self.jobs {
            write!(out, "job send_ms={send_ms} topic={} tenant={tenant}", TOPICS[*topic])?;
            writeln!(out, " level={level} work_ms={work_ms} failures={}", u8::from(*fails_once))?;
        }
        Ok(())
    }
}

//! Draws a group's settings, its workers, its jobs and one fault. Times are in milliseconds.

use std::fmt;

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
    pub(super) topic: usize,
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
    pub(crate) slots: usize,
    pub(super) attributes: Attributes,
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
            slots: if topic_type == T::Fifo { 1 } else { *rng.pick(&[1, 2, 3]) },
            attributes: Attributes::new(),
            jobs: Vec::new(),
            fault,
            victim: rng.draw() as usize % brokers,
            pause_ms: if fault == F::Silence { 20_000 } else { rng.within(500..=4_000) },
        };
        mix.draw_settings(rng);
        mix.draw_jobs(rng);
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
        self.attributes.insert(settings::SLOTS.key.into(), self.slots.to_string());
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

    pub(crate) fn topic_of(&self, worker: usize) -> usize {
        worker % self.topics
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
        for name in &TOPICS[..self.topics] {
            writeln!(out, "topic name={name} type={topic_type:?} queues={queues}")?;
        }
        for worker in 0..self.workers {
            writeln!(out, "worker topic={}", TOPICS[self.topic_of(worker)])?;
        }
        for Job { send_ms, topic, tenant, level, work_ms, fails_once, .. } in &self.jobs {
            write!(out, "job send_ms={send_ms} topic={} tenant={tenant}", TOPICS[*topic])?;
            writeln!(out, " level={level} work_ms={work_ms} failures={}", u8::from(*fails_once))?;
        }
        Ok(())
    }
}

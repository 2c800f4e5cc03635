//! Draws settings and jobs.

pub(crate) const KEYS: usize = 3;
pub(crate) const LEVELS: usize = 3;
const JOBS_MAX: usize = 14;

/// A linear congruential generator, so that a seed names its case for good.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % end
    }

    pub(crate) fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) brokers: usize,
    pub(crate) topics: usize,
    pub(crate) batch: usize,
    /// Present if the topics have levels.
    pub(crate) priority_factor: Option<u32>,
    pub(crate) is_fair: bool,
    pub(crate) weights: [u32; KEYS],
    pub(crate) max_leases: Option<u32>,
    pub(crate) max_key_leases: Option<u32>,
    /// The group's rate.
    pub(crate) interval_ms: Option<i64>,
    pub(crate) key_interval_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) broker: usize,
    pub(crate) topic: usize,
    pub(crate) level: u32,
    pub(crate) key: usize,
    pub(crate) is_retry: bool,
    /// Unique in its group.
    pub(crate) since_ms: i64,
}

impl Settings {
    pub(crate) fn draw(random: &mut Random) -> Self {
        let is_fair = random.pick(&[false, true]);
        Self {
            brokers: random.pick(&[1, 2, 3]),
            topics: random.pick(&[1, 2, 3]),
            batch: random.pick(&[1, 1, 4]),
            priority_factor: random.pick(&[
                None,
                None,
                None,
                Some(100),
                Some(75),
                Some(50),
                Some(0),
            ]),
            is_fair,
            weights: random.pick(&[[1, 1, 1], [1, 2, 3]]),
            max_leases: random.pick(&[None, Some(1), Some(2), Some(5)]),
            max_key_leases: random.pick(&[None, Some(1), Some(2)]).filter(|_| is_fair),
            interval_ms: random.pick(&[None, None, Some(40), Some(125)]),
            key_interval_ms: random.pick(&[None, None, Some(200)]).filter(|_| is_fair),
        }
    }

    pub(crate) fn draw_jobs(&self, random: &mut Random) -> Vec<Job> {
        let has_retries = random.pick(&[false, true]);
        let keys = if self.is_fair { random.pick(&[1, KEYS, KEYS]) } else { 1 };
        let mut since_ms = 0;
        let numbers = 0..=random.below(JOBS_MAX);
        let draw = |_| {
            since_ms += random.pick(&[1, 600, 1_500]);
            Job {
                broker: random.below(self.brokers),
                topic: random.below(self.topics),
                level: self.priority_factor.map_or(0, |_| random.below(LEVELS) as u32),
                key: random.below(keys),
                is_retry: has_retries && random.pick(&[false, true]),
                since_ms,
            }
        };
        numbers.map(draw).collect()
    }
}

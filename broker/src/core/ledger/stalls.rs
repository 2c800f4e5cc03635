//! Decides which jobs of a group have gone without a report for too long.
//!
//! A job's time begins with the first sweep that sees it. So the caller excuses a job by leaving it
//! out of a sweep, and a restart excuses all.

use std::collections::BTreeMap;

/// The topic, queue, offset and pop time of a delivery.
pub(in crate::core) type DeliveryKey = (u32, u32, u64, i64);

/// Jobs that may wait for each other inside their worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Buffer {
    /// All jobs of a push consumer.
    Consumer { holder: u32 },
    /// The jobs of one receive.
    Batch { holder: u32, pop_time_ms: i64 },
}

/// The facts about a running job at one sweep.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct RunningJob {
    /// `None` if its worker begins each job at once.
    pub(in crate::core) buffer: Option<Buffer>,
    /// The time of its last progress or checkpoint.
    pub(in crate::core) reported_ms: Option<i64>,
    /// The latest time at which a report could be seen to reach the broker.
    pub(in crate::core) reachable_ms: i64,
}

#[derive(Debug)]
struct Silence {
    job: RunningJob,
    since_ms: i64,
    /// The part of this silence that the broker may have caused.
    excused_ms: i64,
    is_overdue: bool,
}

/// The running jobs of one group, as of the last sweep.
#[derive(Debug, Default)]
pub(in crate::core) struct StallWatch(BTreeMap<DeliveryKey, Silence>);

impl StallWatch {
    /// Returns the stalled jobs, and forgets them.
    pub(in crate::core) fn sweep(
        &mut self,
        now_ms: i64,
        timeout_ms: i64,
        running: BTreeMap<DeliveryKey, RunningJob>,
    ) -> Vec<DeliveryKey> {
        let moving = self.moving_buffers(&running);
        let (before, mut stalled) = (std::mem::take(&mut self.0), Vec::new());
        for (key @ (.., pop_time_ms), job) in running {
            let ahead_ms = job.buffer.and_then(|buffer| moving.get(&buffer));
            let may_wait =
                job.reported_ms.is_none() && ahead_ms.is_some_and(|ms| *ms <= pop_time_ms);
            let known = before.get(&key).filter(|_| !may_wait);
            let since_ms = known.map_or(now_ms, |it| it.since_ms.max(job.reported_ms.unwrap_or(0)));
            let excused_ms =
                known.filter(|it| it.since_ms == since_ms).map_or(0, |it| it.excused_ms);
            let is_overdue = job.reachable_ms - since_ms - excused_ms >= timeout_ms;
            // The reports that a short freeze has delayed get one more sweep to arrive.
            if is_overdue && known.is_some_and(|it| it.is_overdue) {
                stalled.push(key);
            } else {
                self.0.insert(key, Silence { job, since_ms, excused_ms, is_overdue });
            }
        }
        stalled
    }

    /// Allows each job this much more time for its next report. Repeated calls do not add up.
    pub(in crate::core) fn excuse(&mut self, ms: i64) {
        self.0.values_mut().for_each(|it| it.excused_ms = it.excused_ms.max(ms));
    }

    /// Returns for each buffer the earliest pop time of a job that has just reported or ended.
    fn moving_buffers(&self, running: &BTreeMap<DeliveryKey, RunningJob>) -> BTreeMap<Buffer, i64> {
        let mut moving = BTreeMap::<Buffer, i64>::new();
        for (key, Silence { job, .. }) in &self.0 {
            if let Some(buffer) = job.buffer
                && running.get(key).is_none_or(|now| now.reported_ms != job.reported_ms)
            {
                let &(.., pop_time_ms) = key;
                let earliest_ms = moving.entry(buffer).or_insert(pop_time_ms);
                *earliest_ms = pop_time_ms.min(*earliest_ms);
            }
        }
        moving
    }
}

//! Chooses the ended jobs whose output makes room for that of newer ones. Pure.

use std::cmp::Reverse;
use std::collections::HashMap;

use crate::rows::output::OutputKey;

/// The most ended jobs whose output is pinned. Each has a row, which every truncation restates.
const JOBS_MAX: u64 = 16_384;

/// The output of an ended job.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndedOutput {
    pub(super) key: OutputKey,
    pub(super) ended_ms: i64,
    pub(super) bytes: u64,
}

/// Divides `space` bytes evenly among the queues, each with its newest jobs. Returns the others.
pub(super) fn surplus(mut jobs: Vec<EndedOutput>, space: u64) -> Vec<OutputKey> {
    jobs.sort_by_key(|job| Reverse(job.ended_ms));
    let mut of_queue: HashMap<u32, u64> = HashMap::new();
    // Each job, after the bytes that its queue would have with it.
    let mut offers = Vec::with_capacity(jobs.len());
    for job in jobs {
        let bytes = job.bytes.max(space / JOBS_MAX).max(1);
        let sum = of_queue.entry(job.key.topic).or_default();
        *sum += bytes;
        offers.push((*sum, bytes, job.key));
    }
    offers.sort_unstable();
    let mut taken = 0;
    let beyond = offers.into_iter().skip_while(|(_, bytes, _)| {
        taken += bytes;
        taken <= space
    });
    beyond.map(|(.., key)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_queue_loses_its_oldest_output() {
        let job = |topic, ended_ms| EndedOutput {
            key: OutputKey { topic, born_ms: ended_ms, ..OutputKey::default() },
            ended_ms,
            bytes: 10,
        };
        let jobs = vec![job(1, 1), job(2, 2), job(2, 3), job(2, 4)];
        assert_eq!(surplus(jobs.clone(), 40), []);
        assert_eq!(surplus(jobs.clone(), 39), [job(2, 2).key]);
        assert_eq!(surplus(jobs, 0).len(), 4);
    }
}

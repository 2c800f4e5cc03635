//! What the producer and the workers of a mix have seen. Times are in milliseconds.

use std::collections::BTreeMap;
use std::ops::Range;

/// One attempt of a job.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) job: usize,
    pub(super) worker: usize,
    /// Before its beginning, if it has waited for a thread.
    pub(super) received_ms: i64,
    pub(super) time: Range<i64>,
    pub(super) is_first: bool,
    pub(super) is_done: bool,
}

/// The events of one run of a mix.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(super) sent_ms: BTreeMap<usize, i64>,
    /// The broker of each job, if the producer has chosen it.
    pub(super) brokers: BTreeMap<usize, usize>,
    /// Jobs that wait in a worker's buffer. Published clients do not show theirs.
    buffered_ms: BTreeMap<usize, i64>,
    /// In the order in which they began.
    pub(super) runs: Vec<Run>,
    pub(super) fault: Option<Range<i64>>,
    /// The times at which a sidecar was killed.
    pub(super) kills_ms: Vec<i64>,
    /// The time in which the brokers get new limits.
    pub(super) change: Option<Range<i64>>,
}

impl History {
    /// Reads lines `TIME EVENT JOB WORKER`, in any order.
    ///
    /// # Panics
    /// If a line has another form.
    #[must_use]
    pub fn read(text: &str) -> Self {
        let number = |word: &str| word.parse::<usize>().expect("a number");
        let mut lines: Vec<Vec<_>> = text.lines().map(|line| line.split(' ').collect()).collect();
        lines.sort_by_key(|words| number(words[0]));
        let mut history = Self::default();
        for words in lines {
            history.note(number(words[0]) as i64, words[1], number(words[2]), number(words[3]));
        }
        history
    }

    pub(crate) fn note(&mut self, at_ms: i64, event: &str, job: usize, worker: usize) {
        match event {
            "sent" => _ = self.sent_ms.insert(job, at_ms),
            "fault" => self.fault = Some(at_ms..at_ms),
            "healed" => self.fault.as_mut().expect("a fault").end = at_ms,
            "change" => self.change = Some(at_ms..at_ms),
            "changed" => self.change.as_mut().expect("a change").end = at_ms,
            "received" => _ = self.buffered_ms.insert(job, at_ms),
            "begin" => {
                let is_first = self.runs_of(job).next().is_none();
                self.runs.push(Run {
                    job,
                    worker,
                    received_ms: self.buffered_ms.remove(&job).unwrap_or(at_ms),
                    time: at_ms..i64::MAX / 2,
                    is_first,
                    is_done: false,
                });
            }
            "done" | "failed" => {
                let run = self.runs.iter_mut().rfind(|run| (run.job, run.worker) == (job, worker));
                let run = run.expect("a job that has begun");
                run.time.end = at_ms;
                run.is_done = event == "done";
            }
            _ => panic!("unknown event {event}"),
        }
    }

    pub(super) fn runs_of(&self, job: usize) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.job == job)
    }

    pub(super) fn running(&self, at_ms: i64) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.time.contains(&at_ms))
    }

    /// Returns the same events as if each job had begun when it was received.
    pub(super) fn without_buffers(&self) -> Self {
        let mut history = self.clone();
        history.runs.iter_mut().for_each(|run| run.time.start = run.received_ms);
        history.runs.sort_by_key(|run| run.time.start);
        history
    }

    pub(super) fn is_done(&self, job: usize, at_ms: i64) -> bool {
        self.runs_of(job).any(|run| run.is_done && run.time.end <= at_ms)
    }
}

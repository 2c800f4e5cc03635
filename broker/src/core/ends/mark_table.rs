//! Two bits for each job, as runs of equal words. Pure.
//!
//! Any number of neighbours with one end take three runs, and mixed ends one run for 128 jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::rows::mark::{Run, RunStart, Scope, Word};

const BITS: u64 = u128::BITS as u64;

/// An event that changes the marks of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MarkEvent {
    Success,
    /// The job gets a row with its end instead.
    Failure,
    Skip,
    /// The job is unfinished again. An earlier success stands until a worker ends it anew.
    Replay,
}

impl MarkEvent {
    fn apply(self, Word { succeeded, skipped }: Word, jobs: u128) -> Word {
        match self {
            Self::Success => Word { succeeded: succeeded | jobs, skipped: skipped & !jobs },
            Self::Failure => Word { succeeded: succeeded & !jobs, skipped: skipped & !jobs },
            Self::Skip => Word { succeeded, skipped: skipped | jobs },
            Self::Replay => Word { succeeded, skipped: skipped & !jobs },
        }
    }
}

/// The marks of one job.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Marks {
    pub(super) has_succeeded: bool,
    pub(super) was_skipped: bool,
}

#[derive(Debug, Default)]
pub(super) struct MarkTable {
    runs: BTreeMap<RunStart, Run>,
    changed: BTreeSet<RunStart>,
}

impl MarkTable {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Adds a stored run, after those before it. A crash or a repair may have left an overlap.
    pub(super) fn restore(&mut self, start @ (scope, first): RunStart, run: Run) {
        if let Some((earlier_start, earlier)) = self.runs.range_mut((scope, 0)..start).next_back()
            && earlier.end > first
        {
            earlier.end = first;
            self.changed.insert(*earlier_start);
        }
        self.runs.insert(start, run);
    }

    pub(super) fn get(&self, scope: Scope, offset: u64) -> Marks {
        let word = self.word(scope, offset / BITS);
        let bit = 1 << (offset % BITS);
        Marks { has_succeeded: word.succeeded & bit != 0, was_skipped: word.skipped & bit != 0 }
    }

    fn word(&self, scope: Scope, number: u64) -> Word {
        let run = self.runs.range((scope, 0)..=(scope, number)).next_back();
        run.filter(|(_, run)| run.end > number).map(|(_, run)| run.word).unwrap_or_default()
    }

    pub(super) fn apply(&mut self, event: MarkEvent, scope: Scope, offsets: Range<u64>) {
        if offsets.is_empty() {
            return;
        }
        let first = offsets.start / BITS;
        let last = (offsets.end - 1) / BITS;
        // The neighbours are rebuilt too, so that equal runs merge.
        let near = self.runs.range((scope, 0)..=(scope, last + 1)).rev();
        let near = near.take_while(|(_, run)| run.end >= first);
        let mut old: BTreeMap<u64, Run> = near.map(|((_, from), run)| (*from, *run)).collect();
        let mut cuts = BTreeSet::from([first, first + 1, last, last + 1]);
        cuts.extend(old.iter().flat_map(|(from, run)| [*from, run.end]));
        let mut new: Vec<(u64, Run)> = Vec::new();
        for (&from, &end) in cuts.iter().zip(cuts.iter().skip(1)) {
            let jobs = bits_from(offsets.start, from) & !bits_from(offsets.end, from);
            let word = event.apply(self.word(scope, from), jobs);
            match new.last_mut() {
                Some((_, run)) if run.word == word => run.end = end,
                _ => new.push((from, Run { end, word })),
            }
        }
        for (from, run) in new {
            if run.word != Word::default() && old.remove(&from) != Some(run) {
                self.runs.insert((scope, from), run);
                self.changed.insert((scope, from));
            }
        }
        old.into_keys().for_each(|from| self.remove((scope, from)));
    }

    pub(super) fn remove(&mut self, start: RunStart) {
        self.runs.remove(&start);
        self.changed.insert(start);
    }

    /// Returns the first run at or after `start`, with its offsets.
    pub(super) fn next_run(&self, start: RunStart) -> Option<(RunStart, Range<u64>)> {
        let (start, run) = self.runs.range(start..).next()?;
        Some((*start, start.1.saturating_mul(BITS)..run.end.saturating_mul(BITS)))
    }

    /// Returns the rows to write or delete, in an order in which no prefix loses a mark.
    pub(super) fn take_changes(&mut self) -> Vec<(RunStart, Option<Run>)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        let rows = changed.map(|start| (start, self.runs.get(&start).copied()));
        let (written, deleted): (Vec<_>, Vec<_>) = rows.partition(|(_, run)| run.is_some());
        written.into_iter().rev().chain(deleted).collect()
    }
}

/// Returns the bits of the word `number` that stand for `offset` and later ones.
fn bits_from(offset: u64, number: u64) -> u128 {
    match offset.saturating_sub(number.saturating_mul(BITS)) {
        BITS.. => 0,
        before => u128::MAX << before,
    }
}

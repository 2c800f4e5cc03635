//! What a checkpoint does to the runs: it adds one, merges some and drops the truncated ones.
//!
//! Pure but for [`RunFiles`]. A run covers a stretch of the log, so retention frees whole files.

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

use super::deduplicated::{self, Firsts};
use super::manifest::Manifest;
use super::merge::{Postings, merge};
use super::posting::{FIRST_PROPERTY, Posting};
use super::recent::Recent;
use super::run::{self, Run, RunInfo, Source, Span};
use crate::index::IndexError;

/// Runs are merged once that makes the largest this many times larger.
const GROWTH: u64 = 4;
/// Runs with this many postings together are always merged.
const SMALL_POSTINGS: u64 = 4_096;
/// The most postings that a merge writes, which bounds the duration of a checkpoint.
const MERGED_POSTINGS_MAX: u64 = 5_000_000;
/// A merged run covers at most one in this many parts of the log, or one segment.
const LOG_PARTS: u64 = 4;

/// The part of the index by key that a checkpoint writes.
#[derive(Debug)]
pub(crate) struct KeySnapshot {
    pub(super) postings: Arc<Recent>,
    pub(super) deduplication: Arc<Firsts>,
    pub(super) span: Span,
    pub(super) log_start: u64,
    pub(super) runs: Vec<Arc<Run>>,
    /// The lower bound of the queue of each property's scope.
    pub(super) lowest_offsets: BTreeMap<u32, u64>,
    /// It lacks the runs.
    pub(super) manifest: Manifest,
}

/// The runs after a checkpoint.
#[derive(Debug)]
pub(crate) struct Runs {
    pub(super) runs: Vec<Arc<Run>>,
    /// The number of runs that were ever written.
    pub(super) ids: u64,
}

/// Where runs are kept.
pub(super) trait RunFiles {
    /// Durably stores what `write` writes, replacing any earlier attempt.
    fn create(
        &self,
        id: u64,
        write: impl FnOnce(&mut dyn Write) -> Result<RunInfo, IndexError>,
    ) -> Result<(RunInfo, Box<dyn Source>), IndexError>;
}

impl KeySnapshot {
    /// Writes the new runs. A repetition writes the same ones.
    pub(super) fn write_runs(
        &self,
        files: &impl RunFiles,
        segment_bytes: u64,
    ) -> Result<Runs, IndexError> {
        let is_retained = |run: &&Arc<Run>| run.info.span.end > self.log_start;
        let runs = self.runs.iter().filter(is_retained).cloned().collect();
        let mut now = Runs { runs, ids: self.manifest.run_ids };
        let old = now.runs.len();
        let mut sizes: Vec<_> =
            now.runs.iter().map(|it| (it.info.postings, it.info.span)).collect();
        let new = self.postings.len() + self.deduplication.len();
        let has_new = new > 0;
        sizes.extend(has_new.then_some((new as u64, self.span)));
        let span_max =
            (self.span.end.saturating_sub(self.log_start) / LOG_PARTS).max(segment_bytes);
        let merged = choose_merge(&sizes, span_max).unwrap_or(0..0);
        if has_new {
            let from = if merged.end > old { merged.start } else { old };
            self.replace(&mut now, from..old, true, files)?;
        }
        if !merged.is_empty() && merged.end <= old {
            self.replace(&mut now, merged, false, files)?;
        }
        Ok(now)
    }

    /// Replaces some runs by one that has their live postings, and perhaps the new ones.
    fn replace(
        &self,
        now: &mut Runs,
        which: Range<usize>,
        with_new: bool,
        files: &impl RunFiles,
    ) -> Result<(), IndexError> {
        let inputs: Vec<_> = now.runs.drain(which.clone()).collect();
        let spans = inputs.iter().map(|run| run.info.span).chain(with_new.then_some(self.span));
        let join = |a: Span, b: Span| Span {
            start: a.start,
            end: b.end,
            newest_ms: a.newest_ms.max(b.newest_ms),
        };
        let span = spans.reduce(join).unwrap_or(self.span);
        let all = Posting::default()..=Posting { scope: u32::MAX, key: u64::MAX, value: u64::MAX };
        let mut sources: Vec<Postings<'_>> = Vec::new();
        for run in &inputs {
            sources.push(Box::new(run.range(all.clone())));
        }
        if with_new {
            sources.push(Box::new(self.postings.bucketed(all.clone()).map(Ok)));
            sources.push(Box::new(self.postings.tree.iter().copied().map(Ok)));
            sources.push(Box::new(deduplicated::sorted(&self.deduplication).into_iter().map(Ok)));
        }
        let live = merge(sources).filter(|it| !matches!(it, Ok(it) if !self.is_live(it)));
        let id = now.ids;
        now.ids += 1;
        let (info, source) = files.create(id, |out| run::write(id, span, live, out))?;
        if info.postings > 0 {
            now.runs.insert(which.start, Arc::new(Run::open(info, source)?));
        }
        Ok(())
    }

    fn is_live(&self, posting: &Posting) -> bool {
        let lowest = || self.lowest_offsets.get(&posting.scope);
        posting.scope < FIRST_PROPERTY || lowest().is_some_and(|min| posting.value >= *min)
    }

    pub(super) fn manifest(&self, written: &Runs) -> Manifest {
        let runs = written.runs.iter().map(|run| run.info).collect();
        Manifest { runs, run_ids: written.ids, ..self.manifest.clone() }
    }
}

/// Returns the longest stretch of runs that is worth merging, given their postings and spans.
fn choose_merge(runs: &[(u64, Span)], span_max: u64) -> Option<Range<usize>> {
    let mut best = 0..1;
    for (from, (_, first)) in runs.iter().enumerate() {
        let (mut total, mut largest) = (0, 0);
        for (to, (postings, last)) in runs.iter().enumerate().skip(from) {
            (total, largest) = (total + postings, largest.max(*postings));
            if total > MERGED_POSTINGS_MAX || last.end.saturating_sub(first.start) > span_max {
                break;
            }
            // Checkpoints are never quite of the same size.
            let pays = total > largest * (GROWTH - 1) || total <= SMALL_POSTINGS;
            if pays && to + 1 - from >= best.len() {
                best = from..to + 1;
            }
        }
    }
    Some(best).filter(|best| best.len() > 1)
}

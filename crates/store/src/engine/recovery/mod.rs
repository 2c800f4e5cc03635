//! Recovery: opening a store verifies, repairs and replays the log since the last checkpoint.
//!
//! The log is not modified until it is certain that the discarded part was never confirmed.

pub(crate) mod refusal;

use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use tracing::{info, warn};

use self::refusal::RequiredEnd;
use super::state::{Snapshot, State};
use super::{IndexCoverage, Shared, checkpoint, directory};
use crate::disk::parents::sync_parents;
use crate::error::{StoreError, io_error};
use crate::index::delayed_counts::{COUNTED, DelayedCounts};
use crate::index::load::{
    indexed_position, load_applied, load_delayed_counts, load_queues, load_segment_stats,
};
use crate::index::queues::Queues;
use crate::index::{self, Index, IndexError};
use crate::keys::checkpoint::Runs;
use crate::keys::table::KeyTable;
use crate::log::confirmed::{self, Confirmed, ConfirmedFile};
use crate::log::record::{Operation, Operations};
use crate::log::repair;
use crate::log::scan::{self, End, ScanStep, Scanner};
use crate::log::segment::{self, SEGMENT_HEADER, Segment};
use crate::log::segment_stats::SegmentStatsTable;
use crate::log::segments::{self, Segments};
use crate::log::space::Space;
use crate::log::spares::Spares;
use crate::log::writer::Writer;
use crate::options::Options;
use crate::rows::index::AppliedPosition;
use crate::rows::parked::ParkedMessage;
use crate::{keys, rows};

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::recovery";

/// Recovers the store in a locked directory that has the whole log.
pub(crate) fn recover_volume(options: Options) -> Result<(Shared, Writer), StoreError> {
    let dir = options.dir.clone();
    directory::remove_staging(&dir);
    let confirmed = Confirmed::read(&dir, &*options.disk)
        .map_err(|error| io_error("reading", &dir.join(confirmed::FILE), error))?;
    if confirmed.is_damaged {
        warn!(
            target: LOG_TARGET,
            file = %dir.join(confirmed::FILE).display(), "the file is damaged, writing it anew"
        );
    }
    let (shared, writer) = volume_segments(&options, confirmed)
        .and_then(|segments| recover(options, segments, KnownEnd::AtLeast(confirmed)))
        .map_err(|error| refusal::with_advice(error, &dir))?;
    if confirmed.written > writer.end() {
        let (from, to) = (writer.end(), confirmed.written);
        warn!(
            target: LOG_TARGET,
            from, to, "a crash of the machine has lost confirmed changes that were not synced"
        );
    }
    match ConfirmedFile::open(&dir, &*shared.options.disk, writer.end(), confirmed) {
        Ok(file) => shared.flusher.report_to(file),
        // A store must open on a full disk, too.
        Err(error) => warn!(
            target: LOG_TARGET,
            %error,
            file = %dir.join(confirmed::FILE).display(),
            "cannot write the file; until the next start, a lost end of the log may go unnoticed"
        ),
    }
    Ok((shared, writer))
}

/// Returns the segments of a volume. Creates the first one if the store is new.
fn volume_segments(
    options: &Options,
    confirmed: Confirmed,
) -> Result<Vec<Arc<Segment>>, StoreError> {
    let (dir, log_dir) = (&options.dir, options.log_dir());
    let segments = list_segments(&log_dir)?;
    if !segments.is_empty() {
        return Ok(segments);
    }
    let indexed = if index::exists(dir) { indexed_position(dir)? } else { None };
    let reached = confirmed.position.max(indexed.unwrap_or(0));
    if reached > SEGMENT_HEADER {
        let end = End { position: 0, segment: 0, reason: scan::NOTHING_WRITTEN };
        return Err(refusal::ends_early(&log_dir, &[], end, reached));
    }
    // Before the segment, with which the next start would no longer count as the first.
    sync_parents(&log_dir).map_err(|error| io_error("syncing", &log_dir, error))?;
    let (segment, _) = Segment::create(&log_dir, 0, options.segment_bytes, &*options.disk)
        .map_err(|error| io_error("creating a segment in", &log_dir, error))?;
    Ok(vec![Arc::new(segment)])
}

/// Recovers a cache from its segments.
///
/// Its log is known to end at `restored_end`, and the indexed part may be absent.
pub(crate) fn recover_segments(
    options: Options,
    segments: Vec<Arc<Segment>>,
    restored_end: u64,
) -> Result<(Shared, Writer), StoreError> {
    // Best effort: the file of a volume that has moved in says nothing about a cache.
    let _ = std::fs::remove_file(options.dir.join(confirmed::FILE));
    recover(options, segments, KnownEnd::Restored(restored_end))
}

/// What is known about the end of a log before it is read.
#[derive(Debug, Clone, Copy)]
enum KnownEnd {
    /// On a volume.
    AtLeast(Confirmed),
    /// In a cache.
    Restored(u64),
}

fn recover(
    options: Options,
    mut segments: Vec<Arc<Segment>>,
    known: KnownEnd,
) -> Result<(Shared, Writer), StoreError> {
    let (dir, log_dir) = (options.dir.clone(), options.log_dir());
    let (valid, indexed) = open_index(&dir, &segments, matches!(known, KnownEnd::Restored(_)))?;
    let start = match &valid {
        Some(valid) => valid.start,
        None => ReplayStart { applied: beginning(&segments), segment: 0 },
    };

    let indexed_start = valid.as_ref().map_or(0, |valid| valid.log_start);
    let verify_from = start.applied.position.saturating_sub(options.verify_bytes);
    let verified = match known {
        KnownEnd::AtLeast(_) if options.verify_bytes > 0 => {
            segment_start(&segments, verify_from.max(indexed_start), start)
        }
        _ => start,
    };
    let ScannedLog { end, durable, torn, log_start } =
        check(&log_dir, &segments, verified, known, indexed)?;
    check_beginning(&segments, log_start.max(indexed_start))?;
    let tail = repair::repair(
        &log_dir,
        &mut segments,
        end,
        durable,
        &torn,
        options.segment_bytes,
        &*options.disk,
    )
    .map_err(|error| io_error("repairing", &log_dir, error))?;
    if valid.is_none() && matches!(known, KnownEnd::AtLeast(_)) {
        repair::restore_sizes(&segments, &*options.disk)
            .map_err(|error| io_error("repairing", &log_dir, error))?;
    }
    if end.position > start.applied.position {
        info!(
            target: LOG_TARGET,
            from = start.applied.position, to = end.position, "replaying the log"
        );
    }

    let (index, queues, segment_stats, delayed, keys) = match valid {
        Some(valid) => (valid.index, valid.queues, valid.segment_stats, valid.delayed, valid.keys),
        None => (
            new_index(&dir)?,
            Queues::default(),
            SegmentStatsTable::default(),
            DelayedCounts::default(),
            KeyTable::default(),
        ),
    };
    let state =
        RwLock::new(State::new(queues, segment_stats, delayed, keys, indexed_start, start.applied));
    let spares = Spares::open(&options);
    let indexed = replay(&segments, start, end, &state, &index, &spares, &options)?;
    recount_if_uncertain(&state, &index)?;

    let next_base = tail.current.0.end();
    let space = Space::new(&options, spares, tail.next, next_base);
    let writer = Writer::new(options.disk.clone(), tail.current, end.position);
    let segments = Segments::new(segments, end.position);
    let shared = Shared::new(options, segments, space, state, index, &writer, indexed);
    Ok((shared, writer))
}

/// Lists the segments, checking that they are valid and contiguous.
pub(crate) fn list_segments(log_dir: &Path) -> Result<Vec<Arc<Segment>>, StoreError> {
    let mut segments: Vec<Arc<Segment>> = Vec::new();
    let found = segment::list(log_dir).map_err(|error| io_error("listing", log_dir, error))?;
    // A volume has the guard if it repeats an interrupted move with another object store.
    for found in found.into_iter().filter(|found| found.base != segment::GUARD_BASE) {
        if let Some(expected) =
            segments.last().map(|segment| segment.end()).filter(|end| *end != found.base)
        {
            return Err(refusal::missing_before(&found.path, found.base, expected));
        }
        // A crash cannot cause this: a segment is renamed only after its header is durable.
        let segment = found.segment.ok_or_else(|| StoreError::Corrupt {
            file: found.path,
            position: found.base,
            reason: "the header of the segment is damaged, so its records cannot be read".into(),
        })?;
        segments.push(Arc::new(segment));
    }
    Ok(segments)
}

/// Checks that no segment is missing between the recorded log start and the first file.
fn check_beginning(segments: &[Arc<Segment>], log_start: u64) -> Result<(), StoreError> {
    match segments.first() {
        Some(first) if first.base > log_start => {
            Err(refusal::missing_before(&first.path, first.base, log_start))
        }
        _ => Ok(()),
    }
}

/// Returns the position of the first record.
fn beginning(segments: &[Arc<Segment>]) -> AppliedPosition {
    let first = segments.first().map_or(0, |segment| segment.first());
    AppliedPosition { position: first, last_record: first }
}

/// Returns the first record of the segment that has `position`, but nothing after `latest`.
fn segment_start(segments: &[Arc<Segment>], position: u64, latest: ReplayStart) -> ReplayStart {
    let segment = segments.partition_point(|it| it.end() <= position).min(latest.segment);
    ReplayStart { applied: beginning(segments.get(segment..).unwrap_or_default()), segment }
}

/// The position and the segment at which the replay starts.
#[derive(Debug, Clone, Copy)]
struct ReplayStart {
    applied: AppliedPosition,
    segment: usize,
}

/// An index that belongs to this log.
struct ValidIndex {
    index: Index,
    queues: Queues,
    segment_stats: SegmentStatsTable,
    delayed: DelayedCounts,
    keys: KeyTable,
    start: ReplayStart,
    /// The start of the log.
    log_start: u64,
}

/// Opens the index if it matches this log, or returns `None` if it must be rebuilt.
///
/// Also returns the position that it covers, as far as that is readable.
fn open_index(
    dir: &Path,
    segments: &[Arc<Segment>],
    is_restored: bool,
) -> Result<(Option<ValidIndex>, u64), StoreError> {
    let loaded = Index::open(dir).and_then(|index| {
        let applied = load_applied(&index)?;
        let queues = load_queues(&index)?;
        let segment_stats = load_segment_stats(&index)?;
        let delayed = load_delayed_counts(&index, applied)?;
        let keys = keys::files::load(dir, &index, &queues)?;
        Ok((index, applied, queues, segment_stats, delayed, keys))
    });
    let (index, applied, queues, segment_stats, delayed, keys) = match loaded {
        Ok(loaded) => loaded,
        Err(IndexError::Io(error)) => return Err(io_error("opening the index in", dir, error)),
        Err(IndexError::Damaged(reason)) => {
            warn!(target: LOG_TARGET, reason, "the index is damaged, rebuilding it from the log");
            return Ok((None, 0));
        }
        Err(IndexError::Closed) => return Err(StoreError::Closed),
    };
    let start = match applied {
        None => Some(ReplayStart { applied: beginning(segments), segment: 0 }),
        Some((applied, _)) if is_restored => segments
            .iter()
            .rposition(|segment| segment.base <= applied.last_record)
            .map(|segment| ReplayStart { applied, segment }),
        Some((applied, _)) => {
            find(segments, applied).map_err(|error| io_error("reading the log in", dir, error))?
        }
    };
    if start.is_none() {
        warn!(
            target: LOG_TARGET,
            ?applied, "the index does not match the log, verifying the whole log"
        );
    }
    let (indexed, log_start) = applied.map_or((0, 0), |(applied, start)| (applied.position, start));
    let valid =
        |start| ValidIndex { index, queues, segment_stats, delayed, keys, start, log_start };
    Ok((start.map(valid), indexed))
}

/// Recounts delayed messages if the counts are uncertain, as after an upgrade or an index rebuild.
fn recount_if_uncertain(state: &RwLock<State>, index: &Index) -> Result<(), StoreError> {
    if state.read().delayed.is_certain() {
        return Ok(());
    }
    let counted = count_delayed(&state.read(), index)?;
    let messages: u64 = counted.all().map(|(_, messages)| messages).sum();
    if messages > 0 {
        info!(target: LOG_TARGET, messages, "delayed messages counted");
    }
    state.write().delayed = counted;
    Ok(())
}

/// Counts the delayed messages in the index and in memory. No checkpoint may be in progress.
fn count_delayed(state: &State, index: &Index) -> Result<DelayedCounts, IndexError> {
    let mut delayed = DelayedCounts::new(HashMap::new());
    let mut increment = |key: &[u8], value: &[u8]| {
        if let Some(row) = ParkedMessage::read(key, value) {
            delayed.increment(row.queue.topic);
        }
    };
    let prefix = rows::index::user_key(COUNTED, &[]);
    index.visit(&prefix, &prefix, |key, value| {
        let key = key.get(prefix.len()..)?;
        if state.get(COUNTED, key).is_none() {
            increment(key, value);
        }
        Some(true)
    })?;
    for (key, change) in state.changes(COUNTED, &[]) {
        if let Some(value) = change {
            increment(key, value);
        }
    }
    Ok(delayed)
}

/// Locates the last indexed record. Returns `None` if this log may lack it or an earlier one.
fn find(
    segments: &[Arc<Segment>],
    applied: AppliedPosition,
) -> std::io::Result<Option<ReplayStart>> {
    let number =
        segments.partition_point(|segment| segment.base <= applied.last_record).checked_sub(1);
    let Some((number, segment)) = number.and_then(|number| Some((number, segments.get(number)?)))
    else {
        return Ok(None);
    };
    if segments.iter().take(number + 1).any(|segment| segment.is_cut_short()) {
        return Ok(None);
    }
    let header = scan::header_at(segment, applied.last_record)?;
    let ends = header.map(|header| applied.last_record + header.record_len());
    Ok((ends == Some(applied.position)).then_some(ReplayStart { applied, segment: number }))
}

fn new_index(dir: &Path) -> Result<Index, StoreError> {
    Index::remove(dir).map_err(|error| io_error("removing the index in", dir, error))?;
    Ok(Index::open(dir)?)
}

/// The result of verifying the log.
struct ScannedLog {
    /// The end of the valid records.
    end: End,
    /// The position up to which the records are known to be durable.
    durable: u64,
    /// The partly written data after `end`.
    torn: Vec<Range<u64>>,
    /// The latest log start that the scanned records declare.
    log_start: u64,
}

/// Verifies all records from `start`. Fails if confirmed or `indexed` records were lost.
fn check(
    log_dir: &Path,
    segments: &[Arc<Segment>],
    start: ReplayStart,
    known: KnownEnd,
    indexed: u64,
) -> Result<ScannedLog, StoreError> {
    let read_error = |error| io_error("reading the log in", log_dir, error);
    let mut scanner =
        Scanner::new(segments, start.segment, start.applied.position).map_err(read_error)?;
    let (mut durable, mut log_start) = (start.applied.position, 0);
    let end = loop {
        match scanner.next().map_err(read_error)? {
            ScanStep::Record { header, body } => {
                durable = durable.max(header.durable);
                for located in Operations::new(body) {
                    if let Operation::Start { position } = located.operation {
                        log_start = log_start.max(position);
                    }
                }
            }
            ScanStep::End(end) => break end,
        }
    };
    let survey = scan::survey(segments, end).map_err(read_error)?;
    let required = match known {
        KnownEnd::AtLeast(confirmed) => {
            let rest = segments.iter().skip(end.segment).map(|it| &**it);
            RequiredEnd::new(confirmed, indexed.max(durable), rest)
        }
        KnownEnd::Restored(position) if position == end.position => {
            durable = u64::MAX;
            RequiredEnd { position, is_exact: true }
        }
        KnownEnd::Restored(_) => {
            let (file, position, reason) = (log_dir.to_owned(), end.position, end.reason.into());
            return Err(StoreError::Corrupt { file, position, reason });
        }
    };
    let reached = required.position.max(survey.proof_of_loss.unwrap_or(0));
    if reached > end.position {
        return Err(refusal::ends_early(log_dir, segments, end, reached));
    }
    let End { position, reason, .. } = end;
    match (survey.written.is_empty(), required.is_exact) {
        (true, _) => {}
        (false, true) => info!(
            target: LOG_TARGET,
            position, reason, "removing an unconfirmed write from the log"
        ),
        (false, false) => warn!(
            target: LOG_TARGET,
            position, reason, "removing an incomplete write from the log"
        ),
    }
    Ok(ScannedLog { end, durable, torn: survey.written, log_start })
}

/// Applies the records up to `end`, taking a checkpoint whenever memory use reaches its threshold.
///
/// Returns the part of the log that the index covers.
fn replay(
    segments: &[Arc<Segment>],
    start: ReplayStart,
    end: End,
    state: &RwLock<State>,
    index: &Index,
    spares: &Spares,
    options: &Options,
) -> Result<IndexCoverage, StoreError> {
    let read_error = |error| io_error("reading the log in", &options.log_dir(), error);
    let mut scanner =
        Scanner::new(segments, start.segment, start.applied.position).map_err(read_error)?;
    let mut indexed =
        IndexCoverage { position: start.applied.position, start: state.read().start() };
    while let ScanStep::Record { header, body } = scanner.next().map_err(read_error)? {
        let base = segments::base_of(segments, header.position);
        state.write().apply(base, header.position, header.record_len(), body);
        if state.read().bytes() >= options.index_overlay_bytes {
            let snapshot = state.write().freeze();
            let runs = write_checkpoint(index, &snapshot, spares, options)?;
            state.write().thaw(&snapshot, &runs);
            match index.compact() {
                // A later checkpoint compacts.
                Err(error) if error.is_full() => index.reopen()?,
                compacted => compacted?,
            }
            indexed = IndexCoverage { position: snapshot.applied.position, start: snapshot.start };
        }
    }
    if state.read().applied().position != end.position {
        return Err(read_error(std::io::Error::other("the log changed while it was read")));
    }
    Ok(indexed)
}

/// Gives the spares to the index if it needs them: a store that does not open frees nothing.
fn write_checkpoint(
    index: &Index,
    snapshot: &Snapshot,
    spares: &Spares,
    options: &Options,
) -> Result<Runs, IndexError> {
    loop {
        match checkpoint::write(index, snapshot, options) {
            Err(error) if error.is_full() && spares.release() => index.reopen()?,
            written => return written,
        }
    }
}

//! Stores to damage, and the judgement of what becomes of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;
use waybill_store::{
    Additions, Drive, EntryMeta, Findings, Flush, Inspection, Keyspace, Options, QueueKey, Store,
    StoreError,
};

use crate::support::*;

/// How a store was left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Closed,
    Killed,
    KilledAsync,
}

/// An intact store that is not open.
pub(super) struct Specimen {
    pub(super) dir: TempDir,
    pub(super) model: Model,
    /// The end of the log.
    pub(super) end: u64,
}

impl Specimen {
    /// Writes `rounds` of every kind of change in three runs, each of which adds to the index.
    ///
    /// One message a round has `bytes`. With `truncates`, the log loses its first segments.
    pub(super) fn new(stop: Stop, rounds: u8, bytes: usize, truncates: bool) -> Self {
        let (dir, mut model) = (temp_dir(), Model::default());
        let flush = if stop == Stop::KilledAsync { Flush::Async } else { Flush::Sync };
        let mut store = open(dir.path());
        for run in 0..3 {
            for round in run * rounds..(run + 1) * rounds {
                write_round(&store, &mut model, round, bytes);
            }
            if run == 0 {
                model.commit(&store, &[append(9, b"of a topic that is dropped")]);
                model.drop_topic(&store, 9);
            }
            if run == 1 && truncates {
                model.commit(&store, &[Change::Link(0), Change::Link(0), Change::Link(0)]);
                model.truncate(&store, store.stats().log_end / 2);
            }
            if run < 2 {
                store.close().unwrap();
                store = Store::open(Options { flush, ..options(dir.path()) }).unwrap();
            }
        }
        let end = store.stats().log_end;
        eventually("the next segment", || log_files(dir.path()).last().unwrap().0 >= end);
        if stop == Stop::Closed {
            store.close().unwrap();
        }
        Self { dir: crash_image(dir.path()), model, end: store.stats().log_end }
    }

    pub(super) fn copy(&self) -> TempDir {
        crash_image(self.dir.path())
    }

    /// Returns the paths of all files within the store, except the blank spares.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let is_spare = |path: &PathBuf| path.ends_with("spare-0") || path.ends_with("spare-1");
        let all = contents(self.dir.path()).into_keys().filter(|path| !is_spare(path));
        all.map(|path| path.strip_prefix(self.dir.path()).unwrap().to_owned()).collect()
    }

    /// Returns the length of a file without the zeros that follow a segment's records.
    pub(super) fn used_len(&self, file: &Path) -> u64 {
        let bytes = fs::read(self.dir.path().join(file)).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        (used + 48).min(bytes.len()) as u64
    }
}

fn write_round(store: &Store, model: &mut Model, round: u8, bytes: usize) {
    let meta = EntryMeta { tag_hash: 1, store_time_ms: round.into() };
    let park = |keyspace| {
        let (time_ms, queue, payload) = (round.into(), queue(3, 0), vec![round; 9]);
        Change::Park { keyspace, time_ms, queue, meta, payload }
    };
    model.commit(store, &[append(1, &vec![round | 1; bytes])]);
    model.commit(store, &[put(&[round], b"lease"), append(2, b"one"), append(2, b"two")]);
    model.commit(store, &[park([Keyspace::Timer, Keyspace::Half][usize::from(round % 2)])]);
    let finished = Change::Delete(Keyspace::Lease, vec![round.wrapping_sub(2)]);
    let progress = Change::Put(Keyspace::Progress, b"group".to_vec(), vec![round]);
    model.commit(store, &[finished, progress]);
    if !round.is_multiple_of(3) {
        model.commit(store, &[Change::Link(0)]);
    }
}

/// Returns every file below `dir`.
pub(super) fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        match path.is_dir() {
            true => all.extend(contents(&path)),
            false => all.extend([(path.clone(), fs::read(path).unwrap())]),
        }
    }
    all
}

/// What happens to a file.
#[derive(Debug, Clone, Copy)]
pub(super) enum Harm {
    Flip {
        at: u64,
        bit: u8,
    },
    /// Blanks up to `bytes` bytes.
    Zero {
        at: u64,
        bytes: usize,
    },
    Cut {
        at: u64,
    },
    Remove,
}

impl Harm {
    pub(super) fn apply(self, path: &Path) {
        let Ok(mut contents) = fs::read(path) else { return };
        match self {
            Self::Flip { at, bit } => {
                contents.get_mut(at as usize).into_iter().for_each(|byte| *byte ^= 1 << bit)
            }
            Self::Zero { at, bytes } => {
                contents.iter_mut().skip(at as usize).take(bytes).for_each(|byte| *byte = 0)
            }
            Self::Cut { at } => contents.truncate(at as usize),
            Self::Remove => return fs::remove_file(path).unwrap(),
        }
        fs::write(path, contents).unwrap();
    }
}

pub(super) fn cut_file(path: &Path, len: u64) {
    File::options().write(true).open(path).unwrap().set_len(len).unwrap();
}

pub(super) fn inspect(dir: &Path) -> Inspection {
    Inspection::of(dir, &mut |_, _| {}).unwrap()
}

/// Opens a store without threads, which is quicker.
pub(super) fn try_open(dir: &Path) -> Result<Store, StoreError> {
    Store::open(Options { drive: Drive::Manual { bell: Arc::default() }, ..options(dir) })
}

/// The outcomes that are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    ServesEverything,
    /// It opens, and the reads of the damaged messages say so.
    FailsReads,
    Refuses,
}

/// Checks what opening, checking and repairing make of the damaged copy of a specimen in `dir`.
pub(super) fn judge(specimen: &Specimen, dir: &Path) -> (Outcome, Findings) {
    let (outcome, unreadable) = start(specimen, crash_image(dir).path());
    let before = contents(dir);
    let inspection = inspect(dir);
    let findings = inspection.findings().clone();
    if findings.problems.is_empty() {
        assert!(outcome == Outcome::ServesEverything && findings.is_lossless(), "{findings:?}");
        return (outcome, findings);
    }
    let queues = specimen.model.queues.keys().copied().collect();
    let additions = Additions { queues, rows: Vec::new() };
    let repaired = inspection.repair(&additions, &mut |_, _| {}).unwrap();
    for (path, bytes) in before.iter().filter(|(path, _)| path.starts_with(dir.join("log"))) {
        let kept = repaired.originals.join(path.strip_prefix(dir).unwrap());
        assert!(fs::read(kept).or_else(|_| fs::read(path)).unwrap() == *bytes, "{path:?} is kept");
    }
    assert_eq!(inspect(dir).findings().problems, []);
    let lost = compare_repaired(specimen, &try_open(dir).unwrap(), &findings);
    if outcome == Outcome::FailsReads && findings.unknown.is_none() {
        assert!(lost.is_superset(&unreadable), "{lost:?} {unreadable:?}");
    }
    fs::remove_dir_all(dir.join("index")).unwrap();
    assert_eq!(compare_repaired(specimen, &try_open(dir).unwrap(), &findings), lost);
    (outcome, findings)
}

/// Opens the store as a broker does. Also returns the positions of the unreadable messages.
fn start(specimen: &Specimen, dir: &Path) -> (Outcome, BTreeSet<u64>) {
    let mut before = log_contents_if_any(dir);
    let mut opened = try_open(dir);
    if opened.as_ref().is_ok_and(|store| read_index(store, &specimen.model).is_err()) {
        assert!(options(dir).index_is_damaged());
        drop(opened);
        // That start succeeded, so it may have prepared the next segment.
        before = log_contents_if_any(dir);
        opened = try_open(dir);
    }
    let store = match opened {
        Ok(store) => store,
        Err(error) => {
            let StoreError::Corrupt { file, .. } = &error else { panic!("{error}") };
            assert!(file.starts_with(dir.join("log")), "{error}");
            assert!(error.to_string().contains("waybill store repair"), "{error}");
            assert!(log_contents_if_any(dir) == before, "nothing is changed");
            return (Outcome::Refuses, BTreeSet::new());
        }
    };
    assert!(store.stats().log_end + 40 >= specimen.end);
    specimen.model.check(&store, 0..u64::MAX);
    let mut unreadable = BTreeSet::new();
    for (position, payload) in payloads(&specimen.model) {
        match store.read_expecting(position, payload.len() as u32) {
            Ok(_) => {}
            Err(StoreError::Corrupt { .. }) => drop(unreadable.insert(position)),
            Err(error) => panic!("{error}"),
        }
    }
    (
        if unreadable.is_empty() { Outcome::ServesEverything } else { Outcome::FailsReads },
        unreadable,
    )
}

fn log_contents_if_any(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    if dir.join("log").exists() { log_contents(dir) } else { Vec::new() }
}

/// Reads the index in every way in which [`Model::check`] does.
fn read_index(store: &Store, model: &Model) -> Result<(), StoreError> {
    Keyspace::ALL.into_iter().try_for_each(|keyspace| store.scan(keyspace, b"").map(drop))?;
    model.keys.keys().try_for_each(|(keyspace, key)| store.get(*keyspace, key).map(drop))?;
    // A moved message is found through the index. The caller judges the other errors.
    payloads(model).try_for_each(|(position, _)| match store.read(position) {
        Err(error @ StoreError::Index(_)) => Err(error),
        _ => Ok(()),
    })?;
    model.queues.keys().try_for_each(|queue| store.entries(*queue, 0, usize::MAX).map(drop))
}

fn parked_position(key: &[u8]) -> u64 {
    u64::from_be_bytes(key[8..].try_into().unwrap())
}

fn payloads(model: &Model) -> impl Iterator<Item = (u64, &Vec<u8>)> {
    let queued = model.queues.values().flatten().map(|it| (it.position, &it.payload));
    let parked = model.parked.iter().map(|((_, key), payload)| (parked_position(key), payload));
    queued.chain(parked)
}

/// Checks that exactly the announced messages are lost, and returns their positions.
fn compare_repaired(specimen: &Specimen, store: &Store, findings: &Findings) -> BTreeSet<u64> {
    let Specimen { model, end, .. } = specimen;
    assert!(store.stats().log_end + 40 >= *end, "no position is used again");
    if findings.is_lossless() {
        model.check(store, 0..0);
    }
    let (mut lost, mut unannounced) = (BTreeSet::new(), 0);
    for (queue, messages) in &model.queues {
        let next =
            messages.last().map_or(model.emptied.get(queue).copied(), |it| Some(it.offset + 1));
        assert!(store.bounds(*queue).1 >= next.unwrap_or(0), "no offset is used again");
        let entries = store.entries(*queue, 0, usize::MAX).unwrap();
        for message in messages {
            let is_announced = is_announced(findings, *queue, message.offset);
            match entries.iter().find(|entry| entry.offset == message.offset) {
                Some(entry) => {
                    assert_eq!(store.read(entry.position).unwrap(), message.payload);
                    assert!(!is_announced && entry.position == message.position);
                }
                None => {
                    lost.insert(message.position);
                    unannounced += u64::from(!is_announced);
                }
            }
        }
    }
    let mut rows = model.keys.clone();
    for ((keyspace, key), payload) in &model.parked {
        let position = parked_position(key);
        let is_announced = findings.lost_parked.iter().any(|(_, row)| row.position == position);
        if store.get(*keyspace, key).unwrap().is_some() {
            assert!(!is_announced && store.read(position).unwrap() == payload);
        } else {
            rows.remove(&(*keyspace, key.clone()));
            lost.insert(position);
            unannounced += u64::from(!is_announced);
        }
    }
    assert!(unannounced <= findings.unknown.map_or(0, |it| it.messages_max), "{findings:?}");
    if findings.unknown.is_none() {
        let found = user_keyspaces().flat_map(|keyspace| {
            let rows = store.scan(keyspace, b"").unwrap().into_iter();
            rows.map(move |(key, value)| ((keyspace, key.to_vec()), value.to_vec()))
        });
        assert_eq!(found.collect::<BTreeMap<_, _>>(), rows);
        assert_eq!(store.bounds(queue(9, 0)), (0, 0), "a dropped topic stays dropped");
    }
    lost
}

fn is_announced(findings: &Findings, queue: QueueKey, offset: u64) -> bool {
    findings.lost_offsets.iter().any(|(key, lost)| *key == queue && lost.contains(&offset))
}

//! Truncation drops only the old messages, despite crashes, concurrent changes or a lost index.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use tempfile::TempDir;
use waybill_store::{Batch, Commit, Drive, EntryMeta, Flush, Keyspace, Pins, Store, StoreError};

use crate::support::*;

pub(crate) fn big(topic: u32) -> Change {
    append(topic, &[7; 20_000])
}

/// Fills about eight segments with messages of three topics, a topic that has only old messages,
/// and old, changed and deleted rows.
fn fill(store: &Store) -> Model {
    let mut model = Model::default();
    model.commit(
        store,
        &[
            append(9, b"old"),
            append(9, b"too"),
            put(b"old", b"1"),
            put(b"changed", b"1"),
            put(b"x", b"1"),
        ],
    );
    for _ in 0..8 {
        model.commit(store, &[big(1), append(2, b"small")]);
        model.commit(store, &[big(1), big(3)]);
    }
    model.commit(store, &[put(b"changed", b"2"), Change::Delete(Keyspace::Lease, b"x".to_vec())]);
    model.commit(store, &[Change::Put(Keyspace::Topic, b"t".to_vec(), b"settings".to_vec())]);
    model
}

pub(crate) fn without_index(dir: &Path) -> TempDir {
    let image = crash_image(dir);
    let _ = fs::remove_dir_all(image.path().join("index"));
    image
}

fn bases(dir: &Path) -> Vec<u64> {
    log_files(dir).into_iter().map(|(base, _)| base).collect()
}

#[test]
fn only_truncated_records_are_missing_with_or_without_the_index() {
    let dir = temp_dir();
    let store = open(dir.path());
    let mut model = fill(&store);
    let before = bases(dir.path());
    let gone = model.queues[&queue(9, 0)][0].position;
    let wanted = model.queues[&queue(3, 0)][5].position;
    model.truncate(&store, wanted);
    assert!(
        model.start > 0 && model.start <= wanted && wanted < model.start + 64 * 1024,
        "the log starts at a segment boundary"
    );
    let expected: Vec<_> = before.iter().copied().filter(|base| *base >= model.start).collect();
    assert!(expected.len() < before.len());
    // Another segment may have been reserved since.
    assert!(bases(dir.path()).starts_with(&expected), "only the earlier files are removed");
    assert!(matches!(store.read(gone), Err(StoreError::NotFound(_))));
    assert_eq!(store.bounds(queue(9, 0)), (2, 2));
    model.check(&store, 0..0);
    for image in [crash_image(dir.path()), without_index(dir.path())] {
        let again = open(image.path());
        model.check(&again, 0..0);
        assert_eq!(again.segments(), store.segments(), "the segment statistics are recovered");
        let mut model = model.clone();
        // An emptied queue keeps its next offset.
        model.commit(&again, &[append(9, b"new"), append(1, b"new"), put(b"y", b"1")]);
        assert_eq!(again.bounds(queue(9, 0)), (2, 3));
        model.check(&again, 0..0);
    }
}

#[test]
pub(crate) fn repeated_truncation_loses_nothing() {
    let dir = temp_dir();
    let store = open(dir.path());
    let mut model = fill(&store);
    for round in 0..6 {
        let end = store.stats().log_end;
        model.truncate(&store, end - 100_000);
        model.check(&store, 0..0);
        model.check(&open(without_index(dir.path()).path()), 0..0);
        model.commit(&store, &[big(1), big(2), append(round, b"x"), put(&[round as u8], b"v")]);
        model.commit(&store, &[big(1), big(4)]);
    }
    assert!(store.stats().segments <= 4);
    // Truncate as far as possible.
    model.truncate(&store, u64::MAX);
    model.check(&store, 0..0);
    store.close().unwrap();
    model.check(&open(dir.path()), 0..0);
}

/// Finds the ends of the records in `from..to` by opening ever shorter copies of the log.
fn record_ends(dir: &Path, from: u64, to: u64) -> Vec<u64> {
    let mut ends = Vec::new();
    for position in (from..=to).step_by(8) {
        let (path, at) = locate(dir, position);
        let bytes = fs::read(path).unwrap();
        if at >= 32 && bytes[at..].starts_with(b"WBr1") {
            ends.push(position);
        }
    }
    ends.push(to);
    ends
}

#[test]
fn a_crash_at_any_step_leaves_a_log_that_is_complete() {
    let dir = temp_dir();
    let disk = Arc::new(TestDisk::without_sync());
    disk.keeps_files.store(true, Ordering::SeqCst);
    let store = open_on(dir.path(), &disk);
    let before = fill(&store);
    let (from, wanted) = (store.stats().log_end, before.queues[&queue(3, 0)][5].position);
    let start = truncate(&store, wanted).unwrap().start;
    let mut after = before.clone();
    after.forget_before(start);
    after.check(&store, 0..0);
    let to = store.stats().log_end;
    eventually("the checkpoint completes", || store.stats().log_indexed == to);

    // The machine dies during the writes, before the index has them.
    let steps = record_ends(dir.path(), from, to);
    assert!(steps.len() > 4, "{steps:?}");
    for (image, step) in steps
        .iter()
        .flat_map(|step| [(crash_image(dir.path()), step), (without_index(dir.path()), step)])
    {
        cut(image.path(), *step, &[0, *step]);
        let again = open_cut(options(image.path()));
        assert!(
            *step == to || again.stats().log_start == 0,
            "no file is removed before the new start is recorded"
        );
        for key in [&b"old"[..], b"changed", b"x"] {
            let expected =
                before.keys.get(&(Keyspace::Lease, key.to_vec())).map(|value| &value[..]);
            assert_eq!(again.get(Keyspace::Lease, key).unwrap().as_deref(), expected);
        }
        for (queue, messages) in &before.queues {
            let (min, next) = again.bounds(*queue);
            assert_eq!(next, messages.last().unwrap().offset + 1);
            let new_min = after.queues[queue].first().map_or(next, |message| message.offset);
            assert!(min == messages[0].offset || min == new_min, "{queue:?} {min}");
        }
        let mut model = before.clone();
        model.truncate(&again, wanted);
        assert_eq!(model, after);
        model.check(&again, 0..0);
    }

    // The machine dies while the files are being removed.
    let old: Vec<_> = log_files(dir.path()).into_iter().filter(|(base, _)| *base < start).collect();
    assert!(old.len() > 2);
    for removed in 0..=old.len() {
        for image in [crash_image(dir.path()), without_index(dir.path())] {
            for (_, path) in &old[..removed] {
                fs::remove_file(image.path().join("log").join(path.file_name().unwrap())).unwrap();
            }
            let again = open(image.path());
            after.check(&again, 0..0);
            again.close().unwrap();
            // The remaining files are removed automatically.
            let again = open(image.path());
            eventually("the rest is removed", || again.stats().log_start == start);
            after.check(&again, 0..0);
            assert_eq!(bases(image.path())[0], start);
        }
    }
}

#[test]
fn a_log_with_unexpectedly_missing_first_segments_is_rejected() {
    let dir = temp_dir();
    let store = open(dir.path());
    let mut model = fill(&store);
    let images = || [crash_image(dir.path()), without_index(dir.path())];
    let refuse_without_first = |image: TempDir| {
        fs::remove_file(&log_files(image.path())[0].1).unwrap();
        let left = log_contents(image.path());
        assert!(matches!(Store::open(options(image.path())), Err(StoreError::Corrupt { .. })));
        assert_eq!(log_contents(image.path()), left);
    };
    images().into_iter().for_each(refuse_without_first);
    // Remove one more segment than the log start allows.
    let wanted = store.stats().log_end / 2;
    model.truncate(&store, wanted);
    images().into_iter().for_each(refuse_without_first);
}

pub(crate) fn park(keyspace: Keyspace, time_ms: u64, payload: &[u8]) -> Change {
    Change::Park {
        keyspace,
        time_ms,
        queue: queue(5, 0),
        meta: EntryMeta { tag_hash: 0, store_time_ms: 1 },
        payload: payload.to_vec(),
    }
}

#[test]
fn nothing_is_dropped_while_the_index_fails_although_it_has_space() {
    let dir = temp_dir();
    let disk = Arc::new(TestDisk::without_sync());
    let store = open_on(dir.path(), &disk);
    let mut model = fill(&store);
    disk.fail_index.store(true, Ordering::SeqCst);
    let start = truncate(&store, u64::MAX).unwrap().start;
    assert!(start > 0);
    eventually("a checkpoint is attempted", || store.stats().failed_checkpoints > 3);
    assert_eq!(bases(dir.path())[0], 0);
    model.forget_before(start);
    model.check(&store, 0..0);
    disk.fail_index.store(false, Ordering::SeqCst);
    eventually("the segments are removed", || bases(dir.path())[0] == start);
    model.check(&store, 0..0);
}

#[test]
pub(crate) fn a_message_parked_after_the_plan_is_kept() {
    let dir = temp_dir();
    let store = open(dir.path());
    let mut model = fill(&store);
    let cut = block_on(store.plan_truncation(u64::MAX, 0, &Pins::new())).unwrap();
    model.commit(&store, &[park(Keyspace::Timer, 5, b"new")]);
    for _ in 0..4 {
        model.commit(&store, &[big(1), big(1), big(1)]);
    }
    let start = block_on(store.truncate(cut, &Pins::new())).unwrap().start;
    assert!(start > 0);
    model.forget_before(start);
    model.check(&store, 0..0);
}

#[test]
pub(crate) fn rows_that_change_meanwhile_keep_their_last_value() {
    let dir = temp_dir();
    let store = open(dir.path());
    let mut model = fill(&store);
    let stop = AtomicBool::new(false);
    let key = |n: u64| (n % 2000).to_be_bytes();
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut n = 0;
            while !stop.load(Ordering::SeqCst) || n < 4000 {
                let mut batch = Batch::new();
                batch.put(Keyspace::Offset, &key(n), &n.to_be_bytes());
                batch.delete(Keyspace::Offset, &key(n + 1000));
                wait(store.submit(batch)).unwrap();
                n += 1;
            }
            n
        });
        for _ in 0..20 {
            let end = store.stats().log_end;
            truncate(&store, end.saturating_sub(64 * 1024)).unwrap();
        }
        stop.store(true, Ordering::SeqCst);
        writer.join().unwrap()
    });
    let expected: Vec<_> = {
        let mut rows: Vec<_> =
            (written.saturating_sub(1000)..written).map(|n| (key(n), n.to_be_bytes())).collect();
        rows.sort();
        rows
    };
    for store in [&store, &open(without_index(dir.path()).path())] {
        let found = store.scan(Keyspace::Offset, b"").unwrap();
        assert!(
            found
                .iter()
                .map(|(key, value)| (&key[..], &value[..]))
                .eq(expected.iter().map(|(k, v)| (&k[..], &v[..])))
        );
    }
    model.keys.clear();
}

/// Drives `work` to completion on a manual store, calling `meanwhile` with each step's number
/// first.
pub(crate) fn drive_manually<T>(
    store: &Store,
    work: impl Future<Output = T>,
    mut meanwhile: impl FnMut(usize),
) -> T {
    let mut work = std::pin::pin!(work);
    let mut done = 0;
    block_on(std::future::poll_fn(|context| {
        loop {
            if let Poll::Ready(answer) = work.as_mut().poll(context) {
                return Poll::Ready(answer);
            }
            meanwhile(done);
            store.work();
            done += 1;
        }
    }))
}

/// Truncates a log repeatedly, making a change at a different step each time.
///
/// `expected` applies the change to the model, which the store must match with and without its
/// index.
fn at_any_step(
    change: impl Fn(&Store) -> Commit,
    expected: impl Fn(&mut Model),
    check: impl Fn(&Store, usize),
) {
    let filled = temp_dir();
    let store = open(filled.path());
    let model = fill(&store);
    store.close().unwrap();
    let (mut step, mut steps) = (0, 1);
    while step < steps {
        let dir = crash_image(filled.path());
        let mut options = options(dir.path());
        options.drive = Drive::Manual { bell: Arc::default() };
        let store = Store::open(options).unwrap();
        let mut changing = None;
        let all = truncating(&store, u64::MAX);
        let start = drive_manually(&store, all, |done| {
            steps = done + 1;
            if done == step {
                changing = Some(change(&store));
            }
        });
        let start = start.unwrap().start;
        assert!(start > 0);
        wait(changing.unwrap()).unwrap();
        let mut model = model.clone();
        expected(&mut model);
        model.forget_before(start);
        for store in [&store, &open(without_index(dir.path()).path())] {
            check(store, step);
            model.check(store, 0..0);
        }
        step += 1;
    }
    assert!(steps > 4, "{steps} steps");
}

#[test]
fn a_topic_that_is_dropped_at_any_step_stays_dropped() {
    at_any_step(
        |store| store.drop_topic(3),
        |model| drop(model.queues.remove(&queue(3, 0))),
        |store, step| assert_eq!(store.bounds(queue(3, 0)), (0, 0), "dropped at step {step}"),
    );
}

#[test]
fn rows_that_change_at_any_step_keep_their_last_value() {
    at_any_step(
        |store| {
            let mut batch = Batch::new();
            batch.put(Keyspace::Lease, b"old", b"new");
            batch.delete(Keyspace::Lease, b"changed");
            batch.put(Keyspace::Topic, b"t", b"other settings");
            store.submit(batch)
        },
        |model| {
            model.keys.insert((Keyspace::Lease, b"old".to_vec()), b"new".to_vec());
            model.keys.remove(&(Keyspace::Lease, b"changed".to_vec()));
            model.keys.insert((Keyspace::Topic, b"t".to_vec()), b"other settings".to_vec());
        },
        |_store, _step| {},
    );
}

#[test]
pub(crate) fn only_one_truncation_runs_at_a_time() {
    let dir = temp_dir();
    let store = open(dir.path());
    let plan = || block_on(store.plan_truncation(0, 0, &Pins::new()));
    let first = plan().unwrap();
    assert!(matches!(plan(), Err(StoreError::Busy)));
    drop(first);
    assert!(plan().is_ok());
}

#[test]
pub(crate) fn truncation_fails_without_disk_space_and_works_again_later() {
    let dir = temp_dir();
    let disk = Arc::new(TestDisk::without_sync());
    let store = open_on(dir.path(), &disk);
    let mut model = fill(&store);
    // Write more rows than the free space of the existing segments can take.
    for n in 0..200_u32 {
        model.commit(&store, &[put(&n.to_be_bytes(), &[1; 2000])]);
    }
    disk.full.store(true, Ordering::SeqCst);
    assert!(matches!(truncate(&store, u64::MAX), Err(StoreError::DiskFull)));
    assert_eq!(store.stats().log_start, 0);
    model.check(&store, 0..0);
    model.check(&open(without_index(dir.path()).path()), 0..0);
    disk.full.store(false, Ordering::SeqCst);
    eventually("the disk has space", || store.admit(waybill_store::Admit::Append).is_ok());
    model.truncate(&store, u64::MAX);
    assert!(model.start > 0);
    model.check(&store, 0..0);
}

#[test]
fn with_async_flush_nothing_is_dropped_before_the_sync() {
    let dir = temp_dir();
    let disk = Arc::new(TestDisk::default());
    let mut options = options(dir.path());
    options.disk = disk.clone();
    options.flush = Flush::Async;
    options.async_sync_interval = std::time::Duration::from_millis(1);
    let store = Store::open(options).unwrap();
    let mut model = fill(&store);
    let end = store.stats().log_end;
    eventually("the log is synced", || store.stats().log_durable == end);
    let blocked = disk.block_syncs();
    let start = truncate(&store, end).unwrap().start;
    assert!(start > 0);
    eventually("a sync starts", || disk.waiting() > 0);
    assert_eq!(bases(dir.path())[0], 0);
    drop(blocked);
    eventually("they are removed", || bases(dir.path())[0] == start);
    model.forget_before(start);
    model.check(&store, 0..0);
}

#[test]
fn the_index_forgets_dropped_entries() {
    let dir = temp_dir();
    let store = open(dir.path());
    let size = || {
        let tables = fs::read_dir(dir.path().join("index/tables")).unwrap();
        tables.map(|table| table.unwrap().metadata().unwrap().len()).sum::<u64>()
    };
    let mut model = Model::default();
    for _ in 0..400 {
        model.commit(&store, &vec![append(1, &[1; 300]); 60]);
    }
    let grown = {
        model.truncate(&store, 70_000);
        size()
    };
    // Each round has something to checkpoint, and several rounds trigger a compaction.
    for _ in 0..12 {
        for _ in 0..3 {
            model.commit(&store, &[append(1, &[1; 40_000])]);
        }
        model.truncate(&store, u64::MAX);
    }
    assert!(size() < grown / 4, "{} of {grown} bytes are left", size());
    model.check(&store, 0..0);
    model.check(&open(without_index(dir.path()).path()), 0..0);
}

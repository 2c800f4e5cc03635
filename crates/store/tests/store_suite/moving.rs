//! Pinned messages outlive their segments: across crashes, without the index, and in a repair.

use std::fs;
use std::sync::Arc;

use waybill_store::{
    Additions, Batch, Drive, Entry, Inspection, Keyspace, ParkedMessage, Pins, QueuePins, Store,
    StoreError,
};

use crate::support::*;
use crate::truncate::{big, drive_manually, park, without_index};

/// Writes about four segments.
fn fill(store: &Store, model: &mut Model) {
    (0..4).for_each(|_| model.commit(store, &[big(1), big(1), big(1)]));
}

fn parked_row(store: &Store, keyspace: Keyspace) -> ParkedMessage {
    let (key, value) = store.scan(keyspace, b"").unwrap().remove(0);
    ParkedMessage::read(&key, &value).unwrap()
}

#[test]
pub(crate) fn parked_messages_move_and_age_from_their_arrival() {
    for keyspace in [Keyspace::Timer, Keyspace::Half] {
        let dir = temp_dir();
        let (store, mut model) = (open(dir.path()), Model::default());
        model.commit(&store, &[park(keyspace, 5, b"parked")]);
        let row = parked_row(&store, keyspace);
        for _ in 0..3 {
            fill(&store, &mut model);
            model.truncate(&store, u64::MAX);
            assert!(model.start > row.position && store.segments().len() <= 2);
            model.check(&store, 0..0);
            model.check(&open(without_index(dir.path()).path()), 0..0);
        }
        fill(&store, &mut model);
        model.commit(&store, &[Change::Link(0)]);
        let arrival = store.stats().log_end - 1;
        fill(&store, &mut model);
        for (to, bounds) in [(arrival, (0, 1)), (u64::MAX, (1, 1))] {
            model.truncate(&store, to);
            assert_eq!(store.bounds(row.queue), bounds);
            model.check(&store, 0..0);
            model.check(&open(without_index(dir.path()).path()), 0..0);
        }
        // The copy that followed the arrival lives for one more round.
        fill(&store, &mut model);
        model.truncate(&store, u64::MAX);
        assert_eq!(store.scan(Keyspace::Moved, b"").unwrap(), []);
        let mut again = Batch::new();
        again.link(row.queue, row.entry(1, 7));
        let refused = wait(store.submit(again));
        assert!(matches!(refused, Err(StoreError::NotFound(at)) if at == row.position));
    }
}

#[test]
fn a_log_with_copies_keeps_older_releases_out() {
    let dir = temp_dir();
    let guard = dir.path().join("log/00000000000000000001.log");
    let (store, mut model) = (open(dir.path()), Model::default());
    model.commit(&store, &[park(Keyspace::Timer, 5, b"parked")]);
    fill(&store, &mut model);
    assert!(!guard.exists());
    model.truncate(&store, u64::MAX);
    let header = fs::read(&guard).unwrap();
    assert_eq!(header[4..8], 2u32.to_le_bytes());
    store.close().unwrap();
    fs::remove_file(&guard).unwrap();
    model.check(&open(dir.path()), 0..0);
    let intact = fs::read(&guard).unwrap();
    model.check(&open(dir.path()), 0..0);
    assert_eq!(fs::read(&guard).unwrap(), intact, "an intact guard is not written again");
    fs::write(&guard, [0; 32]).unwrap();
    model.check(&open(dir.path()), 0..0);
    assert_eq!(fs::read(&guard).unwrap()[..8], header[..8]);
}

#[test]
fn a_log_with_lite_topics_or_lanes_keeps_older_releases_out() {
    for keyspace in [Keyspace::Lease, Keyspace::Lite, Keyspace::Lane] {
        let dir = temp_dir();
        let store = open(dir.path());
        Model::default().commit(&store, &[Change::Put(keyspace, vec![1], vec![1])]);
        store.close().unwrap();
        let is_guarded = dir.path().join("log/00000000000000000001.log").exists();
        assert_eq!(is_guarded, keyspace != Keyspace::Lease, "{keyspace:?}");
    }
}

#[test]
fn a_check_finds_a_parked_message_without_a_payload_and_a_repair_removes_it() {
    let dir = temp_dir();
    let (store, mut model) = (open(dir.path()), Model::default());
    model.commit(&store, &[park(Keyspace::Timer, 5, b"parked")]);
    let kept = parked_row(&store, Keyspace::Timer);
    fill(&store, &mut model);
    model.truncate(&store, u64::MAX);
    let lost = ParkedMessage { position: kept.position + 4096, ..kept };
    let mut batch = Batch::new();
    batch.put(Keyspace::Timer, &ParkedMessage::key(5, lost.position), &lost.value());
    wait(store.submit(batch)).unwrap();
    assert!(store.has_lost(lost.position) && !store.has_lost(kept.position));
    store.close().unwrap();
    let inspect = || Inspection::of(dir.path(), &mut |_, _| {}).unwrap();
    let inspection = inspect();
    assert_eq!(inspection.findings().lost_parked, [(Keyspace::Timer, lost)]);
    assert_eq!(inspection.findings().problems.len(), 1);
    inspection.repair(&Additions::default(), &mut |_, _| {}).unwrap();
    assert_eq!(inspect().findings().problems, []);
    let store = open(dir.path());
    assert_eq!(store.scan(Keyspace::Timer, b"").unwrap().len(), 1);
    assert_eq!(store.read(kept.position).unwrap(), &b"parked"[..]);
}

fn truncate_with(store: &Store, to: u64, pins: &Pins) -> u64 {
    block_on(async {
        let plan = store.plan_truncation(to, u64::MAX, pins).await.unwrap();
        store.truncate(plan, pins).await.unwrap().moved
    })
}

fn bodies(store: &Store, topic: u32) -> Vec<(u64, u8)> {
    let body =
        |entry: Entry| (entry.offset, block_on(store.read_or_fetch(entry.position)).unwrap()[0]);
    store.entries(queue(topic, 0), 0, usize::MAX).unwrap().into_iter().map(body).collect()
}

/// Ten messages of topic 7, the last of which was parked.
fn ten_messages(store: &Store) -> Model {
    let mut model = Model::default();
    let Change::Append { queue, meta, .. } = append(7, b"") else { unreachable!() };
    let (keyspace, payload) = (Keyspace::Timer, vec![9; 99]);
    model.commit(store, &[Change::Park { keyspace, time_ms: 1, queue, meta, payload }]);
    for number in 0..9 {
        model.commit(store, &[append(7, &[number; 99]), big(1)]);
    }
    model.commit(store, &[Change::Link(0)]);
    fill(store, &mut model);
    model
}

fn pins(offsets: &[u64], from: Option<u64>) -> Pins {
    Pins::from([(
        queue(7, 0),
        QueuePins { offsets: offsets.to_vec(), from, ..QueuePins::default() },
    )])
}

#[test]
pub(crate) fn pinned_entries_outlive_their_segments() {
    let dir = temp_dir();
    let store = open(dir.path());
    let mut model = ten_messages(&store);
    for (pins, min, offsets) in [
        (pins(&[1, 4], Some(7)), 7, &[1, 4, 7, 8, 9][..]),
        (pins(&[4, 7], Some(9)), 9, &[4, 7, 9]),
        (pins(&[9], None), 10, &[9]),
        (pins(&[], None), 10, &[]),
    ] {
        // At first one segment goes, although the messages of the others expire too.
        truncate_with(&store, store.segments()[1].base, &pins);
        assert_eq!(store.bounds(queue(7, 0)), (min, 10));
        truncate_with(&store, u64::MAX, &pins);
        eventually("the files are removed", || store.stats().segments <= 2);
        let (crashed, rebuilt) = (crash_image(dir.path()), without_index(dir.path()));
        for store in [&store, &open(crashed.path()), &open(rebuilt.path())] {
            assert_eq!(store.bounds(queue(7, 0)), (min, 10));
            let expected: Vec<_> = offsets.iter().map(|at| (*at, *at as u8)).collect();
            assert_eq!(bodies(store, 7), expected);
        }
        fill(&store, &mut model);
    }
    assert_eq!(store.scan(Keyspace::Moved, b"").unwrap(), []);
}

#[test]
fn a_crash_at_any_step_of_a_move_loses_no_pinned_message() {
    let filled = temp_dir();
    let store = open(filled.path());
    ten_messages(&store).commit(&store, &[park(Keyspace::Half, 5, b"parked"), big(1), big(1)]);
    let row = parked_row(&store, Keyspace::Half);
    store.close().unwrap();
    let mut options = options(filled.path());
    options.drive = Drive::Manual { bell: Arc::default() };
    let (store, pins) = (Store::open(options).unwrap(), pins(&[1], Some(8)));
    let work = async {
        let plan = store.plan_truncation(u64::MAX, 0, &pins).await?;
        store.truncate(plan, &pins).await
    };
    let (mut checked, mut images) = (0, Vec::new());
    let crash = |_| {
        if std::mem::replace(&mut checked, store.stats().log_end) != store.stats().log_end {
            images.push(crash_image(filled.path()));
        }
    };
    assert!(drive_manually(&store, work, crash).unwrap().moved >= 3);
    for image in images {
        let again = open(image.path());
        fill(&again, &mut Model { emptied: [(queue(1, 0), 99)].into(), ..Model::default() });
        truncate_with(&again, u64::MAX, &pins);
        eventually("the files are removed", || again.stats().segments <= 2);
        let rebuilt = without_index(image.path());
        for store in [&again, &open(rebuilt.path())] {
            assert_eq!(bodies(store, 7), [(1, 1), (8, 8), (9, 9)]);
            assert_eq!(parked_row(store, Keyspace::Half), row);
            assert_eq!(&store.read(row.position).unwrap()[..], b"parked");
        }
    }
}

#[test]
pub(crate) fn a_message_that_is_linked_during_its_move_is_queued_once() {
    for steps in 0..12 {
        let dir = temp_dir();
        let (store, mut model) = (open(dir.path()), Model::default());
        model.commit(&store, &[park(Keyspace::Timer, 5, b"parked")]);
        fill(&store, &mut model);
        let none = Pins::new();
        let plan = block_on(store.plan_truncation(u64::MAX, 0, &none)).unwrap();
        let start = block_on(async {
            let moving = store.clone();
            let work = tokio::spawn(async move { moving.truncate(plan, &none).await });
            for _ in 0..steps {
                tokio::task::yield_now().await;
            }
            std::thread::scope(|scope| {
                scope.spawn(|| model.commit(&store, &[Change::Link(0)])).join().unwrap();
            });
            work.await.unwrap().unwrap().start
        });
        model.forget_before(start);
        eventually("the files are removed", || store.stats().log_start == start);
        model.check(&store, 0..0);
        model.check(&open(without_index(dir.path()).path()), 0..0);
    }
}

#[test]
fn a_damaged_message_moves_as_a_damaged_one() {
    let dir = temp_dir();
    let (store, mut model) = (open(dir.path()), Model::default());
    model.commit(&store, &[park(Keyspace::Timer, 5, b"parked")]);
    let row = parked_row(&store, Keyspace::Timer);
    fill(&store, &mut model);
    edit(dir.path(), row.position + 41, |bytes| bytes[0] ^= 1);
    model.truncate(&store, u64::MAX);
    model.commit(&store, &[Change::Link(0)]);
    assert!(matches!(store.read(row.position), Err(StoreError::Corrupt { .. })));
}

#[test]
fn a_repair_names_the_moved_messages_that_it_loses() {
    for has_index in [true, false] {
        let dir = temp_dir();
        let store = open(dir.path());
        let mut model = ten_messages(&store);
        model.commit(&store, &[park(Keyspace::Half, 5, b"is parked")]);
        fill(&store, &mut model);
        assert_eq!(truncate_with(&store, u64::MAX, &pins(&[1, 4], None)), 3);
        store.close().unwrap();
        for (_, path) in log_files(dir.path()) {
            let mut bytes = fs::read(&path).unwrap();
            for body in [&[4; 99][..], b"is parked"] {
                if let Some(at) = bytes.windows(body.len()).position(|found| found == body) {
                    bytes[at] ^= 1;
                }
            }
            fs::write(path, bytes).unwrap();
        }
        if !has_index {
            fs::remove_dir_all(dir.path().join("index")).unwrap();
        }
        let inspection = Inspection::of(dir.path(), &mut |_, _| {}).unwrap();
        assert_eq!(inspection.findings().lost_offsets, [(queue(7, 0), 4..5)]);
        assert_eq!(inspection.findings().lost_parked.len(), 1);
        inspection.repair(&Additions::default(), &mut |_, _| {}).unwrap();
        let store = open(dir.path());
        assert_eq!(bodies(&store, 7), [(1, 1)]);
        assert_eq!(store.scan(Keyspace::Half, b"").unwrap(), []);
    }
}

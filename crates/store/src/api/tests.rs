//! Tests of an open store that also read or change its index.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::index::Index;
use crate::index::delayed_counts::COUNTED;
use crate::rows;
use crate::rows::parked::ParkedMessage;
use crate::{Batch, Drive, EntryMeta, Options, QueueKey, Store};

fn open(dir: &Path) -> Store {
    let drive = Drive::Manual { bell: Arc::default() };
    Store::open(Options { segment_bytes: 64 * 1024, drive, ..Options::new(dir) }).expect("it opens")
}

fn commit(store: &Store, batch: Batch) -> Vec<u64> {
    let commit = store.submit(batch);
    store.work();
    match pin!(commit).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(committed) => committed.expect("it is committed").positions,
        Poll::Pending => panic!("there was no answer"),
    }
}

/// Parks `count` messages of a topic. Returns their positions.
fn park(store: &Store, topic: u32, count: usize) -> Vec<u64> {
    let mut batch = Batch::new();
    let queue = QueueKey { topic, queue: 0 };
    (0..count).for_each(|_| batch.park(COUNTED, 5, queue, EntryMeta::default(), b"later"));
    commit(store, batch)
}

fn delete(store: &Store, position: u64) {
    let mut batch = Batch::new();
    batch.delete(COUNTED, &ParkedMessage::key(5, position));
    commit(store, batch);
}

fn counts(store: &Store) -> Vec<(u32, u64)> {
    store.delayed_counts().into_iter().collect::<BTreeMap<_, _>>().into_iter().collect()
}

/// Returns the counts in the index, or `None` if they are missing or stale.
fn written(dir: &Path) -> Option<HashMap<u32, u64>> {
    let index = Index::open(dir).expect("the index opens");
    let (applied, _) =
        rows::index::decode_applied(&index.get(rows::index::APPLIED_KEY).unwrap().unwrap())
            .unwrap();
    rows::index::decode_delayed_counts(
        &index.get(rows::index::DELAYED_COUNTS_KEY).unwrap()?,
        applied.position,
    )
}

#[test]
fn a_store_without_saved_counts_is_counted_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let first = park(&store, 1, 3);
    store.checkpoint().expect("it is written");
    park(&store, 2, 2);
    delete(&store, first[1]);
    store.close().expect("it closes");
    drop(store);
    // Such a version leaves either no row or a stale one.
    for left in [None, Some(rows::index::delayed_counts_value(7, &[(9, 9)]))] {
        let index = Index::open(dir.path()).expect("the index opens");
        index
            .write([Ok((rows::index::DELAYED_COUNTS_KEY.to_vec(), left))].into_iter())
            .expect("it is written");
        drop(index);
        assert_eq!(written(dir.path()), None);
        let store = open(dir.path());
        assert_eq!(counts(&store), [(1, 2), (2, 2)]);
        park(&store, 3, 1);
        store.close().expect("it closes");
        drop(store);
        let counted = written(dir.path()).expect("the counts are saved");
        assert_eq!((counted.get(&1), counted.get(&2)), (Some(&2), Some(&2)));
        let store = open(dir.path());
        assert_eq!(store.delayed_count(3), 1);
        store.delayed_counts().iter().for_each(|(topic, _)| assert!([1, 2, 3].contains(topic)));
        // Undo the extra message for the next round.
        let last = store.range(COUNTED, &[], &[], 9).expect("rows").pop().expect("a row");
        let mut batch = Batch::new();
        batch.unpark(COUNTED, &ParkedMessage::read(&last.0, &last.1).expect("a good row"));
        commit(&store, batch);
        store.close().expect("it closes");
    }
}

/// Older versions recalled a message with a bare Delete, which does not name the topic.
#[test]
fn a_bare_delete_causes_a_recount_on_the_next_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let positions = park(&store, 1, 3);
    store.checkpoint().expect("it is written");
    delete(&store, positions[0]);
    assert_eq!(store.range(COUNTED, &[], &[], 9).expect("rows").len(), 2);
    store.close().expect("it closes");
    drop(store);
    assert_eq!(written(dir.path()), None, "uncertain counts are not saved");
    let store = open(dir.path());
    assert_eq!(counts(&store), [(1, 2)]);
    // Unparking or linking a row from before the checkpoint needs no recount.
    let mut batch = Batch::new();
    let row = store
        .get(COUNTED, &ParkedMessage::key(5, positions[1]))
        .expect("rows")
        .expect("it is there");
    let row = ParkedMessage::read(&ParkedMessage::key(5, positions[1]), &row).expect("a good row");
    batch.unpark(COUNTED, &row);
    commit(&store, batch);
    let mut batch = Batch::new();
    batch.link(row.queue, ParkedMessage { position: positions[2], ..row }.entry(0, 1));
    batch.delete(COUNTED, &ParkedMessage::key(5, positions[2]));
    commit(&store, batch);
    assert_eq!(counts(&store), []);
    store.close().expect("it closes");
    drop(store);
    assert_eq!(written(dir.path()), Some(HashMap::new()));
}

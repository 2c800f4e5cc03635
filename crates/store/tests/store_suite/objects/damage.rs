//! Damaged and missing objects: a log serves all that it confirmed, or names what keeps it from it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use waybill_store::{MemoryObjects, StoreError, observe};

use super::rig::*;
use crate::support::{log_files, queue};

#[derive(Debug, Clone, Copy)]
pub(super) enum Harm {
    Remove,
    /// The numbers are taken modulo the size.
    FlipBit(usize),
    CutTo(usize),
    CutToASeal,
    Zero,
    Extend,
}

impl Harm {
    pub(super) fn apply(self, bucket: &MemoryObjects, name: &str) {
        let mut bytes = bucket.get(name).unwrap().to_vec();
        let len = bytes.len();
        match self {
            Self::Remove => return bucket.set(name, None),
            Self::FlipBit(at) => bytes[at / 8 % len] ^= 1 << (at % 8),
            Self::CutTo(at) => bytes.truncate(at % len),
            Self::CutToASeal => bytes.truncate(36.min(len - 1)),
            Self::Zero => bytes.fill(0),
            Self::Extend => bytes.push(0),
        }
        bucket.set(name, Some(Bytes::from(bytes)));
    }
}

/// A log's life: the messages that each owner sends before and after a checkpoint, if it takes one.
#[derive(Debug, Clone)]
pub(super) struct History {
    owners: Vec<(u64, bool, u64)>,
    stops_cleanly: bool,
    /// Whether a heartbeat follows the last send.
    idles: bool,
}

impl History {
    /// Returns the objects, the last owner's host with the whole log in its cache, and the messages.
    pub(super) async fn live(&self) -> (MemoryObjects, Host, u64) {
        let bucket = MemoryObjects::default();
        let (host, mut sent) = (Host::new(&bucket), 0);
        for (number, &(before, takes_checkpoint, after)) in self.owners.iter().enumerate() {
            let mut owner = host.open().await;
            owner.send(before).await;
            if takes_checkpoint {
                owner.checkpoint().await;
            }
            for _ in 0..after {
                owner.send(1).await;
            }
            sent += before + after;
            pass(if self.idles { 1500 } else { 0 }).await;
            if self.stops_cleanly && number + 1 == self.owners.len() {
                owner.store.hand_over().await.unwrap();
            }
        }
        pass(1).await;
        (bucket, host, sent)
    }

    /// Returns true if nothing in the object store shows that the object ever existed.
    pub(super) fn hides(&self, bucket: &MemoryObjects, name: &str, harm: Harm) -> bool {
        let last = bucket.names("log/").pop();
        matches!(harm, Harm::Remove) && !self.stops_cleanly && last.as_deref() == Some(name)
    }
}

pub(super) fn histories() -> impl Strategy<Value = History> {
    let owners = prop::collection::vec((1..90_u64, any::<bool>(), 0..4_u64), 1..=3);
    (owners, any::<bool>(), any::<bool>()).prop_map(|(owners, stops_cleanly, idles)| History {
        owners,
        stops_cleanly,
        idles,
    })
}

pub(super) fn harms() -> impl Strategy<Value = Harm> {
    prop_oneof![
        2 => Just(Harm::Remove),
        2 => any::<usize>().prop_map(Harm::FlipBit),
        1 => any::<usize>().prop_map(Harm::CutTo),
        1 => Just(Harm::CutToASeal),
        1 => Just(Harm::Zero),
        1 => Just(Harm::Extend),
    ]
}

/// Returns one object, such that each kind is as likely as the others.
pub(super) fn pick(bucket: &MemoryObjects, (kind, number): (usize, usize)) -> String {
    let (seals, chunks) = seals_and_chunks(bucket);
    // Of the seals ahead of an owner, only the first counts.
    let ends = seals.chunk_by(|one, other| one[..24] == other[..24]).map(|all| all[0].clone());
    let named = ["epoch/", "checkpoint/", "part/", "index/"].map(|prefix| bucket.names(prefix));
    let mut kinds = Vec::from_iter([ends.collect(), chunks].into_iter().chain(named));
    kinds.retain(|names: &Vec<String>| !names.is_empty());
    let names = &kinds[kind % kinds.len()];
    names[number % names.len()].clone()
}

pub(super) fn run_paused(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().unwrap().block_on(test);
}

/// `WAYBILL_TEST_OBJECTS=full` multiplies the cases.
pub(super) fn cases(usual: u32) -> ProptestConfig {
    let is_full = std::env::var("WAYBILL_TEST_OBJECTS").is_ok_and(|it| it == "full");
    let cases = if is_full { 50 * usual } else { usual };
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

fn assert_names(error: &StoreError, name: &str) {
    let text = error.to_string();
    // Without a checkpoint, nothing tells its number.
    let is_named = text.contains(name) || name.starts_with("checkpoint/");
    assert!(is_named && text.contains(", so ") && text.contains("waybill store repair"), "{text}");
}

async fn open_without_cache(bucket: &MemoryObjects, name: &str, sent: u64) {
    let host = Host::new(bucket);
    let owner = match host.try_open(host.options(|_| {})).await {
        Ok(owner) => owner,
        Err(error) => {
            assert_names(&error, name);
            let objects = bucket.names("");
            let again = host.try_open(host.options(|_| {})).await.err().unwrap();
            assert_names(&again, name);
            return assert_eq!(bucket.names(""), objects, "failed starts pile up objects");
        }
    };
    assert_eq!(owner.store.bounds(queue(1, 0)), (0, sent));
    // A start reads no parts, so their damage shows when their messages are wanted.
    let positions = Vec::from_iter((0..sent).map(|offset| owner.position(offset)));
    match owner.store.fetch(&positions).await {
        Err(error) if name.starts_with("part/") => assert_names(&error, name),
        _ => owner.assert_has(0..sent).await,
    }
}

async fn survive(history: History, choice: (usize, usize), harm: Harm) {
    let (bucket, host, sent) = history.live().await;
    let name = pick(&bucket, choice);
    let is_hidden = history.hides(&bucket, &name, harm);
    harm.apply(&bucket, &name);
    if !is_hidden {
        open_without_cache(&bucket.snapshot(), &name, sent).await;
    }

    let mut owner = host.open().await;
    owner.assert_has(0..sent).await;
    owner.send(1).await;
    pass(15_000).await;
    owner.checkpoint().await;
    // Only a read could show that a part of the right size has changed.
    if !(name.starts_with("part/") && matches!(harm, Harm::FlipBit(_) | Harm::Zero)) {
        Host::new(&bucket).open().await.assert_has(0..sent + 1).await;
    }
}

proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn any_damage_is_repaired_by_the_cache_and_named_without_it(
        history in histories(),
        choice: (usize, usize),
        harm in harms(),
    ) {
        run_paused(survive(history, choice, harm));
    }
}

#[tokio::test(start_paused = true)]
async fn the_lost_last_chunk_of_an_earlier_owner_is_named() {
    let (bucket, mut owner) = new_log(1).await;
    owner.send(1).await;
    let lost = bucket.names("log/").pop().unwrap();
    owner.kill().open().await.send(1).await;
    bucket.set(&lost, None);
    open_without_cache(&bucket, &lost, 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_start_leaves_the_cache_as_it_was() {
    let (bucket, mut owner) = new_log(1).await;
    for _ in 0..3 {
        owner.send(30).await;
    }
    let host = owner.kill();
    host.open().await.checkpoint().await;
    let mut owner = host.open().await;
    owner.send(1).await;
    owner.send(70).await;
    drop(owner);
    // The caches of older releases have no journal.
    std::fs::remove_file(host.dir().join("cache.journal")).unwrap();
    let contents =
        || Vec::from_iter(log_files(host.dir()).iter().map(|it| std::fs::read(&it.1).ok()));
    let (before, heartbeat) = (contents(), format!("log/{:020}/{:020}", 3, 1));
    flip_a_bit(&bucket, &heartbeat);
    host.assert_refused(host.options(|_| {}), &heartbeat).await;
    assert!(contents() == before);
}

#[tokio::test(start_paused = true)]
async fn the_cache_repairs_a_chunk_whose_number_a_failed_peer_has_sealed() {
    let (bucket, mut owner) = new_log(1).await;
    owner.checkpoint().await;
    owner.send(1).await;
    let lost = bucket.names("log/").pop().unwrap();
    owner.send(1).await;
    let (host, peer) = (owner.kill(), Host::new(&bucket));
    bucket.set(&lost, None);
    peer.assert_refused(peer.options(|_| {}), &lost).await;
    host.open().await.checkpoint().await;
    peer.open().await.assert_has(0..3).await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_replaces_every_object_that_its_log_needs() {
    for prefix in ["epoch/", "log/", "checkpoint/", "part/", "index/", ""] {
        let (bucket, old) = new_log(100).await;
        let mut owner = old.kill().open().await;
        owner.checkpoint().await;
        owner.send(1).await;
        bucket.names(prefix).iter().for_each(|name| bucket.set(name, None));
        pass(70_000).await;
        assert!(owner.stats().damaged_objects > 0, "{prefix}");
        if ["log/", "checkpoint/", ""].contains(&prefix) {
            // A store with threads takes this checkpoint by itself.
            owner.checkpoint().await;
        }
        let peer = Host::new(&bucket).open().await;
        peer.assert_has(0..101).await;
        assert_eq!(peer.stats().damaged_objects, 0, "{prefix}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_without_its_claim_is_not_absent() {
    for has_checkpoint in [false, true] {
        let (bucket, owner) = new_log(10).await;
        if has_checkpoint {
            owner.checkpoint().await;
        }
        let (host, claim) = (owner.kill(), bucket.names("epoch/").remove(0));
        bucket.set(&claim, None);
        let error = observe(Arc::new(bucket.clone()), Duration::MAX).await.unwrap_err();
        assert_names(&error, &claim);
        let stranger = new_log(1).await.1.kill();
        let options = stranger.options(|it| it.objects = Arc::new(bucket.clone()));
        stranger.assert_refused(options, &claim).await;
        waybill_store::Store::move_out(&host.options(|_| {})).await.unwrap();
        host.open_volume().await.assert_has(0..10).await;
    }
}

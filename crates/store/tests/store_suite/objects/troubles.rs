//! Ordinary troubles of a bucket: delete markers, passing errors, a limit on bodies, a quota.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use waybill_store::{
    Admit, Batch, Creation, Health, Keyspace, MemoryObjects, ObjectError, ObjectFuture, ObjectInfo,
    Objects, StoreError, observe, probe_size,
};

use super::rig::*;
use crate::support::queue;

const MIB: u64 = 1 << 20;

/// A bucket with versioning and limits, of which 0 is none.
#[derive(Debug, Default)]
struct LimitedBucket {
    objects: MemoryObjects,
    body_max: u64,
    quota: AtomicU64,
    /// The usage at the last count, if the bucket counts late.
    counted: Mutex<Option<u64>>,
    markers: Mutex<BTreeSet<String>>,
    /// The most delete markers that one listing had to pass.
    passed: AtomicU64,
}

impl LimitedBucket {
    fn used(&self) -> u64 {
        self.objects.names("").iter().map(|it| self.objects.get(it).unwrap().len() as u64).sum()
    }

    async fn open(self: &Arc<Self>, reserve_bytes: u64) -> Owner {
        let host = Host::new(&self.objects);
        let options =
            host.options(|it| (it.objects, it.reserve_bytes) = (self.clone(), reserve_bytes));
        host.try_open(waybill_store::Options { segment_bytes: MIB, ..options }).await.unwrap()
    }
}

impl Objects for LimitedBucket {
    fn location(&self) -> String {
        "limited".into()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, Creation> {
        let (len, quota) = (bytes.len() as u64, self.quota.load(Relaxed));
        let error = if self.body_max > 0 && len > self.body_max {
            ObjectError::Unavailable("connection closed".into())
        } else if quota > 0 && self.counted.lock().unwrap_or_else(|| self.used()) + len > quota {
            ObjectError::Rejected("403 QuotaExceeded".into())
        } else {
            return self.objects.create(name, bytes);
        };
        Box::pin(async { Err(error) })
    }

    fn read<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, Option<Bytes>> {
        self.objects.read(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        let is_passed = |name: &&String| name.starts_with(prefix) && name.as_str() > after;
        self.passed.fetch_max(self.markers.lock().iter().filter(is_passed).count() as u64, Relaxed);
        self.objects.list(prefix, after)
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.markers.lock().insert(name.to_owned());
        self.objects.remove(name)
    }
}

#[tokio::test(start_paused = true)]
async fn no_listing_passes_the_delete_markers_of_a_long_epoch() {
    let bucket = Arc::new(LimitedBucket::default());
    let mut old = bucket.open(0).await;
    old.send(10).await;
    for _ in 0..16 {
        pass(500_000).await;
        old.checkpoint().await;
    }
    assert!(bucket.markers.lock().len() > 8000);
    bucket.passed.store(0, Relaxed);
    assert!(observe(bucket.clone(), Duration::MAX).await.unwrap().unwrap().chunk > 8000);
    let new = bucket.open(0).await;
    assert!(bucket.passed.load(Relaxed) < 50, "a takeover passes those of checkpoints only");
    new.checkpoint().await;
    assert!(bucket.passed.load(Relaxed) <= 5000);
    assert!(seals_and_chunks(&bucket.objects).1.len() <= 6, "older chunks are still removed");
    new.assert_has(0..10).await;
}

#[tokio::test(start_paused = true)]
async fn a_passing_rejection_does_not_abort_a_takeover() {
    let (bucket, mut old) = new_log(1).await;
    for _ in 0..200 {
        old.send(1).await;
    }
    let (host, mut requests) = (Host::new(&bucket), 0);
    host.network.script(move |_, _| {
        requests += 1;
        (requests % 13 == 0).then_some(Fate::Deny)
    });
    host.open().await.assert_has(0..201).await;
    assert_eq!(bucket.names("epoch/").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_probe_finds_a_limit_on_bodies() {
    let bucket = Arc::new(LimitedBucket { body_max: MIB, ..LimitedBucket::default() });
    probe_size(bucket.clone(), 1 << 20, Duration::MAX).await.unwrap();
    let error = probe_size(bucket.clone(), 4 << 20, Duration::MAX).await.unwrap_err();
    assert!(matches!(&error, StoreError::Unusable(why) if why.contains("not one of 4 MiB")));
    assert!(bucket.objects.names("").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_log_that_confirms_nothing_reports_the_outage() {
    let (_, owner) = new_log(1).await;
    let outage = || owner.store.object_outage(Duration::from_secs(10));
    owner.host.network.always(Fate::Deny);
    pass(9000).await;
    assert_eq!(outage(), None);
    pass(3000).await;
    assert!(outage().unwrap().contains("AccessDenied"));
    owner.host.network.heal();
    pass(1000).await;
    assert_eq!(outage(), None);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_confirms_everything_too_late_reports_that() {
    let (_, owner) = new_log(1).await;
    let outage = || owner.store.object_outage(Duration::from_secs(10));
    owner.host.network.always(Fate::Delay(4_000));
    pass(9_000).await;
    assert_eq!(outage(), None);
    pass(21_000).await;
    assert!(outage().unwrap().contains("several seconds"));
    owner.host.network.heal();
    pass(9_000).await;
    assert_eq!(outage(), None);
}

/// Sends until the bucket is full, with a checkpoint after each `interval` messages of 200 kB.
async fn fill(quota: u64, interval: u64) -> (Arc<LimitedBucket>, Owner) {
    let bucket = Arc::new(LimitedBucket { quota: quota.into(), ..LimitedBucket::default() });
    let (mut owner, mut sent) = (bucket.open(2 * MIB).await, 0);
    while owner.store.admit(Admit::Append).is_ok() {
        owner.submit_bytes(&[7; 200_000]).await.unwrap();
        sent += 1;
        if sent % interval == 0 {
            owner.checkpoint().await;
        }
    }
    let refusal = owner.store.admit(Admit::Append).unwrap_err();
    assert!(matches!(&refusal, StoreError::PutsRejected(cause) if cause.contains("QuotaExceeded")));
    assert_eq!(owner.store.health(), Health::DiskFull);
    owner.checkpoint().await;
    for _ in 0..20 {
        owner.store.admit(Admit::State).unwrap();
        let mut ack = Batch::new();
        ack.put(Keyspace::ALL[0], b"key", b"value");
        owner.store.submit(ack).await.unwrap();
        pass(2000).await;
    }
    assert_eq!(owner.store.health(), Health::DiskFull, "the reserve is not for messages");
    (bucket, owner)
}

#[tokio::test(start_paused = true)]
async fn at_a_full_quota_acks_go_on_and_deleting_frees_space() {
    // All in chunks; mostly in parts; in both, of which only the parts are truncated.
    for (interval, to) in [(1000, u64::MAX), (4, u64::MAX), (40, 8 * MIB)] {
        let (bucket, mut owner) =
            fill(if interval == 40 { 20 * MIB } else { 12 * MIB }, interval).await;
        let store = &owner.store;
        crate::support::truncating(store, to).await.unwrap();
        let used = bucket.used();
        owner.checkpoint().await;
        pass(20_000).await;
        assert!(bucket.used() < used - 4 * MIB, "{interval}: {} of {used}", bucket.used());
        assert_eq!(owner.store.health(), Health::Ok, "{interval}");
        owner.submit_bytes(b"more").await.unwrap();
        let (min, next) = owner.store.bounds(queue(1, 0));
        let successor = Host::new(&bucket.objects.snapshot()).open().await;
        assert_eq!(successor.payloads().await.len() as u64, next - min);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_at_a_full_quota_no_checkpoint_takes_the_room_of_acks() {
    let (bucket, old) = fill(12 * MIB, 1000).await;
    drop(old);
    let mut owner = bucket.open(2 * MIB).await;
    owner.checkpoint().await;
    assert!(bucket.used() < 11 * MIB, "{:?}", bucket.objects.names("part/"));
    assert_eq!(owner.store.health(), Health::DiskFull);
    crate::support::truncating(&owner.store, u64::MAX).await.unwrap();
    owner.checkpoint().await;
    pass(20_000).await;
    assert_eq!(owner.store.health(), Health::Ok);
    owner.submit_bytes(b"more").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_reserve_that_hangs_stops_neither_checkpoints_nor_a_handover() {
    for (wait_ms, checkpoints) in [(0, 0), (60_000, 1)] {
        let host = Host::new(&MemoryObjects::default());
        host.network.script(|_, name| name.starts_with("reserve/").then_some(Fate::Delay(HOUR_MS)));
        let mut owner = host.try_open(host.options(|it| it.reserve_bytes = 1024)).await.unwrap();
        owner.send(10).await;
        owner.checkpoint().await;
        pass(wait_ms).await;
        assert_eq!(owner.stats().checkpoints, checkpoints);
        owner.store.hand_over().await.unwrap();
        Host::new(&host.network.bucket).open().await.assert_has(0..10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_raised_quota_ends_the_rejections() {
    let (bucket, owner) = fill(6 * MIB, 1000).await;
    bucket.quota.store(0, Relaxed);
    pass(16_000).await;
    owner.store.admit(Admit::Append).unwrap();
    assert_eq!(bucket.objects.names("reserve/").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_with_newer_rows_keeps_older_releases_out_and_this_one_in() {
    const GUARD: &str = "epoch/09223372036854775807";
    for has_copies in [true, false] {
        let bucket = Arc::new(LimitedBucket::default());
        let mut owner = bucket.open(0).await;
        let mut batch = Batch::new();
        batch.park(Keyspace::Timer, 5, queue(2, 0), waybill_store::EntryMeta::default(), b"later");
        owner.store.submit(batch).await.unwrap();
        for _ in 0..12 {
            owner.submit_bytes(&[7; 200_000]).await.unwrap();
        }
        owner.checkpoint().await;
        assert_eq!(bucket.objects.get(GUARD), None);
        if has_copies {
            assert_eq!(crate::support::truncating(&owner.store, u64::MAX).await.unwrap().moved, 1);
        } else {
            let mut batch = Batch::new();
            batch.put(Keyspace::Lane, b"key", b"value");
            owner.store.submit(batch).await.unwrap();
        }
        owner.checkpoint().await;
        assert_eq!(bucket.objects.get(GUARD).unwrap()[..8], *b"WBoe\x02\0\0\0");
        let successor = bucket.open(0).await;
        successor.checkpoint().await;
        assert_eq!(successor.stats().epoch, 2);
        assert_eq!(observe(bucket.clone(), Duration::MAX).await.unwrap().unwrap().epoch, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_counts_late_stays_full_until_it_has_space() {
    let (bucket, owner) = fill(6 * MIB, 1000).await;
    for _ in 0..3 {
        *bucket.counted.lock() = Some(bucket.used());
        pass(16_000).await;
        assert_eq!(owner.store.health(), Health::DiskFull);
        owner.store.admit(Admit::State).unwrap();
    }
    bucket.quota.store(12 * MIB, Relaxed);
    pass(16_000).await;
    assert_eq!(owner.store.health(), Health::Ok);
    assert_eq!(bucket.objects.names("reserve/").len(), 2);
}

//! A broker on a disk of a few segments, which needs no mount.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicI64;
use std::sync::mpsc;

use parking_lot::Mutex;
use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::message::{BatchItem, encode_batch};
use waybill_store::{Admit, Health, QueueKey, RealDisk, Store, StoreError};

use super::*;
use crate::support::LIMIT;

pub(super) const SMALL_SEGMENT: u64 = 256 << 10;
/// Twenty such messages fill a segment.
pub(super) const LARGE: usize = 12_500;
/// A checkpoint fails with less free space than this.
const CHECKPOINT_BYTES: u64 = 16 << 10;

/// Counts all files of the store, and the bytes of other programs.
#[derive(Debug)]
struct SmallDisk {
    dir: PathBuf,
    total: u64,
    foreign: AtomicU64,
    /// Counts new segments down. At 0, another program takes all free space just before the next.
    segments_left: AtomicI64,
    /// The next allocation waits until this channel's sender is dropped.
    delay: Mutex<Option<mpsc::Receiver<()>>>,
}

fn size_of(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_of(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

impl SmallDisk {
    fn free(&self) -> u64 {
        self.total.saturating_sub(size_of(&self.dir) + self.foreign.load(Ordering::SeqCst))
    }

    fn require(&self, bytes: u64) -> io::Result<()> {
        if self.free() < bytes { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Disk for SmallDisk {
    fn sync(&self, _: &File) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, file: &File, size: u64) -> io::Result<()> {
        if self.segments_left.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.foreign.store(self.total, Ordering::SeqCst);
        }
        let delay = self.delay.lock().take();
        _ = delay.map(|delay| delay.recv());
        self.require(size).and_then(|()| RealDisk.allocate(file, size))
    }

    fn usage(&self, _: &Path) -> io::Result<DiskUsage> {
        Ok(DiskUsage { used: self.total - self.free(), total: self.total })
    }

    fn before_index_write(&self) -> io::Result<()> {
        self.require(CHECKPOINT_BYTES)
    }
}

/// Each of the topics `plain`, `delayed`, `kept` and `fair` has a group of the same name.
/// Only `kept` keeps unfinished messages.
pub(super) struct Site {
    pub(super) rig: Rig,
    disk: Arc<SmallDisk>,
}

fn open(
    config: BrokerConfig,
    clock: &Arc<ManualClock>,
    disk: &Arc<SmallDisk>,
) -> Arc<waybill_broker::Broker> {
    objects::open(config, clock, |options| {
        options.disk = disk.clone();
        options.segment_bytes = SMALL_SEGMENT;
        options.space_retry_interval = Duration::from_millis(5);
        options.index_overlay_bytes = 256 << 10;
    })
}

impl Site {
    pub(super) async fn new(segments: u64, ratio: u64) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let clock = Arc::new(ManualClock::new(START_MS));
        let (total, foreign) = (segments * SMALL_SEGMENT, AtomicU64::new(0));
        let disk = Arc::new(SmallDisk {
            dir: dir.path().to_owned(),
            total,
            foreign,
            segments_left: i64::MAX.into(),
            delay: Mutex::default(),
        });
        let mut config = crate::support::config(dir.path());
        small(&mut config);
        config.disk_max_used_space_ratio = ratio;
        // Only a broker with authentication stores users.
        let users = dir.path().join("users.yaml");
        std::fs::write(&users, "users: [{accessKey: root, secretKey: secret, superUser: true}]")
            .unwrap();
        config.authentication_enabled = true;
        config.users_file_path = users.display().to_string();
        // It needs keys of its own to get peers later.
        let keys = dir.path().join("keys.yaml");
        std::fs::write(&keys, "{accessKey: root, secretKey: secret}").unwrap();
        config.broker_credentials_path = keys.display().to_string();
        let broker = open(config, &clock, &disk);
        let rig = Rig { dir, clock, broker, peer: Peer::local() };
        for name in ["plain", "delayed", "kept", "fair"] {
            let attributes = (name != "kept").then(|| DROP.to_owned());
            let header =
                CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new(name, 1) };
            rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
            let mut group =
                SubscriptionGroupConfig { group_name: name.into(), ..Default::default() };
            if name == "fair" {
                group.attributes.insert(FAIRNESS_KEY.key.into(), "tenant".into());
            }
            rig.group_with(group).await;
            rig.pop(name, name, 1, HOUR).await;
        }
        Self { rig, disk }
    }

    pub(super) fn restart(self) -> Self {
        let Self { rig, disk } = self;
        rig.broker.close();
        let config = rig.broker.config().clone();
        drop(rig.broker);
        let broker = open(config, &rig.clock, &disk);
        Self { rig: Rig { broker, ..rig }, disk }
    }

    pub(super) fn store(&self) -> Store {
        self.rig.broker.core().state.store().clone()
    }

    /// Lets another program take all free space but `left`.
    pub(super) fn crowd(&self, left: u64) {
        self.disk.foreign.fetch_add(self.disk.free().saturating_sub(left), Ordering::SeqCst);
    }

    pub(super) async fn fill_after_segments(&self, count: i64) {
        self.until_quiet().await;
        self.disk.segments_left.store(count, Ordering::SeqCst);
    }

    /// Runs `writer`, and fills the disk as the log enters its next segment.
    ///
    /// A file system that must write zeros is slow to refuse a segment. This one refuses at the worst
    /// time: once `writer` has used most of the last segment, or has paused.
    pub(super) async fn fill_during<T>(&self, writer: impl Future<Output = T>) -> T {
        self.until_quiet().await;
        let (store, (delay, delayed)) = (self.store(), mpsc::channel());
        *self.disk.delay.lock() = Some(delayed);
        let last = store.segments().last().unwrap().end;
        let passes = async |position: u64| {
            while store.log_end() <= position {
                tokio::task::yield_now().await;
            }
        };
        let fill = async {
            tokio::time::timeout(LIMIT, passes(last)).await.expect("the log grows");
            self.crowd(0);
            let most = passes(last + SMALL_SEGMENT * 5 / 8);
            _ = tokio::time::timeout(Duration::from_millis(300), most).await;
            drop(delay);
            // This blocks, so that `writer` gets no further in the meantime.
            let start = std::time::Instant::now();
            while store.reserved_space().missing == 0 {
                assert!(start.elapsed() < LIMIT, "the reservation fails");
                std::thread::yield_now();
            }
        };
        tokio::join!(fill, writer).1
    }

    pub(super) fn remove_foreign_files(&self) {
        self.disk.foreign.store(0, Ordering::SeqCst);
    }

    /// Returns the response to a send, which is a success or says that there is no space.
    pub(super) async fn send(&self, topic: &str, bytes: usize, own: &[(&str, &str)]) -> Command {
        let answer = self.call_send(message(topic, bytes, own)).await;
        assert!([0, response::SERVICE_NOT_AVAILABLE].contains(&answer.code), "{answer:?}");
        answer
    }

    /// Also waits for the attempt to reserve the next segment. Segments as small as these could
    /// otherwise fill up before the store has noticed that there is no further one.
    pub(super) async fn call_send(&self, send: Command) -> Command {
        let (answer, store) = (self.rig.call(send).await, self.store());
        let next = store.segments().last().unwrap().end;
        let next = self.disk.dir.join(format!("log/{next:020}.log"));
        while !next.exists() && store.reserved_space().missing == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        answer
    }

    /// Sends large messages until one is refused, without retention. Returns the number accepted.
    pub(super) async fn burst(&self, topic: &str, most: usize, own: &[(&str, &str)]) -> usize {
        for sent in 0..most {
            if self.send(topic, LARGE, own).await.code != response::SUCCESS {
                return sent;
            }
        }
        most
    }

    /// Sends a hundred empty messages, each with its own value of a property.
    pub(super) async fn send_tiny(&self, topic: &str, property: &str, round: usize) {
        let item = |number| {
            let value = format!("{round}-{number}");
            let properties = properties::encode([(property, value.as_str())]).unwrap();
            BatchItem { flag: 0, body: "x".into(), properties }
        };
        let items: Vec<_> = (0..100).map(item).collect();
        let header = SendMessageRequestHeader { topic: topic.into(), ..Default::default() };
        let send = Command::request(request::SEND_BATCH_MESSAGE).with_header(&header);
        self.call_send(send.with_body(encode_batch(&items).unwrap())).await;
    }

    /// Leases some messages, or none if the disk is too full for that.
    pub(super) async fn lease(&self, name: &str, max: i32) -> Vec<crate::support::Got> {
        let answer = self.rig.pop_raw(self.rig.pop_command(name, name, max, HOUR)).await;
        if answer.code == response::SUCCESS { self.rig.got(&answer) } else { Vec::new() }
    }

    /// Finishes as many messages as the disk allows, and returns their number.
    pub(super) async fn consume(&self, name: &str) -> usize {
        let mut finished = 0;
        loop {
            let leased = self.lease(name, 32).await;
            if leased.is_empty() {
                return finished;
            }
            for got in leased {
                finished += usize::from(self.rig.ack(name, name, &got.handle).await == 0);
            }
        }
    }

    /// Runs retention until it rests, and checks that it has dropped nothing in vain.
    pub(super) async fn settle(&self) {
        let (store, topic) = (self.store(), self.rig.broker.core().state.catalog().topic("plain"));
        let queue = QueueKey { topic: topic.unwrap().id, queue: 0 };
        let entries = store.entries(queue, store.bounds(queue).0, usize::MAX).unwrap();
        let used = || store.stats().log_end - store.stats().log_start;
        let (lag, used_before) = (counts(&self.rig, "plain").lag, used());
        let passes = async {
            loop {
                self.until_quiet().await;
                let report = self.rig.broker.truncate_log().await.unwrap();
                if report.dropped + report.remaining == 0 {
                    return;
                }
            }
        };
        tokio::time::timeout(3 * LIMIT, passes).await.expect("retention comes to rest");
        assert!(!matches!(store.health(), Health::Failed(_)), "{:?}", store.health());
        let left = counts(&self.rig, "plain").lag;
        let last_dropped = (left < lag).then(|| entries[entries.len() - left as usize - 1]);
        let oldest_ms = self.rig.clock_now() - 72 * HOUR;
        if let Some(last_dropped) = last_dropped.filter(|it| it.store_time_ms >= oldest_ms) {
            assert!(used() < used_before, "{} messages are dropped for nothing", lag - left);
            assert!(last_dropped.position < store.stats().log_start, "its file is still there");
        }
    }

    /// Waits until the store has removed what was dropped, and taken the space that it can get.
    async fn until_quiet(&self) {
        let store = self.store();
        let can_reserve =
            || store.reserved_space().missing > 0 && self.disk.free() >= SMALL_SEGMENT;
        let has_room = || store.health() == Health::DiskFull && self.disk.free() > SMALL_SEGMENT;
        while store.is_removing() || can_reserve() || has_room() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// The store refuses new rows while its index lags by 2 MiB, which a slow disk soon does.
    pub(super) async fn until_index_keeps_up(&self) {
        let start = std::time::Instant::now();
        while matches!(self.store().admit(Admit::Append), Err(StoreError::Busy)) {
            assert!(start.elapsed() < 3 * LIMIT, "the index is written");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Asserts that this many sends succeed with no help but retention.
    pub(super) async fn accepts(&self, topic: &str, count: usize) {
        let (mut sent, mut refusals) = (0, 0);
        while sent < count {
            self.settle().await;
            let more = self.burst(topic, (count - sent).min(10), &[]).await;
            (sent, refusals) = (sent + more, if more == 0 { refusals + 1 } else { 0 });
            assert!(refusals < 4, "{:?}", self.send(topic, 1, &[]).await.remark);
        }
    }
}

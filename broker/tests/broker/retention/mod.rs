//! Retention by age and by disk usage, tested through requests. Pinned messages are kept.

mod bounds;
mod crash;
mod floods;
mod full_disk;
mod job_queue;
mod kept;
mod moved_ids;
mod output;
mod pins;
mod rows;
mod running_jobs;
mod small_disk;
mod waiting;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::support::{DROP, Rig, START_MS, objects};
use waybill_broker::core::ledger::Counts;
use waybill_broker::core::retention::{PinReason, RetentionReport};
use waybill_broker::{BrokerConfig, Peer};
use waybill_ops::clock::ManualClock;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, DeleteTopicRequestHeader, JobSelection,
    OffsetResponseHeader, QueueRequestHeader, SelectedJobs, SendMessageRequestHeader,
    SubscriptionGroupConfig,
};
use waybill_store::{Disk, DiskUsage, Keyspace};

pub(crate) use self::pins::next_round;

const HOUR: i64 = 3_600_000;
const SEGMENT: u64 = 1 << 20;
/// The message size. Ten messages fill a segment.
const BODY: usize = 100_000;
const KEEP: &str = "+waybill.keep.unfinished=true";
const LATER: [(&str, &str); 1] = [(properties::TIMER_DELAY_MS, "72000000")];

fn small(config: &mut BrokerConfig) {
    config.mapped_file_size_commit_log = SEGMENT;
    config.max_message_size = 256 << 10;
    // Ignore the disk usage of the machine that runs the tests.
    config.disk_max_used_space_ratio = 100;
}

fn rig() -> Rig {
    Rig::with(small)
}

/// Sends `count` messages of [`BODY`] bytes, numbered from `from`.
async fn fill(rig: &Rig, topic: &str, from: usize, count: usize) {
    for n in from..from + count {
        let command = Rig::send_command(topic, &format!("m{n:04}"), None, &"x".repeat(BODY));
        rig.ok(command).await;
    }
}

/// Builds the send of a message with a body of this size, and these properties.
fn message(topic: &str, bytes: usize, own: &[(&str, &str)]) -> Command {
    let plain = Rig::send_command(topic, "id", None, &"x".repeat(bytes));
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    for (name, value) in own {
        properties::set(header.properties.as_mut().unwrap(), name, value);
    }
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body)
}

/// Repeats a send until it is refused. Returns the number accepted, and the reason.
async fn flood(rig: &Rig, send: &Command) -> (usize, String) {
    for sent in 0..1_000 {
        let answer = rig.call(send.clone()).await;
        if answer.code != response::SUCCESS {
            assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE, "{:?}", answer.remark);
            return (sent, answer.remark.unwrap());
        }
    }
    panic!("no send is refused");
}

/// Cancels the jobs of `g` on `t`, as far as the disk allows.
async fn cancel_all(rig: &Rig) {
    let mut selection = JobSelection::default();
    loop {
        let request = crate::jobs::command(own::CANCEL_JOBS, &[]).with_json(&selection);
        selection.from = rig.call(request).await.json::<SelectedJobs>().ok().and_then(|it| it.next);
        if selection.from.is_none() {
            return;
        }
    }
}

async fn offset(rig: &Rig, code: i32, topic: &str) -> i64 {
    let header = QueueRequestHeader { topic: topic.into(), queue_id: 0 };
    rig.ok(Command::request(code).with_header(&header))
        .await
        .header::<OffsetResponseHeader>()
        .unwrap()
        .offset
}

async fn bounds(rig: &Rig, topic: &str) -> (i64, i64) {
    (
        offset(rig, request::GET_MIN_OFFSET, topic).await,
        offset(rig, request::GET_MAX_OFFSET, topic).await,
    )
}

/// Runs retention now. Returns the number of segments dropped.
async fn dropped(rig: &Rig) -> usize {
    rig.broker.truncate_log().await.unwrap().dropped
}

fn counts(rig: &Rig, group: &str) -> Counts {
    rig.broker
        .core()
        .inspect
        .group_counts()
        .into_iter()
        .find(|(_, name, _)| name == group)
        .unwrap()
        .2
}

fn metric(rig: &Rig, name: &str) -> i64 {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &rig.broker.metrics().registry().lock())
        .unwrap();
    let line = text
        .lines()
        .find(|line| line.starts_with(name))
        .unwrap_or_else(|| panic!("{name} in {text}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn old_messages_are_dropped_and_offsets_continue() {
    let rig = rig();
    rig.dropping_topic("t").await;
    rig.dropping_topic("quiet").await;
    fill(&rig, "quiet", 0, 1).await;
    fill(&rig, "t", 0, 30).await;
    rig.clock.advance(71 * HOUR);
    fill(&rig, "t", 30, 10).await;
    assert_eq!(dropped(&rig).await, 0);
    assert_eq!(bounds(&rig, "t").await, (0, 40));
    rig.clock.advance(2 * HOUR);
    assert_eq!(metric(&rig, "waybill_store_oldest_message_seconds"), 73 * 3600);
    let went = dropped(&rig).await;
    assert!(went >= 2, "{went}");
    let (min, next) = bounds(&rig, "t").await;
    assert!(min > 10 && min <= 30 && next == 40, "{min} {next}");
    assert_eq!(bounds(&rig, "quiet").await, (1, 1));
    assert_eq!(
        metric(&rig, "waybill_retention_segments_dropped_total{cause=\"age\"}"),
        went as i64
    );
    assert_eq!(
        metric(&rig, "waybill_retention_bytes_dropped_total{cause=\"age\"}"),
        went as i64 * SEGMENT as i64
    );
    assert_eq!(metric(&rig, "waybill_retention_messages_dropped_total{cause=\"age\"}"), min + 1);
    assert_eq!(dropped(&rig).await, 0, "recent messages are kept");

    // The result is the same after a restart, with or without the index.
    let rig = rig.reopen();
    assert_eq!(bounds(&rig, "t").await, (min, next));
    rig.broker.close();
    std::fs::remove_dir_all(rig.dir.path().join("index")).unwrap();
    let rig = rig.reopen();
    assert_eq!(bounds(&rig, "t").await, (min, next));
    assert_eq!(bounds(&rig, "quiet").await, (1, 1));
    fill(&rig, "quiet", 0, 1).await;
    assert_eq!(bounds(&rig, "quiet").await, (1, 2));
    rig.group("g").await;
    let ids = rig.drain_ids("g", "t").await;
    let expected: Vec<_> = (min..next).map(|n| format!("m{n:04}")).collect();
    assert_eq!(ids, expected, "a new group starts at the oldest remaining message");
}

#[tokio::test]
async fn recreated_topics_show_no_old_messages() {
    let rig = rig();
    rig.dropping_topic("t").await;
    rig.dropping_topic("other").await;
    rig.group("g").await;
    fill(&rig, "t", 0, 25).await;
    assert_eq!(rig.pop("g", "t", 1, 100 * HOUR).await.len(), 1);
    rig.ok(Command::request(request::DELETE_TOPIC_IN_BROKER)
        .with_header(&DeleteTopicRequestHeader { topic: "t".into(), only_if_empty: None }))
        .await;
    rig.dropping_topic("t").await;
    fill(&rig, "other", 0, 10).await;
    rig.clock.advance(80 * HOUR);
    assert!(dropped(&rig).await >= 2, "leases of a deleted topic pin nothing");
    rig.broker.close();
    std::fs::remove_dir_all(rig.dir.path().join("index")).unwrap();
    let rig = rig.reopen();
    assert_eq!(bounds(&rig, "t").await, (0, 0));
    assert_eq!(rig.drain_ids("g", "t").await, Vec::<String>::new());
}

/// A disk with a configurable amount of data besides the log.
#[derive(Debug)]
struct FakeDisk {
    others: AtomicU64,
    total: u64,
}

impl Disk for FakeDisk {
    fn usage(&self, dir: &Path) -> std::io::Result<DiskUsage> {
        let log: u64 = std::fs::read_dir(dir.join("log"))?
            .map(|file| file.unwrap().metadata().unwrap().len())
            .sum();
        let spares = ["spare-0", "spare-1"].map(|name| dir.join(name).metadata());
        let spares: u64 = spares.into_iter().flatten().map(|file| file.len()).sum();
        Ok(DiskUsage { used: self.others.load(Ordering::SeqCst) + log + spares, total: self.total })
    }
}

#[tokio::test]
async fn a_filling_disk_drops_the_oldest_unpinned_messages() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let clock = Arc::new(ManualClock::new(START_MS));
    let disk = Arc::new(FakeDisk { others: (10 * SEGMENT).into(), total: 40 * SEGMENT });
    let mut config = crate::support::config(dir.path());
    small(&mut config);
    config.disk_max_used_space_ratio = 50;
    let fake = disk.clone();
    let broker = objects::open(config, &clock, move |options| options.disk = fake);
    let rig = Rig { dir, clock, broker, peer: Peer::local() };
    rig.dropping_topic("t").await;
    rig.group("g").await;
    // The log has eight segments, plus the reserved one.
    fill(&rig, "t", 0, 75).await;
    assert_eq!(rig.broker.truncate_log().await.unwrap(), RetentionReport::default());
    fill(&rig, "t", 75, 40).await;
    until_reserved(&rig).await;
    let went = rig.broker.truncate_log().await.unwrap();
    if objects::is_on() {
        assert_eq!(went, RetentionReport::default(), "a full cache costs no message");
        return assert_eq!(rig.drain_ids("g", "t").await.len(), 115);
    }
    assert!(went.dropped >= 2 && went.pinned == 0, "{went:?}");
    assert_eq!(
        metric(&rig, "waybill_retention_segments_dropped_total{cause=\"disk\"}"),
        went.dropped as i64
    );
    let (min, next) = bounds(&rig, "t").await;
    assert!(min > 15 && min < 45 && next == 115, "{min} {next}");
    until_removed(&rig).await;
    assert_eq!(dropped(&rig).await, 0, "the disk has space again");

    // A lease on the oldest message keeps only that message.
    let with_lease = rig.pop("g", "t", 1, HOUR).await.remove(0);
    disk.others.store(14 * SEGMENT, Ordering::SeqCst);
    let went = rig.broker.truncate_log().await.unwrap();
    assert!(went.dropped >= 3 && (went.moved, went.pinned) == (1, 0), "{went:?}");
    until_removed(&rig).await;
    // When other files fill the disk, the log may still use a twentieth of it: two segments.
    disk.others.store(30 * SEGMENT, Ordering::SeqCst);
    assert_eq!(rig.ack("g", "t", &with_lease.handle).await, response::SUCCESS);
    assert!(dropped(&rig).await >= 2);
    assert_eq!(rig.broker.core().state.store().segments().len(), 2);
    until_removed(&rig).await;
    assert_eq!(dropped(&rig).await, 0);
}

/// Waits until the files of dropped segments are removed.
/// The file of the next segment appears in the background, and counts towards the disk's use.
async fn until_reserved(rig: &Rig) {
    let next = rig.broker.core().state.store().segments().last().unwrap().end;
    let file = rig.dir.path().join(format!("log/{next:020}.log"));
    let reserved = async {
        while !objects::is_on() && !file.metadata().is_ok_and(|file| file.len() >= SEGMENT) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(crate::support::LIMIT, reserved).await.expect("a segment is reserved");
}

async fn until_removed(rig: &Rig) {
    let core = rig.broker.core();
    let removed = async {
        while core.state.store().is_removing() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(crate::support::LIMIT, removed).await.expect("the files are removed");
}

#[tokio::test]
async fn the_log_is_truncated_automatically() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    rig.dropping_topic("t").await;
    let house = tokio::spawn(Arc::clone(&rig.broker).run_housekeeping());
    fill(&rig, "t", 0, 100).await;
    let short = async {
        while metric(&rig, "waybill_store_log_bytes") > 4 * SEGMENT as i64 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(crate::support::LIMIT, short).await.expect("the log is truncated");
    until_removed(&rig).await;
    assert!(metric(&rig, "waybill_store_segments") <= 4);
    let files = std::fs::read_dir(rig.dir.path().join("log")).unwrap().count();
    // A cache also has an empty file, which keeps older releases from opening it.
    let files = files - usize::from(objects::is_on());
    assert!(files <= 5, "{files} files, including the reserved one");
    let (min, next) = bounds(&rig, "t").await;
    assert!(min > 50 && next == 100, "{min} {next}");
    rig.broker.close();
    house.await.unwrap();
}

#[tokio::test]
async fn a_topic_can_keep_its_messages_for_a_shorter_time() {
    let rig = rig();
    for topic in ["short", "long"] {
        rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(
            &CreateTopicRequestHeader {
                attributes: Some(format!(
                    "+reserve.time={}",
                    if topic == "short" { "3" } else { "-1" }
                )),
                ..CreateTopicRequestHeader::new(topic, 1)
            },
        ))
        .await;
    }
    rig.group("g").await;
    for n in 0..600 {
        rig.send("short", &format!("m{n:04}")).await;
        rig.send("long", &format!("m{n:04}")).await;
        if n == 299 {
            rig.clock.advance(2 * HOUR);
        }
    }
    let rig = rig.reopen();
    assert_eq!(rig.broker.apply_topic_retention().await.unwrap(), 0);
    rig.clock.advance(2 * HOUR);
    // The leased message and all later ones are kept.
    let mut got = Vec::new();
    while got.len() < 200 {
        got.extend(rig.pop("g", "short", 32, HOUR).await);
    }
    for got in &got {
        if got.handle.offset != 100 {
            assert_eq!(rig.ack("g", "short", &got.handle).await, response::SUCCESS);
        }
    }
    assert_eq!(rig.broker.apply_topic_retention().await.unwrap(), 100);
    assert_eq!(bounds(&rig, "short").await, (100, 600));
    assert_eq!(rig.ack("g", "short", &got[100].handle).await, response::SUCCESS);
    assert_eq!(rig.broker.apply_topic_retention().await.unwrap(), 200);
    assert_eq!(metric(&rig, "waybill_retention_messages_dropped_total{cause=\"topic\"}"), 300);
    assert_eq!(bounds(&rig, "short").await, (300, 600));
    assert_eq!(bounds(&rig, "long").await, (0, 600));
    assert_eq!(counts(&rig, "g"), Counts { lag: 300, ..Counts::default() });
    rig.broker.close();
    std::fs::remove_dir_all(rig.dir.path().join("index")).unwrap();
    let rig = rig.reopen();
    let expected: Vec<_> = (300..600).map(|n| format!("m{n:04}")).collect();
    assert_eq!(rig.drain_ids("g", "short").await, expected);
    assert_eq!(bounds(&rig, "long").await, (0, 600));
}

#[tokio::test]
async fn a_topic_cannot_keep_its_messages_longer_than_the_broker() {
    let rig = rig();
    let put = async |queues: i32, attributes: &str| {
        let header = CreateTopicRequestHeader {
            attributes: Some(attributes.into()),
            ..CreateTopicRequestHeader::new("t", queues)
        };
        rig.call(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await
    };
    let refused = put(1, "+reserve.time=73").await;
    assert_eq!(refused.code, response::INVALID_PARAMETER);
    let why = refused.remark.unwrap_or_default();
    assert!(
        why.contains("reserve.time is 73 hours")
            && why.contains("72 hours at most (fileReservedTime)"),
        "{why}"
    );
    assert!(rig.broker.core().state.catalog().topic("t").is_none());
    assert_eq!(put(1, "+reserve.time=72").await.code, response::SUCCESS);
    let mut shorter = rig.broker.effective_config().as_ref().clone();
    shorter.file_reserved_time = 24;
    rig.broker.reconfigure(&shorter).unwrap();
    // An existing value is tolerated so that other settings can change, but cannot be set again.
    assert_eq!(put(2, "").await.code, response::SUCCESS);
    assert_eq!(put(2, "+reserve.time=72").await.code, response::SUCCESS);
    assert_eq!(put(2, "+reserve.time=48").await.code, response::INVALID_PARAMETER);
    assert_eq!(put(2, "-reserve.time").await.code, response::SUCCESS);
    assert_eq!(put(2, "+reserve.time=72").await.code, response::INVALID_PARAMETER);
    assert_eq!(put(2, "+reserve.time=24").await.code, response::SUCCESS);
}

fn dead_letters(rig: &Rig) -> u64 {
    rig.broker.core().inspect.dead_letters("g")
}

/// Neither downtime nor a clock set forward gives consumers time to read.
#[tokio::test]
async fn downtime_and_forward_clock_steps_drop_nothing() {
    let mut rig = rig();
    rig.dropping_topic("t").await;
    rig.group_with(SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 0,
        ..Default::default()
    })
    .await;
    fill(&rig, "t", 0, 3).await;
    assert_eq!(rig.pop("g", "t", 3, 1_000).await.len(), 3);
    rig.clock.advance(1_000);
    assert!(rig.pop("g", "t", 3, 1_000).await.is_empty());
    fill(&rig, "t", 3, 60).await;
    rig.clock.advance(10 * HOUR);
    // The broker is down for four days; then its clock jumps a year ahead and back.
    rig.broker.close();
    rig.clock.advance(96 * HOUR);
    rig = rig.reopen();
    assert_eq!(dropped(&rig).await, 0);
    for days in [365, -365] {
        rig.clock.step(days * 24 * HOUR);
        assert_eq!(dropped(&rig).await, 0);
        fill(&rig, "t", 63, 10).await;
    }
    rig.clock.advance(61 * HOUR);
    assert_eq!(
        (dropped(&rig).await, dead_letters(&rig), counts(&rig, "g").lag),
        (0, 3, 80),
        "71 hours on"
    );
    rig.clock.advance(2 * HOUR);
    assert!(dropped(&rig).await >= 5, "73 hours on");
    rig.clock.advance(11 * HOUR);
    fill(&rig, "t", 83, 10).await;
    assert!(dropped(&rig).await >= 1, "messages sent under a wrong clock age like the others");
}

#[tokio::test]
async fn unread_messages_are_reported_when_they_are_dropped() {
    let rig = rig();
    for topic in ["t", "nobody"] {
        rig.dropping_topic(topic).await;
    }
    for group in ["reads", "sleeps"] {
        rig.group(group).await;
        rig.pop(group, "t", 1, 1_000).await;
    }
    fill(&rig, "nobody", 0, 1).await;
    fill(&rig, "t", 0, 45).await;
    for got in rig.drain_in_order("reads", "t").await {
        assert!(got.starts_with('m'));
    }
    rig.clock.advance(73 * HOUR);
    assert!(dropped(&rig).await >= 3);
    let lost = |labels| metric(&rig, &format!("waybill_retention_unread_dropped_total{labels}"));
    let (first, _) = bounds(&rig, "t").await;
    assert!(first > 20, "{first}");
    assert_eq!(lost("{topic=\"t\",consumer_group=\"sleeps\"}"), first);
    assert_eq!(lost("{topic=\"nobody\",consumer_group=\"\"}"), 1);
}

#[tokio::test]
async fn a_leased_message_counts_as_dropped_only_once_its_lease_has_expired() {
    let rig = rig();
    rig.dropping_topic("t").await;
    rig.group("g").await;
    fill(&rig, "t", 0, 45).await;
    rig.clock.advance(73 * HOUR);
    let leased = rig.pop("g", "t", 2, 1_000).await;
    let count = || metric(&rig, "waybill_retention_unread_dropped_total{topic=\"t\"");
    assert!(leased.len() == 2 && dropped(&rig).await > 0);
    let unleased = count();
    assert_eq!(rig.ack("g", "t", &leased[0].handle).await, response::SUCCESS);
    assert_eq!(unleased, bounds(&rig, "t").await.0 - 2);
    fill(&rig, "t", 45, 10).await;
    rig.clock.advance(73 * HOUR);
    assert!(dropped(&rig).await > 0);
    assert_eq!(count(), bounds(&rig, "t").await.0 - 1);
}

/// The next pass frees a deleted topic's space, unless other messages precede it in the log.
#[tokio::test]
async fn the_space_of_deleted_topics_comes_back() {
    let rig = rig();
    for topic in ["first", "second", "stays"] {
        rig.dropping_topic(topic).await;
    }
    rig.group("g").await;
    fill(&rig, "first", 0, 25).await;
    let with_lease = rig.pop("g", "first", 1, 100 * HOUR).await;
    fill(&rig, "second", 0, 25).await;
    fill(&rig, "stays", 0, 1).await;
    fill(&rig, "second", 25, 25).await;
    assert_eq!((with_lease.len(), dropped(&rig).await), (1, 0));
    let delete = async |topic: &str| {
        let header = DeleteTopicRequestHeader { topic: topic.into(), only_if_empty: None };
        rig.ok(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header)).await;
    };
    delete("second").await;
    assert_eq!(dropped(&rig).await, 0, "an older message precedes the deleted ones");
    delete("first").await;
    let went = dropped(&rig).await;
    assert!((4..=5).contains(&went), "{went}");
    assert_eq!((dropped(&rig).await, bounds(&rig, "stays").await), (0, (0, 1)));
    rig.group("late").await;
    assert_eq!(rig.drain_ids("late", "stays").await, ["m0000"]);
    delete("stays").await;
    assert!(dropped(&rig).await >= 1);
    let rig = rig.reopen();
    assert_eq!(dropped(&rig).await, 0);
}

#[tokio::test]
async fn a_cancelled_job_is_no_loss() {
    let rig = rig();
    rig.dropping_topic("t").await;
    rig.dropping_topic("other").await;
    rig.group("g").await;
    rig.send("t", "cancelled").await;
    rig.send("t", "wanted").await;
    let mut cancel = Command::request(waybill_protocol::remoting::codes::own::CANCEL_MESSAGE);
    for (name, value) in [("consumerGroup", "g"), ("topic", "t"), ("messageId", "cancelled")] {
        cancel.ext.set(name, value);
    }
    rig.ok(cancel).await;
    fill(&rig, "other", 0, 45).await;
    rig.clock.advance(73 * HOUR);
    assert!(dropped(&rig).await >= 1);
    assert_eq!(metric(&rig, "waybill_retention_unread_dropped_total{topic=\"t\""), 1);
}

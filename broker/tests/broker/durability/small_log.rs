//! With small segments, oversized changes are rejected or split before they take effect.

use std::path::Path;
use std::sync::Arc;

use crate::support::files::{copy, temp_dir};
use crate::support::{Rig, START_MS, objects};
use serde_json::Value;
use waybill_broker::BrokerConfig;
use waybill_ops::clock::ManualClock;
use waybill_protocol::message::{BatchItem, encode_batch};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader, SubscriptionGroupConfig};
use waybill_store::Keyspace;

const BODY: usize = 400 << 10;

fn small(config: &mut BrokerConfig) {
    config.mapped_file_size_commit_log = 1 << 20;
    config.max_message_size = 512 << 10;
}

async fn rig() -> Rig {
    let rig = Rig::with(small);
    rig.topic("t", 1).await;
    rig.group_with(SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 0,
        ..Default::default()
    })
    .await;
    rig
}

async fn send(rig: &Rig, id: &str) {
    rig.ok(Rig::send_command("t", id, None, &"x".repeat(BODY))).await;
}

/// Lag and dead letters of the group.
async fn counted(rig: &Rig) -> [u64; 2] {
    let mut command = Command::request(own::COUNT_MESSAGES);
    command.ext.set("consumerGroup", "g");
    let counts: Value = serde_json::from_slice(&rig.ok(command).await.body).unwrap();
    let group = &counts["groups"][0];
    [&group["topics"][0]["lag"], &group["deadLetters"]]
        .map(|number| number.as_u64().unwrap_or_default())
}

#[tokio::test]
async fn a_batch_that_does_not_fit_into_a_file_is_refused_and_leaves_no_gap() {
    let rig = rig().await;
    assert!(rig.pop("g", "t", 1, 1_000).await.is_empty());
    let item = || BatchItem { flag: 0, body: vec![b'x'; BODY].into(), properties: String::new() };
    let one = Rig::send_command("t", "m", None, "x");
    let header = SendMessageRequestHeader {
        batch: Some(true),
        ..SendMessageRequestHeader::decode_v2(&one.ext).unwrap()
    };
    let batch = |count: usize| {
        let items: Vec<_> = (0..count).map(|_| item()).collect();
        Command::request(request::SEND_BATCH_MESSAGE)
            .with_header(&header)
            .with_body(encode_batch(&items).unwrap())
    };
    let refused = rig.call(batch(3)).await;
    assert_eq!(refused.code, response::MESSAGE_ILLEGAL);
    assert!(refused.remark.unwrap_or_default().contains("mappedFileSizeCommitLog"));
    rig.ok(batch(2)).await;
    assert_eq!(counted(&rig).await, [2, 0], "counts are exact");
    assert_eq!(rig.pop("g", "t", 2, 60_000).await.len(), 2);
}

/// Four messages do not fit in a segment, yet each is dead-lettered and redriven exactly once.
#[tokio::test]
async fn messages_too_large_for_one_file_are_dead_lettered_and_redriven_in_sequence() {
    let rig = rig().await;
    for n in 0..4 {
        send(&rig, &format!("m{n}")).await;
    }
    let mut leased = 0;
    while leased < 4 {
        leased += rig.pop("g", "t", 4, 1_000).await.len();
    }
    rig.clock.advance(1_000);
    for _ in 0..4 {
        assert!(rig.pop("g", "t", 4, 60_000).await.is_empty());
    }
    assert_eq!(counted(&rig).await, [0, 4]);
    let mut redrive = Command::request(own::REDRIVE_DEAD_LETTERS);
    redrive.ext.set("consumerGroup", "g");
    let mut moved = 0;
    while moved < 4 {
        let answer: Value = serde_json::from_slice(&rig.ok(redrive.clone()).await.body).unwrap();
        let now = answer["moved"].as_array().unwrap().len();
        assert!((1..=2).contains(&now), "{now}");
        moved += now;
    }
    let rig = rig.reopen();
    assert_eq!(counted(&rig).await, [4, 0]);
}

/// Leases all 6,000 messages of topic "t" to group "g". Half a segment fits about 5,400 rows.
async fn with_many_leases() -> Rig {
    let rig = rig().await;
    let items: Vec<_> = (0..1_000)
        .map(|_| BatchItem { flag: 0, body: "x".into(), properties: String::new() })
        .collect();
    let one = Rig::send_command("t", "m", None, "x");
    let header = SendMessageRequestHeader {
        batch: Some(true),
        ..SendMessageRequestHeader::decode_v2(&one.ext).unwrap()
    };
    for _ in 0..6 {
        let body = encode_batch(&items).unwrap();
        rig.ok(Command::request(request::SEND_BATCH_MESSAGE).with_header(&header).with_body(body))
            .await;
    }
    let mut leased = 0;
    while leased < 6_000 {
        leased += rig.pop("g", "t", 32, 3_600_000).await.len();
    }
    rig
}

fn reset(timestamp: &str) -> Command {
    let mut reset = Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET);
    for (name, value) in
        [("topic", "t"), ("group", "g"), ("timestamp", timestamp), ("isForce", "true")]
    {
        reset.ext.set(name, value);
    }
    reset
}

fn leases(rig: &Rig) -> usize {
    rig.broker.core().state.store().scan(Keyspace::Lease, &[]).unwrap().len()
}

/// Returns the group's numbers of unfinished and of leased messages.
fn lag_and_leased(rig: &Rig) -> (u64, u64) {
    let (_, _, counts) = rig
        .broker
        .core()
        .inspect
        .group_counts()
        .into_iter()
        .find(|(topic, ..)| topic == "t")
        .unwrap();
    (counts.lag, counts.in_flight)
}

/// More leases than one batch may change.
#[tokio::test]
async fn many_leases_are_forgotten_in_more_than_one_step() {
    let rig = with_many_leases().await;
    rig.ok(reset("0")).await;
    assert_eq!((lag_and_leased(&rig), leases(&rig)), ((6_000, 0), 0));
    let rig = rig.reopen();
    assert_eq!((lag_and_leased(&rig), leases(&rig)), ((6_000, 0), 0));
    let got = rig.pop("g", "t", 1, 3_600_000).await.remove(0);
    assert_eq!((got.message.queue_offset, got.attempt()), (0, 1));
    let rig = rig.reopen();
    assert_eq!((lag_and_leased(&rig), leases(&rig)), ((6_000, 1), 1), "the new lease is kept");
    let mut delete = Command::request(request::DELETE_SUBSCRIPTIONGROUP);
    delete.ext.set("groupName", "g");
    rig.ok(delete).await;
    let rig = rig.reopen();
    assert_eq!(leases(&rig), 0);
}

/// A reset is atomic wherever a crash cuts the log: the next start completes a partial one.
#[tokio::test]
async fn a_reset_in_steps_is_atomic_across_a_crash() {
    let rig = with_many_leases().await;
    let core = rig.broker.core();
    // A later checkpoint would put the index ahead of the cut, as no crash can.
    let earlier = temp_dir();
    copy(rig.dir.path(), earlier.path());
    let before = core.state.store().stats().log_end;
    rig.ok(reset("-1")).await;
    let after = core.state.store().stats().log_end;
    assert!(after - before > 6_000 * 20, "{before} {after}: the leases are removed one by one");
    let mut seen = [0, 0];
    for step in 0..=12 {
        let end = before + (after - before) * step / 12;
        let dir = temp_dir();
        copy(earlier.path(), dir.path());
        copy(&rig.dir.path().join("log"), &dir.path().join("log"));
        cut_log(dir.path(), end);
        let crashed = Rig::within(dir, small);
        let whole = lag_and_leased(&crashed);
        match whole {
            (6_000, 6_000) => {
                assert_eq!((seen[1], leases(&crashed)), (0, 6_000), "{step}: nothing had begun")
            }
            (0, 0) => assert!(step > 0),
            other => panic!("{step}: {other:?} is neither before nor after"),
        }
        seen[usize::from(whole.1 == 0)] += 1;
        let crashed = crashed.reopen();
        assert_eq!(lag_and_leased(&crashed), whole);
        assert_eq!(leases(&crashed) as u64, whole.1, "{step}");
    }
    assert!(seen[0] >= 1 && seen[1] >= 11, "{seen:?}");
}

/// A start adds the outage to every lease. Wherever a crash cuts that, it is added only once.
#[tokio::test]
async fn a_crash_during_a_start_does_not_prolong_leases_twice() {
    assert_eq!(overlong_leases_after_a_cut_start(6_032).await, [0; 5]);
}

#[tokio::test]
async fn a_start_prolongs_more_leases_than_fit_in_a_segment() {
    assert_eq!(overlong_leases_after_a_cut_start(24_000).await.last(), Some(&0));
}

/// Keeps zero to four quarters of what a start writes, and starts again. No lease may end early.
async fn overlong_leases_after_a_cut_start(count: u64) -> [u64; 5] {
    const HOUR: i64 = 3_600_000;
    let (rig, mut leased) = (with_many_leases().await, 6_000);
    while leased < count {
        let group = format!("g{}", leased / 6_000);
        if leased % 6_000 == 0 {
            rig.group(&group).await;
        }
        leased += rig.pop(&group, "t", 32, HOUR).await.len() as u64;
    }
    rig.broker.close();
    let before = rig.broker.core().state.store().stats().log_end;
    let start_an_hour_later = |dir: &Path| {
        let clock = Arc::new(ManualClock::new(START_MS));
        clock.advance(HOUR);
        let mut config = rig.broker.config().clone();
        config.store_path_root_dir = dir.to_owned();
        (objects::open(config, &clock, |_| {}), clock)
    };
    let started = temp_dir();
    copy(rig.dir.path(), started.path());
    let (broker, _) = start_an_hour_later(started.path());
    broker.core().state.store().barrier().await.unwrap();
    let after = broker.core().state.store().stats().log_end;
    assert!(after - before > 6_000 * 20, "{before} {after}: the start stores the leases");
    [0, 1, 2, 3, 4].map(|step| {
        let dir = temp_dir();
        copy(rig.dir.path(), dir.path());
        copy(&started.path().join("log"), &dir.path().join("log"));
        cut_log(dir.path(), before + (after - before) * step / 4);
        let (crashed, clock) = start_an_hour_later(dir.path());
        let leased = || -> u64 {
            let groups = crashed.core().inspect.group_counts();
            groups.iter().map(|(_, _, counts)| counts.in_flight).sum()
        };
        clock.advance(HOUR - 1_000);
        assert_eq!(leased(), count, "{step}: each lease had an hour left");
        clock.advance(2_000);
        leased()
    })
}

/// Cuts the log at `end`, like a crash that loses the last writes.
fn cut_log(dir: &Path, end: u64) {
    // Such writes were never confirmed.
    std::fs::remove_file(dir.join("confirmed")).unwrap();
    for file in std::fs::read_dir(dir.join("log")).unwrap() {
        let path = file.unwrap().path();
        let Some(base) = path.file_stem().and_then(|name| name.to_str()?.parse::<u64>().ok())
        else {
            continue;
        };
        let mut bytes = std::fs::read(&path).unwrap();
        // The header was on the disk before the file was used.
        let keep = usize::try_from(end.saturating_sub(base)).unwrap().max(32);
        bytes.iter_mut().skip(keep).for_each(|byte| *byte = 0);
        std::fs::write(&path, bytes).unwrap();
    }
}

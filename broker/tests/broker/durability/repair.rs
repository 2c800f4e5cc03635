//! After a repair, every intact message is delivered, or was counted beforehand.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use waybill_broker::rows::aftermath::Aftermath;
use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, SendMessageRequestHeader, SubscriptionGroupConfig,
};
use waybill_store::{Additions, Inspection, Keyspace};

use crate::support::{Got, Rig, objects};
use crate::{job_rules, jobs};

const HOUR: i64 = 3_600_000;
const PUT: u8 = 1;
const TRIM: u8 = 7;

pub(crate) fn small_rig() -> Rig {
    Rig::with(|config| {
        config.mapped_file_size_commit_log = 1 << 20;
        config.max_message_size = 256 << 10;
    })
}

async fn send(rig: &Rig, id: &str, property: &str, value: &str) {
    let plain = Rig::send_command("t", id, None, id);
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    properties::set(header.properties.as_mut().unwrap(), property, value);
    let command = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
    rig.ok(command.with_body(plain.body)).await;
}

/// Lets retention move all that is pinned, and drop the rows that it has restated.
async fn move_pinned(rig: &Rig) {
    rig.dropping_topic("noise").await;
    for _ in 0..12 {
        rig.ok(Rig::send_command("noise", "noise", None, &"x".repeat(200_000))).await;
    }
    rig.clock.advance(73 * HOUR);
    assert!(rig.broker.truncate_log().await.unwrap().moved > 0);
}

/// Returns the file and the last byte of each operation whose kind and keyspace are wanted.
fn operations(dir: &Path, is_wanted: impl Fn(u8, u8) -> bool) -> Vec<(PathBuf, usize)> {
    let mut found = Vec::new();
    let files = std::fs::read_dir(dir.join("log")).unwrap().map(|file| file.unwrap().path());
    for path in files.collect::<BTreeSet<_>>() {
        let (bytes, mut record) = (std::fs::read(&path).unwrap(), 32);
        let number = |at: usize, len: usize| {
            bytes[at..at + len].iter().rev().fold(0, |all, byte| all << 8 | usize::from(*byte))
        };
        while bytes.get(record..record + 4) == Some(b"WBr1") {
            let (mut at, end) = (record + 40, record + 40 + number(record + 4, 4));
            while at < end {
                let (kind, keyspace) = (bytes[at + 4], bytes[at + 5]);
                at += match kind {
                    PUT => 12 + number(at + 6, 2) + number(at + 8, 4),
                    2 => 8 + number(at + 6, 2),
                    4 => 12,
                    6 => 48,
                    TRIM => 32,
                    8 => 16,
                    _ => 40 + number(at + 8, 4),
                };
                if is_wanted(kind, keyspace) {
                    found.push((Path::new("log").join(path.file_name().unwrap()), at - 1));
                }
            }
            record = end.next_multiple_of(8);
        }
    }
    assert!(!found.is_empty());
    found
}

/// Repairs a copy of a closed broker's log in which one bit has flipped.
///
/// Returns a broker on it, and the messages that were counted as a group's backlog.
fn repaired(original: &Rig, (file, at): &(PathBuf, usize)) -> (Rig, u64) {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    std::fs::create_dir(dir.path().join("log")).unwrap();
    let segments = std::fs::read_dir(original.dir.path().join("log")).unwrap();
    let segments = segments.map(|file| Path::new("log").join(file.unwrap().file_name()));
    for name in segments.chain(["confirmed".into()]) {
        let mut bytes = std::fs::read(original.dir.path().join(&name)).unwrap();
        if name == *file {
            bytes[*at] ^= 1;
        }
        std::fs::write(dir.path().join(name), bytes).unwrap();
    }
    let inspection = Inspection::of(dir.path(), &mut |_, _| {}).unwrap();
    let results = original.broker.core().state.catalog().topic("%RESULT%g").map(|it| it.id);
    let Aftermath { skipped, rows } = Aftermath::of(&inspection, |id| Some(id) != results).unwrap();
    inspection.repair(&Additions { queues: Vec::new(), rows }, &mut |_, _| {}).unwrap();
    let mut config = original.broker.config().clone();
    config.store_path_root_dir = dir.path().to_owned();
    let broker = objects::open(config, &original.clock, |_| {});
    let rig =
        Rig { dir, clock: original.clock.clone(), broker, peer: waybill_broker::Peer::local() };
    (rig, skipped.iter().map(|backlog| backlog.messages_max).sum())
}

/// Finishes all messages of `t`, and returns how many different ones there were.
async fn delivered(rig: &Rig) -> u64 {
    let mut ids = BTreeSet::new();
    rig.clock.advance(2 * HOUR);
    // A lane may wait for the index by key.
    for _ in 0..20 {
        loop {
            let leased = rig.pop("g", "t", 32, HOUR).await;
            if leased.is_empty() {
                break;
            }
            ids.extend(leased.iter().map(Got::id));
            for got in leased {
                rig.ack("g", "t", &got.handle).await;
            }
        }
        if rig.broker.core().inspect.counts(Some("g"), None).unwrap()[0]
            .topics
            .iter()
            .all(|it| it.lag == 0)
        {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    ids.len() as u64
}

async fn keeping_topic(rig: &Rig) {
    let attributes = Some("+waybill.keep.unfinished=true".to_owned());
    let header = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 1) };
    rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
}

#[tokio::test]
async fn the_backlog_of_a_lost_lane_is_counted() {
    if objects::is_on() {
        return;
    }
    for (is_ordered, is_moved) in [(false, false), (true, false), (false, true)] {
        let rig = small_rig();
        keeping_topic(&rig).await;
        let mut group = SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() };
        group.consume_message_orderly = is_ordered;
        if !is_ordered {
            group.attributes.insert(FAIRNESS_KEY.key.into(), "tenant".into());
        }
        rig.group_with(group).await;
        let property = if is_ordered { properties::SHARDING_KEY } else { "tenant" };
        for number in 0..100 {
            send(&rig, &format!("m{number}"), property, if number < 99 { "busy" } else { "calm" })
                .await;
        }
        for _ in 0..2 {
            assert_eq!(rig.pop("g", "t", 1, HOUR).await.len(), 1);
        }
        if is_moved {
            move_pinned(&rig).await;
        }
        rig.broker.close();
        let lanes = |kind, keyspace| kind == PUT && keyspace == Keyspace::Lane as u8;
        let mut most = 0;
        for operation in operations(rig.dir.path(), lanes) {
            let (rig, counted) = repaired(&rig, &operation);
            let missing = 100 - delivered(&rig).await;
            assert!(missing <= counted && counted <= 100, "{operation:?}: {missing}, {counted}");
            most = most.max(missing);
        }
        assert!(most > 20, "the damage must matter: {most}");
        let message =
            operations(rig.dir.path(), |kind, _| ![PUT, 2, 4, 6, TRIM, 8].contains(&kind));
        assert_eq!(repaired(&rig, &message[0]).1, 0, "a lost message is no lost lane");
    }
}

#[tokio::test]
async fn moved_messages_are_delivered_although_the_bounds_of_their_queue_are_lost() {
    if objects::is_on() {
        return;
    }
    let rig = small_rig();
    keeping_topic(&rig).await;
    rig.group("g").await;
    for number in 0..5 {
        rig.send("t", &format!("m{number}")).await;
    }
    move_pinned(&rig).await;
    rig.broker.close();
    let bounds =
        |kind, keyspace| kind == TRIM || (kind == PUT && keyspace == Keyspace::Moved as u8);
    let mut whole = 0;
    let all = operations(rig.dir.path(), bounds);
    for operation in &all {
        let delivered = delivered(&repaired(&rig, operation).0).await;
        assert!(delivered >= 4, "{operation:?}: {delivered}");
        whole += usize::from(delivered == 5);
    }
    assert_eq!(whole, all.len() - 5, "only the entry of a message stands for that message");
}

#[tokio::test]
async fn a_lite_topic_whose_row_is_lost_keeps_its_messages() {
    if objects::is_on() {
        return;
    }
    let rig = crate::lite::prepared(small_rig(), "", &[]).await;
    crate::lite::send(&rig, "a1 a2 b1").await;
    rig.broker.close();
    let lite = |kind, keyspace| kind == PUT && keyspace == Keyspace::Lite as u8;
    for operation in operations(rig.dir.path(), lite) {
        let (rig, _) = repaired(&rig, &operation);
        for (name, expected) in [("a", "a1 a2"), ("b", "b1")] {
            crate::lite::subscribe(&rig, name, &[name]).await;
            assert_eq!(crate::lite::drain(&rig, name).await, expected, "{operation:?}");
        }
    }
}

#[tokio::test]
async fn an_end_with_a_result_outlasts_the_loss_of_its_row() {
    if objects::is_on() {
        return;
    }
    let rig = small_rig();
    rig.topic("t", 1).await;
    rig.group_with(job_rules::group("g", &[("results", "true")])).await;
    rig.send("t", "done").await;
    rig.drain_in_order("g", "t").await;
    for (id, properties) in [("waiting", &[][..]), ("delayed", &[job_rules::DELAYED])] {
        job_rules::send(&rig, id, properties).await;
        rig.ok(jobs::cancel(id)).await;
    }
    rig.send("t", "last").await;
    rig.broker.close();
    let is_wanted = |kind, keyspace| kind == PUT && keyspace == Keyspace::Meta as u8;
    for damage in operations(rig.dir.path(), is_wanted) {
        let (rig, _) = repaired(&rig, &damage);
        rig.clock.advance(2 * HOUR);
        rig.broker.deliver_due().await.unwrap();
        assert_eq!(rig.drain_ids("g", "t").await, ["last"], "{damage:?}");
        for (id, end) in [("done", "succeeded"), ("waiting", "cancelled"), ("delayed", "cancelled")]
        {
            assert_eq!(jobs::end_in(&rig, "t", id).await, end, "{damage:?}");
        }
    }
}

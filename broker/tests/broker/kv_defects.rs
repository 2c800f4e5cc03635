//! One test for each known defect of Apache RocketMQ's key-value pop path.
//!
//! The comments describe the defects, with Apache's issue numbers where known. This broker has no
//! revive service, flushed lease cache, expiring locks or light message queues, so defects in those
//! are tested by their symptoms.

use std::collections::HashSet;
use std::fs::File;
use std::future::Future;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{Got, Rig, got};
use tokio_util::sync::CancellationToken;
use waybill_broker::{Broker, FlushDiskType};
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, PopMessageRequestHeader, PopMessageResponseHeader, SendMessageRequestHeader,
    SubscriptionGroupConfig, UpdateConsumerOffsetRequestHeader,
};
use waybill_store::{Disk, Options, RealDisk};

async fn rig_with(count: usize) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    for n in 0..count {
        rig.send("t", &format!("m{n}")).await;
    }
    rig
}

/// Sets up an ordered group, with all messages in one message group.
async fn ordered_with(count: usize) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    let config = SubscriptionGroupConfig {
        group_name: "g".into(),
        consume_message_orderly: true,
        ..Default::default()
    };
    rig.group_with(config).await;
    for n in 0..count {
        rig.send_in_group("t", &format!("m{n}"), "one").await;
    }
    rig
}

/// #10276: when a new row and an old one have the same key, deleting the old one loses both.
#[tokio::test]
async fn a_lease_changed_to_its_own_deadline_is_kept_over_a_restart() {
    let rig = rig_with(1).await;
    let leased = rig.pop("g", "t", 1, 60_000).await.remove(0);
    rig.clock.advance(20_000);
    rig.change("g", "t", &leased.handle, 40_000).await.unwrap();
    let rig = rig.reopen();
    rig.clock.advance(39_999);
    assert!(rig.pop("g", "t", 1, 60_000).await.is_empty(), "neither lost nor visible");
    rig.clock.advance(1);
    assert_eq!(rig.pop("g", "t", 1, 60_000).await[0].attempt(), 2);
}

/// An ack with a wrong handle succeeds, and store failures are not reported.
#[tokio::test]
async fn an_ack_that_did_nothing_is_not_a_success() {
    let rig = rig_with(1).await;
    let leased = rig.pop("g", "t", 1, 60_000).await.remove(0);
    for wrong in [
        ReceiptHandle { pop_time: leased.handle.pop_time + 1, ..leased.handle.clone() },
        ReceiptHandle { offset: 5, ..leased.handle.clone() },
        ReceiptHandle { queue_id: 3, ..leased.handle.clone() },
    ] {
        assert_ne!(rig.ack("g", "t", &wrong).await, response::SUCCESS, "{wrong}");
    }
    rig.broker.core().state.store().close().unwrap();
    assert_eq!(
        rig.ack("g", "t", &leased.handle).await,
        response::SERVICE_NOT_AVAILABLE,
        "the store is gone"
    );
}

/// The cache deletes by offset: an old handle's ack removes the row of the newer delivery.
#[tokio::test]
async fn an_old_handle_does_not_end_the_newer_delivery() {
    let rig = rig_with(1).await;
    let first = rig.pop("g", "t", 1, 10_000).await.remove(0);
    rig.clock.advance(10_000);
    let second = rig.pop("g", "t", 1, 10_000).await.remove(0);
    assert_eq!(rig.ack("g", "t", &first.handle).await, response::NO_MESSAGE);
    let rig = rig.reopen();
    rig.clock.advance(10_000);
    assert_eq!(
        rig.pop("g", "t", 1, 10_000).await[0].attempt(),
        3,
        "the message was not acknowledged"
    );
    assert_eq!(rig.ack("g", "t", &second.handle).await, response::NO_MESSAGE);
}

/// #10736: a message acknowledged while leases are being flushed returns after a restart. Here the
/// restart follows a crash.
#[tokio::test(flavor = "multi_thread")]
async fn an_ack_near_a_checkpoint_and_the_deadline_is_not_undone() {
    const MESSAGES: usize = 6_000;
    let rig = Rig::with(|config| {
        config.flush_disk_type = FlushDiskType::Async;
        config.index_checkpoint_bytes = CHECKPOINT_BYTES; // one every few hundred acks
        config.mapped_file_size_commit_log = 1 << 20; // a simulated crash copies the segments
        config.max_message_size = 1 << 16;
    });
    rig.topic("t", 4).await;
    rig.group("g").await;
    for n in 0..MESSAGES {
        rig.send("t", &format!("m{n}")).await;
    }
    let mut rig = rig;
    let (mut acked, mut delivered, mut ends) = (HashSet::new(), 0, 0);
    for round in 0.. {
        let got = rig.pop("g", "t", 32, 100).await;
        if got.is_empty() {
            rig.clock.advance(100);
            if acked.len() + MESSAGES / 10 >= MESSAGES {
                break;
            }
            continue;
        }
        // Ack times range from 50 ms before the deadline to 50 ms after it.
        rig.clock.advance(50 + (round * 7) % 101);
        for got in got {
            delivered += 1;
            assert!(!acked.contains(&got.id()), "{} was acknowledged", got.id());
            if delivered % 11 != 0 && rig.ack("g", "t", &got.handle).await == response::SUCCESS {
                acked.insert(got.id());
            }
        }
        if round % 40 == 39 {
            rig = crash(rig).await;
            ends += 1;
        }
    }
    assert!(ends > 2, "{ends} crashes");
    let rig = crash(rig).await;
    rig.clock.advance(1_000);
    let left: HashSet<String> = rig.drain_ids("g", "t").await.into_iter().collect();
    assert!(left.is_disjoint(&acked));
    assert_eq!(left.len() + acked.len(), MESSAGES, "all unacknowledged messages return");
}

const CHECKPOINT_BYTES: u64 = 64 << 10;

/// Opens another broker on a copy of the current files, as a killed process would leave them.
async fn crash(rig: Rig) -> Rig {
    let store = rig.broker.core().state.store().clone();
    // A copy taken during a checkpoint would not be a consistent snapshot.
    let settled = async {
        while {
            let stats = store.stats();
            stats.log_end - stats.log_indexed >= CHECKPOINT_BYTES
        } {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(crate::support::LIMIT, settled).await.expect("the checkpoint is taken");
    let dir = Arc::new(crate::support::files::temp_dir());
    crate::support::files::copy(rig.dir.path(), dir.path());
    let mut config = rig.broker.config().clone();
    config.store_path_root_dir = dir.path().to_owned();
    let broker = Broker::open_with_clock(config, rig.clock.clone()).unwrap();
    Rig { dir, broker, ..rig }
}

/// A lock expires after two minutes while its loop keeps running, so two pops get one message.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pops_never_share_a_message() {
    let rig = Arc::new(rig_with(400).await);
    let pops = (0..40).map(|_| {
        let rig = Arc::clone(&rig);
        tokio::spawn(async move { rig.pop("g", "t", 10, 600_000).await })
    });
    let mut ids = Vec::new();
    for pop in pops.collect::<Vec<_>>() {
        ids.extend(pop.await.unwrap().iter().map(Got::id));
    }
    assert_eq!((ids.len(), ids.iter().collect::<HashSet<_>>().len()), (400, 400));
}

/// A redelivery does not wake a waiting poll (with v1 retry topics, the default).
#[tokio::test]
async fn a_waiting_poll_gets_a_released_message() {
    let rig = rig_with(1).await;
    let leased = rig.pop("g", "t", 1, 600_000).await.remove(0);
    let (answer, changed) = tokio::join!(rig.poll("g", "t", 1), async {
        rig.until_waiting("g", "t", 1).await;
        rig.change("g", "t", &leased.handle, 0).await
    });
    assert!(changed.is_ok());
    assert_eq!(got(&answer)[0].attempt(), 2);
}

/// A pop that fails internally gets no response.
#[tokio::test]
async fn a_pop_on_a_broken_store_is_answered() {
    let rig = rig_with(1).await;
    rig.broker.core().state.store().close().unwrap();
    let answer = rig.pop_raw(rig.pop_command("g", "t", 1, 10_000)).await;
    assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
}

/// Key lengths are counted in characters, so non-ASCII names corrupt keys.
#[tokio::test]
async fn non_ascii_names_are_rejected_without_harm() {
    let rig = rig_with(1).await;
    let group = SubscriptionGroupConfig { group_name: "größe".into(), ..Default::default() };
    let command = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(&group);
    assert_ne!(rig.call(command).await.code, response::SUCCESS);
    let header = PopMessageRequestHeader {
        consumer_group: "größe".into(),
        ..rig.pop_command("g", "t", 1, 10_000)
    };
    assert_ne!(rig.pop_raw(header).await.code, response::SUCCESS);
    assert_eq!(rig.pop("g", "t", 1, 10_000).await.len(), 1);
}

/// #9956: a message to redeliver is copied under a wrong offset, or not at all, and is lost.
#[tokio::test]
async fn a_message_is_redelivered_from_its_log_position_as_often_as_needed() {
    let rig = rig_with(3).await;
    let mut rig = rig;
    for attempt in 1..=6 {
        let mut got = rig.pop("g", "t", 3, 10_000).await;
        got.sort_by_key(Got::id);
        let told: Vec<_> =
            got.iter().map(|got| (got.id(), got.attempt(), got.handle.offset)).collect();
        assert_eq!(
            told,
            [("m0".into(), attempt, 0), ("m1".into(), attempt, 1), ("m2".into(), attempt, 2)]
        );
        rig.clock.advance(10_000);
        rig = rig.reopen();
    }
}

/// A redelivered message gets an unexpected topic, and the queue id as its start offset.
#[tokio::test]
async fn a_redelivery_has_its_own_topic_and_start_offset() {
    let rig = Rig::new();
    rig.topic("t", 8).await;
    rig.group("g").await;
    for n in 0..3 {
        let command = Rig::send_command("t", &format!("m{n}"), None, "x");
        let mut header = SendMessageRequestHeader::decode_v2(&command.ext).unwrap();
        header.queue_id = 7;
        rig.ok(Command::request(request::SEND_MESSAGE_V2)
            .with_header(&header)
            .with_body(command.body))
            .await;
    }
    let first = rig.pop("g", "t", 3, 10_000).await;
    assert_eq!(rig.ack("g", "t", &first[0].handle).await, response::SUCCESS);
    rig.clock.advance(10_000);
    let answer = rig.pop_raw(rig.pop_command("g", "t", 32, 10_000)).await;
    let header: PopMessageResponseHeader = answer.header().unwrap();
    assert_eq!(header.start_offset_info.as_deref(), Some("0 7 1"));
    assert_eq!(header.msg_offset_info.as_deref(), Some("0 7 1,2"));
    let got = got(&answer);
    assert_eq!(got.len(), 2);
    for (got, before) in got.iter().zip(&first[1..]) {
        assert_eq!((got.id(), got.attempt()), (before.id(), 2));
        assert_eq!(
            (got.message.topic.as_str(), &got.message.properties),
            ("t", &before.message.properties)
        );
        assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS, "the handle is valid");
    }
    rig.clock.advance(10_000);
    assert!(rig.pop("g", "t", 32, 10_000).await.is_empty());
}

/// A disk whose writes fail on demand.
#[derive(Debug, Default)]
struct Failing(AtomicBool);

impl Disk for Failing {
    fn write_at(&self, file: &File, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        if self.0.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::Other.into());
        }
        RealDisk.write_at(file, parts, offset)
    }
}

/// #7914: a message is lost if the write that redelivers or dead-letters it fails.
#[tokio::test]
async fn a_failed_write_of_a_redelivery_or_a_dead_letter_loses_nothing() {
    for attempts_left in [true, false] {
        let rig = Rig::new();
        rig.broker.close();
        let disk = Arc::new(Failing::default());
        let options = |options: &mut Options| options.disk = disk.clone();
        let broker =
            Broker::open_with(rig.broker.config().clone(), rig.clock.clone(), options).unwrap();
        let rig = Rig { broker, ..rig };
        rig.topic("t", 1).await;
        let retry_max_times = if attempts_left { 16 } else { 0 };
        rig.group_with(SubscriptionGroupConfig {
            group_name: "g".into(),
            retry_max_times,
            ..Default::default()
        })
        .await;
        rig.group("undertaker").await;
        rig.send("t", "m").await;
        let direct =
            PopMessageRequestHeader { client_id: None, ..rig.pop_command("g", "t", 1, 10_000) };
        assert_eq!(got(&rig.pop_raw(direct).await).len(), 1);
        rig.clock.advance(10_000);
        disk.0.store(true, Ordering::SeqCst);
        let failed = rig.pop_raw(rig.pop_command("g", "t", 1, 10_000)).await;
        assert_eq!(
            failed.code,
            response::SERVICE_NOT_AVAILABLE,
            "no delivery without a durable lease"
        );
        disk.0.store(false, Ordering::SeqCst);
        let housekeeping = tokio::spawn(Arc::clone(&rig.broker).run_housekeeping());
        let healed = async {
            loop {
                let answer = rig.pop_raw(rig.pop_command("g", "t", 1, 10_000)).await;
                if answer.code != response::SERVICE_NOT_AVAILABLE {
                    return answer;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let answer = tokio::time::timeout(crate::support::LIMIT, healed)
            .await
            .expect("the store is opened again");
        housekeeping.abort();
        assert_eq!(answer.code, response::POLLING_TIMEOUT, "the lease has a grace period");
        // The store knows of no later time than the delivery, so the outage counts from there.
        rig.clock.advance(10_000);
        let answer = rig.pop_raw(rig.pop_command("g", "t", 1, 10_000)).await;
        if attempts_left {
            assert_eq!(got(&answer)[0].id(), "m");
        } else {
            assert_eq!(answer.code, response::POLLING_TIMEOUT);
            assert_eq!(rig.drain_ids("undertaker", "%DLQ%g").await, ["m"], "there is one copy");
        }
    }
}

/// FIFO: a change returns a handle of zeros; without order info, the commit skips one offset.
#[tokio::test]
async fn an_ordered_group_gets_usable_handles_and_loses_nothing() {
    let rig = ordered_with(4).await;
    let got = rig.pop("g", "t", 2, 60_000).await;
    let changed = rig.change("g", "t", &got[0].handle, 90_000).await.unwrap();
    assert_eq!(
        (changed.pop_time, changed.next_visible_time()),
        (got[0].handle.pop_time, crate::support::START_MS + 90_000)
    );
    assert_eq!(rig.ack("g", "t", &changed).await, response::SUCCESS);
    let rig = rig.reopen();
    rig.clock.advance(90_000);
    assert_eq!(rig.drain_in_order("g", "t").await, ["m1", "m2", "m3"]);
}

/// FIFO: a poll for a blocked message spins on the lock.
#[tokio::test]
async fn a_poll_of_an_ordered_group_sleeps_while_the_head_is_leased() {
    let rig = Arc::new(ordered_with(2).await);
    rig.topic("elsewhere", 1).await;
    let head = rig.pop("g", "t", 1, 600_000).await.remove(0);
    let recipients = Arc::new(AtomicUsize::new(0));
    let waiting = tokio::spawn({
        let (rig, recipients) = (Arc::clone(&rig), Arc::clone(&recipients));
        async move {
            let mut poll = std::pin::pin!(rig.poll("g", "t", 1));
            std::future::poll_fn(|context| {
                recipients.fetch_add(1, Ordering::SeqCst);
                poll.as_mut().poll(context)
            })
            .await
        }
    });
    rig.until_waiting("g", "t", 1).await;
    recipients.store(0, Ordering::SeqCst);
    for n in 0..200 {
        rig.send("elsewhere", &format!("e{n}")).await;
    }
    assert_eq!(
        recipients.load(Ordering::SeqCst),
        0,
        "wakeups of the poll while others were served"
    );
    assert_eq!(rig.ack("g", "t", &head.handle).await, response::SUCCESS);
    assert_eq!(got(&waiting.await.unwrap())[0].id(), "m1");
}

/// #9695: a stale commit moves pops back. Here a commit only acknowledges the messages below it.
#[tokio::test]
async fn a_pull_consumers_offset_does_not_move_pops_back() {
    for ordered in [false, true] {
        let rig = if ordered { ordered_with(3).await } else { rig_with(3).await };
        commit(&rig, 2).await;
        assert_eq!(rig.drain_in_order("g", "t").await, ["m2"], "ordered: {ordered}");
        commit(&rig, 0).await;
        let rig = rig.reopen();
        assert!(rig.pop("g", "t", 32, 10_000).await.is_empty(), "ordered: {ordered}");
    }
}

async fn commit(rig: &Rig, commit_offset: i64) {
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: 0,
        commit_offset,
    };
    rig.ok(Command::request(request::UPDATE_CONSUMER_OFFSET).with_header(&header)).await;
}

/// #9370: a reset leaves pull offsets and old leases behind.
///
/// Here INVOKE_BROKER_TO_RESET_OFFSET resets both (see `reset.rs`). The requests that ask clients
/// to reset their own offsets are not supported.
#[tokio::test]
async fn clients_are_not_asked_to_move_a_group() {
    let rig = rig_with(1).await;
    for code in [request::RESET_CONSUMER_OFFSET_IN_BROKER, request::RESET_CONSUMER_CLIENT_OFFSET] {
        assert_eq!(
            rig.call(Command::request(code)).await.code,
            response::REQUEST_CODE_NOT_SUPPORTED
        );
    }
}

/// The bounds differ: ACK accepts the offset after the last message, but CHANGE does not.
#[tokio::test]
async fn the_offset_past_the_last_message_is_rejected() {
    let rig = rig_with(2).await;
    let got = rig.pop("g", "t", 2, 60_000).await;
    let past = ReceiptHandle { offset: 2, ..got[0].handle.clone() };
    assert_eq!(rig.ack("g", "t", &past).await, response::NO_MESSAGE);
    assert_eq!(rig.change("g", "t", &past, 10_000).await, Err(response::NO_MESSAGE));
    rig.send("t", "m2").await;
    assert_eq!(
        rig.pop("g", "t", 1, 60_000).await[0].id(),
        "m2",
        "the message must not count as done"
    );
}

/// The starting point of a new group depends on the data that happens to be in memory.
#[tokio::test]
async fn a_new_group_begins_at_the_same_message_before_and_after_a_restart() {
    for init_mode in [0, 1] {
        for restart in [false, true] {
            let rig = rig_with(3).await;
            let rig = if restart { rig.reopen() } else { rig };
            let header =
                PopMessageRequestHeader { init_mode, ..rig.pop_command("g", "t", 1, 10_000) };
            assert_eq!(
                got(&rig.pop_raw(header).await)[0].id(),
                "m0",
                "init mode {init_mode}, restart {restart}"
            );
        }
    }
}

/// #9888: pending polls crash when the store closes.
#[tokio::test]
async fn polls_are_answered_when_the_broker_stops() {
    let rig = rig_with(0).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stop = CancellationToken::new();
    let broker = Arc::clone(&rig.broker);
    let serving = tokio::spawn({
        let stop = stop.clone();
        async move { broker.serve(listener, stop).await }
    });
    let polls = (0..8).map(|_| rig.poll("g", "t", 1));
    let (answers, ()) = tokio::join!(futures::future::join_all(polls), async {
        rig.until_waiting("g", "t", 8).await;
        stop.cancel();
    });
    assert!(answers.iter().all(|answer| answer.code != response::SUCCESS), "{answers:?}");
    tokio::time::timeout(crate::support::LIMIT, serving).await.expect("it stops").unwrap();
}

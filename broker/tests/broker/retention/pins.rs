//! Leases and parked messages pin the log against retention.

use super::*;

#[tokio::test]
async fn a_leased_message_is_kept_and_can_be_acknowledged() {
    let rig = rig();
    rig.topic("t", 1).await;
    rig.group("g").await;
    fill(&rig, "t", 0, 15).await;
    let leased: Got = rig.pop("g", "t", 1, 100 * HOUR).await.remove(0);
    fill(&rig, "t", 15, 30).await;
    rig.clock.advance(80 * HOUR);
    let RetentionReport { dropped, pinned, pinned_by, .. } =
        rig.broker.truncate_log().await.unwrap();
    assert_eq!((dropped, pinned_by), (0, Some(PinReason::Lease)));
    // Messages that only this lease keeps in the log are no longer delivered.
    let young = counts(&rig, "g");
    assert_eq!((young.in_flight, young.ready), (1, 0));
    assert!(young.lag < 20, "{young:?}");
    let next = rig.pop("g", "t", 1, 1_000).await.remove(0).handle.offset;
    assert!(next > 25, "{next}");
    assert!(pinned >= 3);
    assert_eq!(
        metric(&rig, "waybill_retention_segments_held_back{promised=\"lease\"}"),
        pinned as i64
    );
    assert_eq!(metric(&rig, "waybill_retention_segments_held_back{promised=\"timer\"}"), 0);
    assert_eq!(bounds(&rig, "t").await, (0, 45));
    let longer = rig.change("g", "t", &leased.handle, 100 * HOUR).await.unwrap();
    assert_eq!(rig.ack("g", "t", &longer).await, response::SUCCESS);
    rig.clock.advance(2_000);
    let went = rig.broker.truncate_log().await.unwrap();
    assert!(went.dropped >= 3 && went.pinned == 0, "{went:?}");
    assert_eq!(metric(&rig, "waybill_retention_segments_held_back{promised=\"lease\"}"), 0);
}

/// New groups and offset resets must not keep expired messages pinned forever.
#[tokio::test]
async fn no_group_starts_at_expired_messages() {
    let rig = rig();
    rig.topic("t", 1).await;
    for group in ["holder", "before", "moved"] {
        rig.group(group).await;
    }
    fill(&rig, "t", 0, 45).await;
    let leased = rig.pop("holder", "t", 1, 100 * HOUR).await.remove(0);
    assert_eq!(rig.pop("before", "t", 1, HOUR).await.len(), 1, "nothing is decided yet");
    assert_eq!(rig.drain_ids("moved", "t").await.len(), 45);
    rig.clock.advance(80 * HOUR);
    fill(&rig, "t", 45, 1).await;
    let young = async |group: &str| {
        let RetentionReport { dropped, pinned_by, .. } = rig.broker.truncate_log().await.unwrap();
        assert_eq!((dropped, pinned_by), (0, Some(PinReason::Lease)));
        rig.group(group).await;
        rig.pop(group, "t", 1, 100 * HOUR).await.remove(0)
    };
    let first = young("late").await;
    assert!(first.handle.offset > 25, "{}", first.handle.offset);
    for group in ["later", "latest"] {
        assert_eq!(young(group).await.handle.offset, first.handle.offset);
        assert_eq!(counts(&rig, group).lag, 46 - first.handle.offset as u64);
    }
    let reset = async |offset: Option<i64>| {
        let header = ResetOffsetRequestHeader {
            topic: "t".into(),
            group: "moved".into(),
            timestamp: 0,
            is_force: true,
            queue_id: Some(0),
            offset,
        };
        rig.call(Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET).with_header(&header))
            .await
            .code
    };
    assert_eq!(reset(Some(0)).await, response::INVALID_PARAMETER);
    assert_eq!(reset(None).await, response::SUCCESS);
    assert_eq!(
        rig.pop("moved", "t", 1, HOUR).await[0].handle.offset,
        first.handle.offset,
        "the oldest retained message"
    );
    assert_eq!(bounds(&rig, "t").await, (0, 46), "the message is still stored");
    assert_eq!(rig.ack("holder", "t", &leased.handle).await, response::SUCCESS);
    assert!(dropped(&rig).await >= 3, "no group pins the expired messages");
    assert_eq!(bounds(&rig, "t").await, (first.handle.offset, 46));
}

#[tokio::test]
async fn messages_before_a_leased_one_are_dropped() {
    let rig = rig();
    rig.topic("t", 1).await;
    rig.group("g").await;
    fill(&rig, "t", 0, 60).await;
    // All but one are done.
    let mut leased = None;
    for n in 0..60 {
        let got = rig.pop("g", "t", 1, 100 * HOUR).await.remove(0);
        match n {
            35 => leased = Some(got),
            _ => assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS),
        }
    }
    rig.clock.advance(80 * HOUR);
    let went = rig.broker.truncate_log().await.unwrap();
    assert!(went.dropped >= 2 && went.pinned >= 1, "{went:?}");
    let (min, _) = bounds(&rig, "t").await;
    assert!(min > 15 && min <= 35, "{min}");
    // After a release, the message is redelivered unchanged.
    let leased = leased.unwrap();
    rig.change("g", "t", &leased.handle, 0).await.unwrap();
    let again = rig.pop("g", "t", 1, HOUR).await.remove(0);
    assert_eq!((again.id(), again.attempt()), (leased.id(), 2));
    assert_eq!(again.message.body.len(), BODY);
}

#[tokio::test]
async fn messages_no_longer_leased_are_dropped_and_groups_continue() {
    for ordered in [false, true] {
        let rig = rig();
        rig.topic("t", 1).await;
        let config = SubscriptionGroupConfig {
            group_name: "g".into(),
            consume_message_orderly: ordered,
            ..Default::default()
        };
        rig.group_with(config).await;
        rig.group("behind").await;
        fill(&rig, "t", 0, 45).await;
        let old = rig.pop("g", "t", 3, HOUR).await;
        assert_eq!(rig.pop("behind", "t", 1, HOUR).await.len(), 1);
        assert!(!old.is_empty());
        rig.clock.advance(80 * HOUR);
        assert!(dropped(&rig).await >= 3);
        let (min, next) = bounds(&rig, "t").await;
        for group in ["g", "behind"] {
            assert_eq!(
                counts(&rig, group),
                Counts { lag: (next - min) as u64, ..Counts::default() }
            );
        }
        // A dropped message counts as done.
        assert_eq!(rig.ack("g", "t", &old[0].handle).await, response::SUCCESS);
        assert_eq!(rig.change("g", "t", &old[0].handle, HOUR).await, Err(response::NO_MESSAGE));
        let rig = rig.reopen();
        let expected: Vec<_> = (min..next).map(|n| format!("m{n:04}")).collect();
        let mut ids = rig.drain_in_order("g", "t").await;
        ids.sort();
        assert_eq!(ids, expected);
        assert_eq!(rig.drain_ids("behind", "t").await, expected);
    }
}

/// Parks a message in the store, like a delayed or half message.
async fn hold(rig: &Rig, keyspace: Keyspace) -> u64 {
    let core = rig.broker.core();
    let mut batch = Batch::new();
    let queue = QueueKey { topic: core.catalog().topic("t").unwrap().id, queue: 0 };
    let meta = EntryMeta { tag_hash: 0, store_time_ms: START_MS };
    batch.park(keyspace, 5, queue, meta, b"held");
    core.store().submit(batch).await.unwrap().positions[0]
}

#[tokio::test]
async fn delayed_and_half_messages_are_kept() {
    for (keyspace, by) in [(Keyspace::Timer, PinReason::Timer), (Keyspace::Half, PinReason::Half)] {
        let rig = rig();
        rig.topic("t", 1).await;
        fill(&rig, "t", 0, 15).await;
        let position = hold(&rig, keyspace).await;
        fill(&rig, "t", 15, 30).await;
        rig.clock.advance(80 * HOUR);
        let went = rig.broker.truncate_log().await.unwrap();
        assert_eq!((went.dropped, went.pinned_by), (1, Some(by)));
        assert_eq!(&rig.broker.core().store().read(position).unwrap()[..], b"held");
        let mut batch = Batch::new();
        batch.delete(keyspace, &ParkedMessage::key(5, position));
        rig.broker.core().store().submit(batch).await.unwrap();
        assert!(dropped(&rig).await >= 2);
    }
}

/// A delayed message lies in the oldest segments, which are dropped first when space is short.
/// Consumers still get some time to receive it.
#[tokio::test]
async fn a_message_queued_late_can_be_received() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    rig.topic("t", 1).await;
    rig.group("g").await;
    let plain = Rig::send_command("t", "late", None, "late");
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    properties::set(
        header.properties.as_mut().unwrap(),
        properties::TIMER_DELAY_MS,
        &HOUR.to_string(),
    );
    rig.ok(Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body))
        .await;
    fill(&rig, "t", 0, 60).await;
    rig.clock.advance(HOUR);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    let kept = rig.broker.truncate_log().await.unwrap();
    assert_eq!((kept.dropped, kept.pinned_by), (0, Some(PinReason::Arrival)));
    rig.clock.advance(10 * 60_000 - 1);
    let rig = rig.reopen();
    assert_eq!(dropped(&rig).await, 0, "also after a restart");
    let ids = rig.drain_ids("g", "t").await;
    assert!(ids.len() == 61 && ids.contains(&"late".to_owned()), "{ids:?}");
    // The leases have expired as well.
    rig.clock.advance(HOUR);
    assert!(dropped(&rig).await >= 2);
}

/// The oldest of many leases pins the log, whichever queue it is in.
#[tokio::test]
async fn the_oldest_of_many_leases_pins_the_log() {
    let rig = rig();
    rig.topic("t", 4).await;
    rig.group("g").await;
    for n in 0..1_500 {
        rig.send("t", &format!("m{n}")).await;
    }
    fill(&rig, "t", 0, 30).await;
    let mut handles: HashMap<i32, Vec<Got>> = HashMap::new();
    loop {
        let got = rig.pop("g", "t", 32, 100 * HOUR).await;
        if got.is_empty() {
            break;
        }
        for got in got {
            handles.entry(got.handle.queue_id).or_default().push(got);
        }
    }
    rig.clock.advance(80 * HOUR);
    // Keep only the last small message of one queue leased.
    let kept = handles[&2]
        .iter()
        .filter(|got| got.message.body.len() < 100)
        .max_by_key(|got| got.handle.offset);
    let kept = kept.unwrap().handle.offset;
    for got in handles.values().flatten() {
        if (got.handle.queue_id, got.handle.offset) != (2, kept) {
            if got.handle.offset % 97 == 0 {
                assert_eq!(dropped(&rig).await, 0);
            }
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
        }
    }
    assert_eq!(rig.broker.truncate_log().await.unwrap().pinned_by, Some(PinReason::Lease));
    assert_eq!(dropped(&rig).await, 0);
}

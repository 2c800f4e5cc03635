//! Pinned messages outlive their segments, and keep no others on disk.

use waybill_protocol::remoting::SendMessageResponseHeader;

use super::*;

/// Reopens the broker without its index, once the dropped segments are gone.
pub(super) async fn rebuilt(rig: Rig) -> Rig {
    until_removed(&rig).await;
    rig.broker.close();
    std::fs::remove_dir_all(rig.dir.path().join("index")).unwrap();
    rig.reopen()
}

/// Lets four segments of another topic pass through the log.
pub(crate) async fn next_round(rig: &Rig) -> RetentionReport {
    rig.dropping_topic("busy").await;
    fill(rig, "busy", 0, 45).await;
    rig.clock.advance(73 * HOUR);
    let report = rig.broker.truncate_log().await.unwrap();
    assert!(
        report.dropped >= 4 && rig.broker.core().state.store().segments().len() <= 2,
        "{report:?}"
    );
    report
}

/// Finds a message of `t` by its id, and returns its state in the first group, or else its own.
async fn state_of(rig: &Rig, id: &str) -> serde_json::Value {
    let mut describe = Command::request(waybill_protocol::remoting::codes::own::DESCRIBE_MESSAGE);
    describe.ext.set("topic", "t");
    describe.ext.set("messageId", id);
    let answer: serde_json::Value = serde_json::from_slice(&rig.ok(describe).await.body).unwrap();
    let message = &answer["messages"][0];
    message["groups"].get(0).unwrap_or(message)["state"].clone()
}

pub(super) async fn set_attributes(rig: &Rig, topic: &str, attributes: &str) {
    let attributes = Some(attributes.to_owned());
    let header = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new(topic, 1) };
    rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
}

#[tokio::test]
async fn a_leased_message_moves_and_its_handle_stays_valid() {
    let mut rig = rig();
    rig.dropping_topic("t").await;
    rig.group("g").await;
    fill(&rig, "t", 0, 15).await;
    let leased = rig.pop("g", "t", 2, 160 * HOUR).await;
    for _ in 0..2 {
        assert_eq!(next_round(&rig).await.moved, 2);
        rig = rebuilt(rig).await;
        assert_eq!(bounds(&rig, "t").await, (15, 15));
        assert_eq!(counts(&rig, "g"), Counts { lag: 2, in_flight: 2, ..Counts::default() });
    }
    assert_eq!(state_of(&rig, "m0001").await, "Inflight");
    rig.group("late").await;
    assert_eq!(rig.drain_ids("late", "t").await, Vec::<String>::new());
    let longer = rig.change("g", "t", &leased[0].handle, HOUR).await.unwrap();
    assert_eq!(rig.ack("g", "t", &longer).await, response::SUCCESS);
    let header = DeleteTopicRequestHeader { topic: "t".into(), only_if_empty: Some(true) };
    let delete = Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header);
    assert_ne!(rig.call(delete).await.code, response::SUCCESS, "the topic is not empty");
    // A message that has moved waits for its next attempt.
    rig.change("g", "t", &leased[1].handle, 2 * HOUR).await.unwrap();
    assert_eq!(next_round(&rig).await.moved, 1);
    let again = rig.pop("g", "t", 2, HOUR).await.remove(0);
    assert_eq!((again.id(), again.attempt()), (leased[1].id(), 2));
    assert_eq!(again.message.body, leased[1].message.body);
    assert_eq!(again.message.physical_offset, leased[1].message.physical_offset);
    // But not forever.
    rig.clock.advance(HOUR);
    assert_eq!(next_round(&rig).await.moved, 0);
    assert_eq!(counts(&rig, "g"), Counts::default());
    assert_eq!(rig.broker.core().state.store().scan(Keyspace::Moved, b"").unwrap(), []);
}

#[tokio::test]
async fn moved_messages_whose_leases_expired_give_way_to_the_space_limit() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    let log_bytes_after_passes = async || {
        for _ in 0..4 {
            dropped(&rig).await;
        }
        let segments = rig.broker.core().state.store().segments();
        segments.iter().map(|segment| segment.end - segment.base).sum::<u64>()
    };
    rig.dropping_topic("t").await;
    rig.dropping_topic("busy").await;
    rig.group("g").await;
    fill(&rig, "t", 0, 55).await;
    for _ in 0..55 {
        assert_eq!(rig.pop("g", "t", 1, HOUR).await.len(), 1);
    }
    fill(&rig, "busy", 0, 60).await;
    assert!(log_bytes_after_passes().await > 5 * SEGMENT);
    assert_eq!((bounds(&rig, "t").await, counts(&rig, "g").in_flight), ((55, 55), 55));
    rig.clock.advance(2 * HOUR);
    assert!(log_bytes_after_passes().await <= 4 * SEGMENT);
    assert_eq!(counts(&rig, "g"), Counts::default());
}

#[tokio::test]
async fn messages_no_longer_leased_are_dropped_and_groups_continue() {
    for ordered in [false, true] {
        let rig = rig();
        rig.dropping_topic("t").await;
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

async fn send_delayed(rig: &Rig, id: &str, delay_ms: i64) -> SendMessageResponseHeader {
    let plain = Rig::send_command("t", id, None, "late");
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    let raw = header.properties.as_mut().unwrap();
    properties::set(raw, properties::TIMER_DELAY_MS, &delay_ms.to_string());
    let command = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
    rig.ok(command.with_body(plain.body)).await.header().unwrap()
}

#[tokio::test]
async fn a_delay_of_a_year_keeps_one_message_and_can_be_recalled() {
    const YEAR: i64 = 365 * 24 * HOUR;
    let mut rig = Rig::with(|config| {
        small(config);
        config.timer_max_delay_sec = YEAR as u64 / 1_000;
    });
    rig.dropping_topic("t").await;
    rig.group("g").await;
    send_delayed(&rig, "due", YEAR).await;
    let recall_handle = send_delayed(&rig, "recalled", YEAR).await.recall_handle.unwrap();
    for _ in 0..2 {
        assert_eq!(next_round(&rig).await.moved, 2);
        rig = rebuilt(rig).await;
    }
    assert!(metric(&rig, "waybill_store_log_bytes") <= 3 * SEGMENT as i64);
    assert_eq!(state_of(&rig, "due").await, "Timing");
    rig.ok(crate::delay::recall_command("t", &recall_handle)).await;
    rig.clock.advance(YEAR - 146 * HOUR);
    fill(&rig, "busy", 0, 15).await;
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    // The message is as young as its arrival, although its copy is in an expired segment.
    fill(&rig, "busy", 0, 15).await;
    rig.clock.advance(71 * HOUR);
    rig.broker.truncate_log().await.unwrap();
    let rig = rebuilt(rig).await;
    assert_eq!(rig.drain_in_order("g", "t").await, ["due"]);
    next_round(&rig).await;
    assert_eq!(bounds(&rig, "t").await, (1, 1));
}

#[tokio::test]
async fn a_due_message_without_its_payload_is_dropped_and_stops_nothing() {
    let rig = rig();
    rig.dropping_topic("t").await;
    rig.group("g").await;
    let recall_handle = send_delayed(&rig, "lost", HOUR).await.recall_handle.unwrap();
    let (key, value) =
        rig.broker.core().state.store().scan(Keyspace::Timer, b"").unwrap().remove(0);
    rig.ok(crate::delay::recall_command("t", &recall_handle)).await;
    send_delayed(&rig, "kept", HOUR).await;
    next_round(&rig).await;
    // The repair of an older release keeps the row, and removes the copy.
    let mut batch = waybill_store::Batch::new();
    batch.put(Keyspace::Timer, &key, &value);
    rig.broker.core().state.store().submit(batch).await.unwrap();
    let rig = rebuilt(rig).await;
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    assert_eq!(metric(&rig, "waybill_broker_damaged_messages_total"), 1);
    assert_eq!(rig.broker.core().state.store().scan(Keyspace::Timer, b"").unwrap(), []);
    assert_eq!(rig.drain_ids("g", "t").await, ["kept"]);
}

/// A delayed message lies in the oldest segments, which are dropped first when space is short.
#[tokio::test]
async fn a_message_queued_late_outlives_the_messages_before_it() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    rig.dropping_topic("t").await;
    rig.group("g").await;
    send_delayed(&rig, "late", HOUR).await;
    fill(&rig, "t", 0, 60).await;
    rig.clock.advance(HOUR);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    let report = rig.broker.truncate_log().await.unwrap();
    assert!(report.dropped >= 2 && report.moved == 1, "{report:?}");
    assert!(metric(&rig, "waybill_retention_bytes_moved_total") > 0);
    let ids = rebuilt(rig).await.drain_ids("g", "t").await;
    assert!(ids.len() <= 41 && ids.contains(&"late".to_owned()), "{ids:?}");
}

#[tokio::test]
async fn a_topic_can_keep_messages_until_all_groups_have_finished_them() {
    let mut rig = rig();
    set_attributes(&rig, "t", "+waybill.keep.unfinished=true,+reserve.time=1").await;
    for number in 0..9 {
        rig.send("t", &format!("m{number}")).await;
    }
    assert_eq!(next_round(&rig).await.moved, 9, "no group has finished them");
    for group in ["fast", "slow"] {
        rig.group(group).await;
    }
    assert_eq!(rig.drain_in_order("fast", "t").await.len(), 9);
    for got in rig.pop("slow", "t", 6, 1_000).await.iter().filter(|got| got.id() != "m2") {
        assert_eq!(rig.ack("slow", "t", &got.handle).await, response::SUCCESS);
    }
    for _ in 0..2 {
        assert_eq!(next_round(&rig).await.moved, 4);
        assert_eq!(rig.broker.apply_topic_retention().await.unwrap(), 0);
        rig = rebuilt(rig).await;
        assert_eq!((bounds(&rig, "t").await, counts(&rig, "slow").lag), ((6, 9), 4));
    }
    assert_eq!(rig.drain_in_order("slow", "t").await, ["m2", "m6", "m7", "m8"]);
    assert_eq!(rig.broker.apply_topic_retention().await.unwrap(), 3);
    assert_eq!(next_round(&rig).await.moved, 0);
    assert_eq!(bounds(&rig, "t").await, (9, 9));
    // Without the attribute, the topic's own retention time names a loss.
    rig.send("t", "dropped").await;
    assert_eq!(next_round(&rig).await.moved, 1);
    set_attributes(&rig, "t", "-waybill.keep.unfinished").await;
    assert_eq!(next_round(&rig).await.moved, 0);
    assert_eq!((bounds(&rig, "t").await, counts(&rig, "slow").lag), ((10, 10), 0));
}

#[tokio::test]
async fn at_the_limit_such_a_topic_refuses_sends_and_drops_nothing() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    set_attributes(&rig, "t", "+waybill.keep.unfinished=true").await;
    rig.dropping_topic("other").await;
    rig.group("g").await;
    let burst = async |rig: &Rig| {
        for sent in 0..100 {
            let send = Rig::send_command("t", &format!("m{sent}"), None, &"x".repeat(100_000));
            if rig.call(send).await.code == response::SERVICE_NOT_AVAILABLE {
                return sent;
            }
        }
        panic!("no send is refused");
    };
    rig.broker.truncate_log().await.unwrap();
    assert_eq!(refusing_topics(&rig).await, serde_json::json!([]));
    // No pass runs during the burst, or after the restart.
    let sent = burst(&rig).await;
    let log_bytes = rig.broker.core().state.store().log_end();
    assert!((4 * SEGMENT..6 * SEGMENT).contains(&log_bytes), "{log_bytes}");
    let rig = rig.reopen();
    assert_eq!(burst(&rig).await, 0);
    let report = rig.broker.truncate_log().await.unwrap();
    assert_eq!(refusing_topics(&rig).await, serde_json::json!(["t"]));
    assert_eq!((report.dropped, report.pinned_by), (0, Some(PinReason::Unfinished)));
    assert!(metric(&rig, "waybill_retention_segments_held_back{promised=\"unfinished\"}") > 0);
    let refused = rig.call(Rig::send_command("t", "refused", None, "x")).await;
    assert_eq!(refused.code, response::SERVICE_NOT_AVAILABLE);
    assert!(refused.remark.unwrap().contains("topic t keeps unfinished messages"));
    rig.send("other", "accepted").await;
    assert_eq!(rig.drain_in_order("g", "t").await.len(), sent);
    assert!(dropped(&rig).await >= 2);
    rig.send("t", "accepted").await;
}

pub(super) async fn refusing_topics(rig: &Rig) -> serde_json::Value {
    use waybill_protocol::remoting::inspect::{SummaryQuery, VIEW, View};
    let mut command = Command::request(waybill_protocol::remoting::codes::own::INSPECT);
    command.ext.set(VIEW, SummaryQuery::NAME);
    let summary: serde_json::Value = serde_json::from_slice(&rig.ok(command).await.body).unwrap();
    summary["refusingTopics"].clone()
}

#[tokio::test]
async fn such_a_topic_accepts_sends_while_other_messages_fill_the_log() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    set_attributes(&rig, "t", "+waybill.keep.unfinished=true").await;
    rig.dropping_topic("busy").await;
    for _ in 0..2 {
        rig.broker.truncate_log().await.unwrap();
        fill(&rig, "busy", 0, 60).await;
        rig.send("t", "accepted").await;
    }
}

#[tokio::test]
async fn a_purge_ends_moved_and_kept_messages() {
    for attributes in [DROP, ""] {
        let rig = rig();
        set_attributes(&rig, "t", attributes).await;
        rig.group("g").await;
        fill(&rig, "t", 0, 3).await;
        rig.pop("g", "t", 2, 160 * HOUR).await;
        let moved = next_round(&rig).await.moved;
        assert_eq!(moved, if attributes == DROP { 2 } else { 3 });
        let mut purge = Command::request(waybill_protocol::remoting::codes::own::PURGE_TOPIC);
        purge.ext.set("topic", "t");
        let purged: serde_json::Value = serde_json::from_slice(&rig.ok(purge).await.body).unwrap();
        assert!(purged["messages"] == moved && purged["leased"] == 2, "{purged}");
        let rig = rebuilt(rig).await;
        assert_eq!((bounds(&rig, "t").await, counts(&rig, "g")), ((3, 3), Counts::default()));
        assert_eq!(next_round(&rig).await.moved, 0);
    }
}

//! Sends to a topic with a window of deduplication, at one broker.

use crate::support::Rig;
use futures::FutureExt;
use waybill_protocol::deduplication::{REPEAT_INDEXES, REPEATS, Receipts};
use waybill_protocol::message::{BatchItem, encode_batch, properties, sys_flag};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, EndTransactionRequestHeader, SendMessageRequestHeader,
    SendMessageResponseHeader, SubscriptionGroupConfig,
};

async fn configure(rig: &Rig, attributes: &str) -> Command {
    let attributes = Some(attributes.to_owned());
    let header = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 3) };
    rig.call(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await
}

async fn rig(by: &str) -> Rig {
    let rig = Rig::new();
    let created =
        configure(&rig, &format!("+waybill.dedup.window.ms=60000,+waybill.dedup.by={by}")).await;
    assert_eq!(created.code, response::SUCCESS);
    rig.group("g").await;
    rig
}

fn command(id: &str, more: &[(&str, &str)], sys_flag: i32) -> Command {
    let plain = Rig::send_command("t", id, None, "body");
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    for (name, value) in more {
        properties::set(header.properties.as_mut().unwrap(), name, value);
    }
    (header.sys_flag, header.producer_group) = (sys_flag, "p".into());
    Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body)
}

async fn send(rig: &Rig, id: &str, more: &[(&str, &str)]) -> SendMessageResponseHeader {
    rig.ok(command(id, more, 0)).await.header().unwrap()
}

#[tokio::test]
async fn a_repeat_gets_the_first_answer_until_the_window_ends() {
    let rig = rig("key").await;
    let first = send(&rig, "a", &[("KEYS", "x y")]).await;
    rig.clock.advance(59_999);
    assert_eq!(send(&rig, "b", &[("KEYS", "x y")]).await, first);
    send(&rig, "turned", &[("KEYS", "y x")]).await;
    let rig = rig.reopen();
    assert_eq!(send(&rig, "c", &[("KEYS", "x y")]).await, first);
    send(&rig, "part", &[("KEYS", "x")]).await;
    rig.clock.advance(1);
    let second = send(&rig, "d", &[("KEYS", "x y")]).await;
    assert_eq!(send(&rig, "e", &[("KEYS", "x y")]).await, second);
    configure(&rig, "-waybill.dedup.window.ms,-waybill.dedup.by").await;
    send(&rig, "off", &[("KEYS", "x y")]).await;
    assert_eq!(rig.drain_ids("g", "t").await, ["a", "d", "off", "part", "turned"]);
}

#[tokio::test]
async fn neither_a_dead_letter_nor_its_redrive_opens_or_prolongs_a_window() {
    for age_ms in [59_000, 61_000] {
        let rig = rig("key").await;
        let strict = SubscriptionGroupConfig {
            group_name: "strict".into(),
            retry_max_times: 0,
            ..Default::default()
        };
        rig.group_with(strict).await;
        let first = send(&rig, "a", &[("KEYS", "k")]).await;
        assert_eq!(rig.pop("strict", "t", 1, 1_000).await.len(), 1);
        rig.clock.advance(age_ms);
        assert!(rig.pop("strict", "t", 1, 1_000).await.is_empty());
        let letters = rig.pop("g", "%DLQ%strict", 1, 1_000).await;
        assert_eq!(rig.redrive("strict").await.moved.len(), 1);
        if age_ms < 60_000 {
            assert_eq!(send(&rig, "repeat", &[("KEYS", "k")]).await, first);
            rig.clock.advance(1_000);
        }
        send(&rig, "b", &[("KEYS", "k")]).await;
        assert_eq!(rig.drain_ids("g", "t").await, ["a", "b"]);
        assert_eq!(rig.drain_ids("strict", "t").await, ["a", "b"]);
        assert_eq!(properties::get(&letters[0].message.properties, properties::DEDUP_KEY), None);
    }
}

#[tokio::test]
async fn a_producer_cannot_choose_the_start_of_a_window() {
    let rig = rig("key").await;
    let first = send(&rig, "a", &[("KEYS", "k"), (properties::DEDUP_SINCE, "1")]).await;
    assert_eq!(send(&rig, "b", &[("KEYS", "k")]).await, first);
}

#[tokio::test]
async fn each_lite_topic_has_its_own_keys() {
    let rig = Rig::new();
    let attributes = "+message.type=LITE,+waybill.dedup.window.ms=60000,+waybill.dedup.by=key";
    assert_eq!(configure(&rig, attributes).await.code, response::SUCCESS);
    let done = async |id, name| {
        send(&rig, id, &[("KEYS", "done"), (properties::LITE_TOPIC, name)]).await.queue_offset
    };
    assert_eq!([done("a", "j0").await, done("b", "j1").await, done("c", "j0").await], [0, 1, 0]);
}

#[tokio::test]
async fn concurrent_and_abandoned_sends_are_stored_once() {
    let rig = rig("id").await;
    let answers = futures::future::join_all((0..20).map(|_| send(&rig, "a", &[]))).await;
    assert!(answers.iter().all(|answer| *answer == answers[0]));
    // The client goes away while its batch is on the way to the log.
    let _ = rig.call(command("b", &[], 0)).now_or_never();
    send(&rig, "b", &[]).await;
    assert_eq!(rig.drain_ids("g", "t").await, ["a", "b"]);
}

#[tokio::test]
async fn each_message_of_a_batch_is_judged_by_itself() {
    let rig = rig("property:job").await;
    let long = "ü ".repeat(10_000);
    send(&rig, "old", &[("job", &long)]).await;
    let all = [("a", "1"), ("b", long.as_str()), ("c", ""), ("d", "1"), ("e", ""), ("f", "2")];
    let items = all.map(|(id, job)| BatchItem {
        flag: 0,
        body: "x".into(),
        properties: properties::encode([("UNIQ_KEY", id), ("job", job)]).unwrap(),
    });
    let batch = Command { code: request::SEND_BATCH_MESSAGE, ..command("", &[], 0) };
    let answer = rig.ok(batch.with_body(encode_batch(&items).unwrap())).await;
    assert_eq!(
        [REPEATS, REPEAT_INDEXES].map(|name| answer.ext.get(name)),
        [Some("2"), Some("1,3")]
    );
    let Receipts { receipts } = answer.json().unwrap();
    let ids: Vec<_> = receipts.iter().map(|receipt| &receipt.message_id).collect();
    assert_eq!(ids, ["a", "old", "c", "a", "e", "f"]);
    assert_eq!(receipts[5].queue_offset, receipts[0].queue_offset + 3);
    assert_eq!(rig.drain_ids("g", "t").await, ["a", "c", "e", "f", "old"]);
    let full = rig.call(command("g", &[("job", &"x".repeat(32_740))], 0)).await;
    assert_eq!(full.code, response::MESSAGE_ILLEGAL, "{:?}", full.remark);
}

#[tokio::test]
async fn parked_messages_count_unless_they_are_rolled_back() {
    let rig = rig("id").await;
    let delay = [(properties::TIMER_DELAY_MS, "5000")];
    let delayed = send(&rig, "later", &delay).await;
    assert!(delayed.recall_handle.is_some());
    for _ in 0..2 {
        rig.clock.advance(4_000);
        rig.broker.deliver_due().await.unwrap();
        assert_eq!(send(&rig, "later", &delay).await, delayed);
    }
    let half = async || -> SendMessageResponseHeader {
        rig.ok(command("half", &[], sys_flag::TRANSACTION_PREPARED)).await.header().unwrap()
    };
    for decision in [sys_flag::TRANSACTION_ROLLBACK, sys_flag::TRANSACTION_COMMIT] {
        let first = half().await;
        assert_eq!(half().await, first);
        let end = EndTransactionRequestHeader {
            producer_group: "p".into(),
            tran_state_table_offset: first.queue_offset,
            commit_log_offset: first.queue_offset,
            commit_or_rollback: decision,
            msg_id: "half".into(),
            ..Default::default()
        };
        rig.ok(Command::request(request::END_TRANSACTION).with_header(&end)).await;
        assert_eq!(half().await == first, decision == sys_flag::TRANSACTION_COMMIT);
    }
    assert_eq!(rig.drain_ids("g", "t").await, ["half", "later"]);
}

#[tokio::test]
async fn invalid_settings_are_refused_by_name() {
    let rig = Rig::new();
    for (attributes, named) in [
        ("+waybill.dedup.by=key", "without waybill.dedup.window.ms"),
        ("+waybill.dedup.window.ms=999", "expected 1000 to"),
        ("+waybill.dedup.window.ms=soon", "expected 1000 to"),
        ("+waybill.dedup.window.ms=1000,+waybill.dedup.by=property:", "property:NAME"),
        ("+waybill.dedup.window.ms=1000,+waybill.dedup.by=body", "property:NAME"),
    ] {
        let remark = configure(&rig, attributes).await.remark.unwrap_or_default();
        assert!(remark.contains(named), "{attributes}: {remark}");
    }
}

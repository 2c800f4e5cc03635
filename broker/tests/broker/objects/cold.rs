//! Every reader of the log, on a broker whose cache lacks the bodies.

use std::sync::Arc;

use waybill_broker::core::DeliveryStep;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::inspect::{MessageQuery, MessagesQuery, VIEW, View};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};
use waybill_store::StoreError;

use super::take_over;
use crate::delay::{recall_command, send_with};
use crate::remoting::{command, messages, pull};
use crate::support::objects::Bucket;
use crate::support::{Got, Rig};
use crate::transactions::{COMMIT, end, half};

async fn new_log() -> (Rig, Arc<Bucket>) {
    let bucket = Arc::default();
    let rig = take_over(&bucket);
    rig.topic("t", 1).await;
    rig.group("g").await;
    (rig, bucket)
}

/// Moves the log to an empty cache, with its messages so far in an old segment.
async fn cool(rig: Rig) -> Rig {
    rig.topic("filler", 1).await;
    for _ in 0..6 {
        rig.ok(Rig::send_command("filler", "filler", None, &"x".repeat(200_000))).await;
    }
    rig.reopen()
}

fn group(
    name: &str,
    retry_max_times: i32,
    consume_message_orderly: bool,
) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        group_name: name.into(),
        retry_max_times,
        consume_message_orderly,
        ..Default::default()
    }
}

fn view<V: View>(query: &V) -> Command {
    command(own::INSPECT, &[(VIEW, V::NAME)]).with_json(query)
}

/// Returns a closed log, and requests that read it, each with a text that its response contains.
async fn readers() -> (Arc<Bucket>, Vec<(Command, &'static str)>) {
    let (rig, bucket) = new_log().await;
    rig.group("new").await;
    rig.group_with(group("strict", 0, false)).await;
    rig.ok(send_with("first", &[(properties::KEYS, "key"), ("size", "7")])).await;
    rig.pop("strict", "t", 1, 1).await;
    rig.clock.advance(10);
    assert!(rig.pop("strict", "t", 1, 1).await.is_empty());
    let got = rig.pop("g", "t", 1, 3_600_000).await.remove(0);
    let delayed = rig.ok(send_with("later", &[(properties::TIMER_DELAY_SEC, "3600")])).await;
    let open = rig.ok(half("open")).await.header().unwrap();
    let decided = rig.ok(half("decided")).await.header().unwrap();
    rig.ok(end(&decided, COMMIT)).await;

    let position = got.message.physical_offset.cast_unsigned();
    let (offset, handle) = (position.to_string(), got.handle.to_string());
    let pop =
        Command::request(request::POP_MESSAGE).with_header(&rig.pop_command("new", "t", 1, 60_000));
    let mut filtered = pop.clone();
    filtered.ext.set("expType", "SQL92");
    filtered.ext.set("exp", "size = 7");
    let back = |more: &[(&str, &str)]| {
        let usual = [("offset", offset.as_str()), ("originTopic", "t")];
        command(request::CONSUMER_SEND_MSG_BACK, &[&usual, more].concat())
    };
    let page = |delayed| {
        view(&MessagesQuery {
            topic: "t".into(),
            until: i64::MAX,
            max: 9,
            delayed,
            ..Default::default()
        })
    };
    let requests = vec![
        (pop, "first"),
        (filtered, "first"),
        (pull(0, &[("consumerGroup", "new"), ("sysFlag", "4"), ("subscription", "*")]), "first"),
        (back(&[("delayLevel", "1")]), ""),
        (back(&[("delayLevel", "-1"), ("extraInfo", &handle)]), ""),
        (command(own::REDRIVE_DEAD_LETTERS, &[("consumerGroup", "strict")]), "first"),
        (recall_command("t", delayed.ext.get("recallHandle").unwrap()), ""),
        (end(&open, COMMIT), ""),
        (end(&decided, COMMIT), ""),
        (command(request::VIEW_MESSAGE_BY_ID, &[("offset", &offset)]), "first"),
        (command(own::DESCRIBE_MESSAGE, &[("key", "key")]), "first"),
        (command(own::DESCRIBE_MESSAGE, &[("messageId", "later"), ("endTimestamp", "1")]), "later"),
        (page(false), "first"),
        (page(true), "later"),
        (view(&MessageQuery { topic: "t".into(), position }), "first"),
    ];
    let rig = cool(rig).await;
    assert!(matches!(rig.broker.core().state.store().read(position), Err(StoreError::Away(_))));
    rig.broker.close();
    (bucket, requests)
}

fn open_copy(bucket: &Bucket) -> (Rig, Arc<Bucket>) {
    let mut copy = Bucket::default();
    copy.memory = bucket.memory.snapshot();
    let copy = Arc::new(copy);
    (take_over(&copy), copy)
}

async fn succeeds(rig: &Rig, request: Command, text: &str) {
    let answer = rig.call(request.clone()).await;
    assert_eq!(answer.code, response::SUCCESS, "{request:?}: {answer:?}");
    assert!(String::from_utf8_lossy(&answer.body).contains(text), "{request:?}: {answer:?}");
}

#[tokio::test]
async fn every_request_fetches_its_bodies() {
    let (bucket, requests) = readers().await;
    for (request, text) in requests {
        succeeds(&open_copy(&bucket).0, request, text).await;
    }
}

#[tokio::test]
async fn every_request_can_be_retried_after_an_outage() {
    let (bucket, requests) = readers().await;
    for (request, text) in requests {
        let (rig, bucket) = open_copy(&bucket);
        bucket.reads_blocked.send_replace(true);
        tokio::time::pause();
        let answer = rig.call(request.clone()).await;
        tokio::time::resume();
        assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE, "{request:?}: {answer:?}");
        bucket.reads_blocked.send_replace(false);
        succeeds(&rig, request, text).await;
    }
}

#[tokio::test]
async fn a_missing_object_is_named_and_nothing_is_skipped() {
    let (intact, requests) = readers().await;
    let (rig, bucket) = open_copy(&intact);
    // A checkpoint at the start races with the first sends, so any part may have their bodies.
    let parts = bucket.memory.names("part/");
    parts.iter().for_each(|part| bucket.memory.set(part, None));
    for (request, _) in requests {
        let answer = rig.call(request.clone()).await;
        assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE, "{request:?}: {answer:?}");
        let remark = answer.remark.unwrap();
        assert!(parts.iter().any(|part| remark.contains(part)), "{remark}");
    }
    rig.clock.advance(600_000);
    assert!(
        rig.broker.core().append.transactions_due(rig.clock_now(), 9).await.unwrap().is_empty()
    );
    parts.iter().for_each(|part| bucket.memory.set(part, intact.memory.get(part)));
    let rig = rig.reopen();
    assert_eq!(
        rig.broker.core().append.transactions_due(rig.clock_now(), 9).await.unwrap().len(),
        1,
        "it is still open"
    );
    assert_eq!(rig.drain_ids("new", "t").await, ["decided", "first"]);
}

#[tokio::test]
async fn a_last_attempt_ends_without_a_poll() {
    let (rig, _) = new_log().await;
    rig.group_with(group("g", 0, false)).await;
    rig.send("t", "m").await;
    rig.pop("g", "t", 1, 1_000).await;
    let rig = cool(rig).await;
    rig.clock.advance(600_000);
    while let DeliveryStep::Moved(_) = rig.broker.core().settle.end_last_attempts().await.unwrap() {
    }
    assert_eq!(rig.broker.core().inspect.dead_letters("g"), 1);
}

#[tokio::test]
async fn a_stranded_retry_returns_to_its_topic() {
    let (rig, _) = new_log().await;
    rig.send("t", "m").await;
    let read = |topic| pull(0, &[("topic", topic), ("sysFlag", "4"), ("subscription", "*")]);
    let position = messages(&rig.ok(read("t")).await)[0].physical_offset.to_string();
    let back = [("offset", position.as_str()), ("delayLevel", "1")];
    rig.ok(command(request::CONSUMER_SEND_MSG_BACK, &back)).await;
    rig.ok(command(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", "1")])).await;
    rig.call(read("%RETRY%g")).await;
    let rig = cool(rig).await;
    rig.clock.advance(2_000);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    assert!(rig.drain_ids("g", "t").await.is_empty());
    assert_eq!(rig.broker.move_stranded_retries().await.unwrap(), 1);
    assert_eq!(rig.drain_ids("g", "t").await, ["m"]);
}

#[tokio::test]
async fn a_group_that_becomes_ordered_finds_the_message_groups_of_its_leases() {
    let (rig, _) = new_log().await;
    rig.send_in_group("t", "a1", "a").await;
    rig.pop("g", "t", 1, 3_600_000).await;
    let rig = cool(rig).await;
    rig.group_with(group("g", 16, true)).await;
    rig.send_in_group("t", "a2", "a").await;
    rig.send_in_group("t", "b1", "b").await;
    let ids: Vec<_> = rig.pop("g", "t", 9, 1_000).await.iter().map(Got::id).collect();
    assert_eq!(ids, ["b1"], "a2 waits for a1");
}

//! Single jobs: cancelling one, its last error, and an ack after the limit on work.

use serde_json::{Value, json};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};
use waybill_store::Keyspace;

use crate::jobs::{cancel, command};
use crate::support::{Got, Rig};

const MINUTE: i64 = 60_000;

#[tokio::test]
async fn a_cancel_makes_no_group_a_reader_of_a_topic_that_keeps_its_messages() {
    let rig = rig_with(16, false, &["a"]).await;
    rig.group("other").await;
    rig.pop("other", "t", 1, MINUTE).await;
    assert!(rig.call(cancel("a")).await.remark.unwrap().contains("has never read t"));
    assert_eq!(rig.pop("g", "t", 1, MINUTE).await.len(), 1);
    rig.ok(cancel("a")).await;
}

fn about(code: i32, got: &Got) -> Command {
    let (offset, pop_time) = (got.handle.offset.to_string(), got.handle.pop_time.to_string());
    command(code, &[("queueId", "0"), ("offset", &offset), ("popTime", &pop_time)])
}

fn lag(rig: &Rig) -> u64 {
    rig.broker.core().inspect.counts(Some("g"), None).unwrap()[0].topics[0].lag
}

async fn state(rig: &Rig, id: &str) -> Value {
    let answer = rig.ok(command(own::DESCRIBE_MESSAGE, &[("messageId", id)])).await;
    serde_json::from_slice::<Value>(&answer.body).unwrap()["messages"][0]["groups"][0].clone()
}

async fn rig_with(retry_max_times: i32, ordered: bool, ids: &[&str]) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group_with(SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times,
        consume_message_orderly: ordered,
        ..Default::default()
    })
    .await;
    for id in ids {
        rig.send_in_group("t", id, "same").await;
    }
    rig
}

#[tokio::test]
async fn a_running_or_waiting_job_is_cancelled_for_one_group() {
    for ordered in [false, true] {
        let rig = rig_with(3, ordered, &["running", "next", "waiting", "last"]).await;
        let running = rig.pop("g", "t", 1, MINUTE).await.remove(0);
        let answer: Value = serde_json::from_slice(&rig.ok(cancel("running")).await.body).unwrap();
        let job = json!({"messageId": "running", "queueId": 0, "offset": 0, "holder": "client-1"});
        assert_eq!(answer, json!({"cancelled": [job]}));
        assert_eq!(rig.change("g", "t", &running.handle, MINUTE).await, Err(response::NO_MESSAGE));
        for id in ["waiting", "waiting", "running"] {
            rig.ok(cancel(id)).await;
        }
        rig.broker.apply_topic_retention().await.unwrap();
        let rig = rig.reopen();
        assert_eq!((lag(&rig), &state(&rig, "waiting").await["state"]), (2, &json!("Cancelled")));
        rig.clock.advance(2 * MINUTE);
        assert_eq!(rig.drain_in_order("g", "t").await, ["next", "last"]);
        assert_eq!((lag(&rig), rig.broker.core().inspect.dead_letters("g")), (0, 0));
        assert_eq!(rig.call(cancel("last")).await.code, response::ILLEGAL_OPERATION);
        assert_eq!(rig.call(cancel("absent")).await.code, response::QUERY_NOT_FOUND);
        rig.group("other").await;
        assert_eq!(rig.drain_ids("other", "t").await.len(), 4);
    }
}

#[tokio::test]
async fn a_cancel_that_names_no_single_job_is_refused() {
    let rig = rig_with(3, false, &["one"]).await;
    for fields in [
        &[][..],
        &[("messageId", "")],
        &[("messageId", "one"), ("key", "one")],
        &[("offset", "0")],
        &[("queueId", "0"), ("offset", "-1")],
    ] {
        let answer = rig.call(command(own::CANCEL_MESSAGE, fields)).await;
        assert_eq!(answer.code, response::INVALID_PARAMETER, "{fields:?}");
    }
    let beyond = command(own::CANCEL_MESSAGE, &[("queueId", "0"), ("offset", "1")]);
    assert_eq!(rig.call(beyond).await.code, response::QUERY_NOT_FOUND);
    assert_eq!(rig.drain_ids("g", "t").await, ["one"]);
}

#[tokio::test]
async fn the_last_error_reaches_the_dead_letter_and_not_the_redriven_copy() {
    let rig = rig_with(1, false, &["job"]).await;
    let first = rig.pop("g", "t", 1, MINUTE).await.remove(0);
    rig.ok(about(own::NOTE_ERROR, &first).with_body("first")).await;
    assert_eq!(state(&rig, "job").await["error"], "first");
    rig.clock.advance(MINUTE);
    let second = rig.pop("g", "t", 1, MINUTE).await.remove(0);
    assert_eq!(rig.call(about(own::NOTE_ERROR, &first)).await.code, response::NO_MESSAGE);
    let long = format!("{}\u{1}no\nluck\u{2}", "é".repeat(9_000));
    rig.ok(about(own::NOTE_ERROR, &second).with_body(long)).await;
    rig.broker.apply_topic_retention().await.unwrap();
    let rig = rig.reopen();
    rig.clock.advance(MINUTE);
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
    let letter = rig.pop("g", "%DLQ%g", 1, MINUTE).await.remove(0);
    let error = properties::get(&letter.message.properties, properties::LAST_ERROR).unwrap();
    assert!(error.ends_with("é no\nluck ") && error.len() <= 2_560, "{error}");
    let described = state(&rig, "job").await;
    assert_eq!((&described["state"], &described["error"]), (&json!("DLQ"), &json!(error)));
    assert_eq!(rig.broker.core().state.store().scan(Keyspace::Meta, b"note/").unwrap(), []);
    rig.ok(command(own::REDRIVE_DEAD_LETTERS, &[])).await;
    let copy = rig.pop("g", "t", 1, MINUTE).await.remove(0);
    assert_eq!(properties::get(&copy.message.properties, properties::LAST_ERROR), None);
}

/// Ends a lease as a sidecar does at the limit on work.
async fn reach_limit(rig: &Rig, got: &Got) {
    let mut change = about(request::CHANGE_MESSAGE_INVISIBLETIME, got);
    change.ext.set("extraInfo", got.handle.to_string());
    change.ext.set("invisibleTime", "1000");
    change.ext.set("holderWorksOn", "true");
    rig.ok(change).await;
    rig.clock.advance(1_000);
}

#[tokio::test]
async fn a_late_ack_counts_after_a_restart() {
    let rig = rig_with(3, false, &["job"]).await;
    let first = rig.pop("g", "t", 1, MINUTE).await.remove(0);
    reach_limit(&rig, &first).await;
    assert_eq!(rig.pop("g", "t", 1, MINUTE).await.len(), 1);
    let rig = rig.reopen();
    assert_eq!((rig.ack("g", "t", &first.handle).await, lag(&rig)), (response::SUCCESS, 0));
    rig.broker.apply_topic_retention().await.unwrap();
    let store = rig.broker.core().state.store().clone();
    store.barrier().await.unwrap();
    assert_eq!(store.scan(Keyspace::Meta, b"note/").unwrap(), []);
}

#[tokio::test]
async fn a_late_ack_withdraws_its_dead_letter() {
    let rig = rig_with(0, false, &["succeeds", "hangs", "expires"]).await;
    let got = rig.pop("g", "t", 3, MINUTE).await;
    reach_limit(&rig, &got[0]).await;
    reach_limit(&rig, &got[1]).await;
    rig.clock.advance(MINUTE);
    assert!(rig.pop("g", "t", 3, MINUTE).await.is_empty());
    rig.broker.apply_topic_retention().await.unwrap();
    let rig = rig.reopen();
    assert_eq!(rig.broker.core().inspect.dead_letters("g"), 3);
    for got in [&got[0], &got[2]] {
        assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
    }
    let rig = rig.reopen();
    assert_eq!(rig.broker.core().inspect.dead_letters("g"), 1);
    rig.ok(command(own::REDRIVE_DEAD_LETTERS, &[])).await;
    let mut redriven = rig.drain_ids("g", "t").await;
    redriven.sort();
    assert_eq!(redriven, ["hangs"]);
}

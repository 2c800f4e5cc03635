//! A broker that has lost its log, and has not put an object since, gives no final response.

use std::sync::Arc;

use serde_json::json;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, CreateTopicRequestHeader};
use waybill_store::Health;

use super::take_over;
use crate::delay::{recall_command, send_with};
use crate::remoting::{command, pull};
use crate::support::{Got, Rig};
use crate::transactions::{COMMIT, end, half};

fn about(code: i32, group: &str, got: &Got) -> Command {
    let (handle, offset) = (got.handle.to_string(), got.handle.offset.to_string());
    command(
        code,
        &[
            ("consumerGroup", group),
            ("extraInfo", &handle),
            ("offset", &offset),
            ("invisibleTime", "9000"),
        ],
    )
}

/// Returns an old owner, a new one, and requests that succeed at the new one.
async fn two_owners() -> (Rig, Rig, Vec<Command>) {
    let bucket = Arc::default();
    let old = take_over(&bucket);
    old.topic("t", 1).await;
    old.group("g").await;
    old.send("t", "done").await;
    let done = old.pop("g", "t", 1, 60_000).await.remove(0);
    old.ok(about(request::ACK_MESSAGE, "g", &done)).await;

    let new = take_over(&bucket);
    new.group("late").await;
    new.topic("late", 1).await;
    for id in ["leased", "unread"] {
        new.send("t", id).await;
    }
    let leased = new.pop("g", "t", 1, 60_000).await.remove(0);
    let of_late = new.pop("late", "t", 1, 60_000).await.remove(0);
    let open = new.ok(half("open")).await.header().unwrap();
    let delayed = new.ok(send_with("later", &[(properties::TIMER_DELAY_SEC, "3600")])).await;
    let queue = json!({"topic": "t", "brokerName": "broker-a", "queueId": 0});
    let lock = json!({"consumerGroup": "g", "clientId": "c", "mqSet": [queue]});
    let requests = vec![
        Rig::send_command("t", "m", None, "m"),
        about(request::ACK_MESSAGE, "g", &done),
        about(request::ACK_MESSAGE, "g", &leased),
        about(request::ACK_MESSAGE, "late", &of_late),
        about(request::CHANGE_MESSAGE_INVISIBLETIME, "g", &leased),
        end(&open, COMMIT),
        recall_command("t", delayed.ext.get("recallHandle").unwrap()),
        pull(2, &[("sysFlag", "4"), ("subscription", "*")]),
        command(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", "1")]),
        Command::request(request::LOCK_BATCH_MQ).with_body(lock.to_string()),
        Command::request(request::UPDATE_AND_CREATE_TOPIC)
            .with_header(&CreateTopicRequestHeader::new("t", 1)),
        command(request::DELETE_TOPIC_IN_BROKER, &[("topic", "late")]),
        command(own::COUNT_LEFT, &[]),
    ];
    (old, new, requests)
}

#[tokio::test]
async fn the_old_owner_asks_for_a_retry_and_the_new_one_succeeds() {
    for number in 0.. {
        let (old, new, requests) = two_owners().await;
        let Some(request) = requests.get(number) else { break };
        assert_eq!(old.broker.core().state.store().health(), Health::Ok, "it does not know yet");
        let answer = old.call(request.clone()).await;
        assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE, "{request:?}: {answer:?}");
        let answer = new.call(request.clone()).await;
        assert_eq!(answer.code, response::SUCCESS, "{request:?}: {answer:?}");
    }
}

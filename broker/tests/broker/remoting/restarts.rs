//! Remoting consumers that go on while their broker or their sidecar restarts.

use serde_json::json;
use waybill_net::remoting::server::Handler;
use waybill_protocol::remoting::Language;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::codes::response::{
    PULL_NOT_FOUND, PULL_OFFSET_MOVED, SUBSCRIPTION_NOT_EXIST, SUCCESS,
};

use super::{Client, command, pull, rig_with, with_json};
use crate::support::Rig;

const PUSH: &str = "CONSUME_PASSIVELY";

/// Returns the ids among which members share the queues, once `ms` have passed.
async fn members_after(rig: &Rig, ms: i64) -> Vec<String> {
    rig.clock.advance(ms);
    rig.broker.expire_clients();
    let answer = rig.call(command(request::GET_CONSUMER_LIST_BY_GROUP, &[])).await;
    let list: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    serde_json::from_value(list["consumerIdList"].clone()).unwrap_or_default()
}

async fn lock_request(rig: &Rig, code: i32, owner: &str) -> Vec<u8> {
    let queue = json!({"brokerName": "broker-a", "topic": "t", "queueId": 0});
    let body = json!({"consumerGroup": "g", "clientId": owner, "mqSet": [queue]});
    rig.ok(with_json(code, &body)).await.body.to_vec()
}

async fn locks(rig: &Rig, owner: &str) -> bool {
    let granted = lock_request(rig, request::LOCK_BATCH_MQ, owner).await;
    serde_json::from_slice::<serde_json::Value>(&granted).unwrap()["lockOKMQSet"] != json!([])
}

fn disconnect(client: &Client) {
    client.broker.on_close(&client.peer, true);
}

#[tokio::test]
async fn a_consumer_with_one_slow_message_continues_behind_the_finished_ones() {
    let rig = rig_with(3).await;
    assert_eq!(Client::join(&rig, 1).await.pull(0).await, (SUCCESS, vec![0, 1, 2], 3));
    let rig = rig.reopen();
    assert!(rig.pop("g", "t", 32, 1_000).await.is_empty(), "the queue is still claimed");
    let client = Client::connect(&rig, 2);
    client.commit_oneway("0").await;
    rig.clock.advance(20_000);
    assert!(rig.pop("g", "t", 32, 1_000).await.is_empty(), "the commit has renewed the claim");
    assert_eq!(client.pull(3).await, (PULL_NOT_FOUND, vec![], 3));
    rig.send("t", "after").await;
    assert_eq!(client.pull(3).await, (SUCCESS, vec![3], 4));
    assert_eq!(client.position().await, 0);
}

#[tokio::test]
async fn a_consumer_that_the_previous_broker_did_not_save_continues_too() {
    let rig = rig_with(3).await;
    let client = Client::join(&rig, 1).await;
    client.pull(0).await;
    client.leave().await;
    drop(client);
    let rig = rig.reopen();
    assert_eq!(Client::connect(&rig, 2).call(pull(3, &[])).await.code, SUBSCRIPTION_NOT_EXIST);
    assert_eq!(Client::join(&rig, 2).await.pull(3).await, (PULL_NOT_FOUND, vec![], 3));
}

#[tokio::test]
async fn the_queue_of_a_consumer_that_does_not_return_is_soon_free() {
    let rig = rig_with(1).await;
    Client::join(&rig, 1).await.pull(0).await;
    let rig = rig.reopen();
    Client::join(&rig, 2).await;
    assert_eq!(members_after(&rig, 5_999).await, ["c1", "c2"]);
    assert_eq!(members_after(&rig, 1).await, ["c2"]);
    assert_eq!(rig.drain_ids("g", "t").await, ["m0"]);
    assert_eq!(members_after(&rig.reopen(), 0).await, ["c2"], "it stays forgotten");
}

#[tokio::test]
async fn an_unmarked_commit_in_an_absent_members_language_keeps_it_listed_and_is_no_reset() {
    use Language::{Cpp, Go, Java};
    for (member, committer, listed, position) in [
        (Go, Go, vec!["c1"], 2),
        (Cpp, Cpp, vec!["c1"], 2),
        (Go, Java, vec![], 1),
        (Java, Go, vec![], 1),
        (Java, Java, vec![], 1),
    ] {
        let rig = rig_with(3).await;
        let client = Client { language: member, ..Client::connect(&rig, 1) };
        client.heartbeat("c1", PUSH, "CLUSTERING", "*").await;
        client.pull(0).await;
        client.commit("2").await;
        drop(client);
        let rig = rig.reopen();
        let client = Client { language: committer, ..Client::connect(&rig, 2) };
        client.commit("1").await;
        assert_eq!(client.position().await, position, "{member:?}, {committer:?}");
        assert_eq!(members_after(&rig, 20_000).await, listed, "{member:?}, {committer:?}");
        members_after(&rig, 100_000).await;
        client.commit("0").await;
        assert_eq!(client.position().await, 0, "the member is forgotten, so this is a tool");
    }
}

#[tokio::test]
async fn a_go_consumer_that_first_asks_for_the_members_finds_itself() {
    let rig = rig_with(0).await;
    let connect =
        |connection| Client { language: Language::Go, ..Client::connect(&rig, connection) };
    let list = || command(request::GET_CONSUMER_LIST_BY_GROUP, &[]);
    connect(1).heartbeat("c1", PUSH, "CLUSTERING", "*").await;
    disconnect(&connect(1));
    assert_ne!(Client::connect(&rig, 2).call(list()).await.code, SUCCESS, "a tool revives nobody");
    assert_eq!(connect(3).json(list()).await["consumerIdList"], json!(["c1"]));
}

#[tokio::test]
async fn the_latest_filter_and_broadcasting_survive() {
    let rig = rig_with(1).await;
    rig.send_tagged("t", "tagged", "a").await;
    for tags in ["*", "a"] {
        Client::connect(&rig, 1).heartbeat("c", PUSH, "BROADCASTING", tags).await;
    }
    let rig = rig.reopen();
    members_after(&rig, 100_000).await;
    let client = Client::connect(&rig, 2);
    assert_eq!(client.pull(0).await, (SUCCESS, vec![1], 2));
    assert_eq!(rig.drain_ids("g", "t").await, ["m0", "tagged"], "it has claimed nothing");
    members_after(&rig, 20_000).await;
    assert_eq!(client.call(pull(2, &[])).await.code, SUBSCRIPTION_NOT_EXIST);
}

#[tokio::test]
async fn the_first_member_to_return_does_not_take_the_queues_of_the_others() {
    for restarts_broker in [true, false] {
        let mut rig = rig_with(0).await;
        let members = [Client::join(&rig, 1).await, Client::join(&rig, 2).await];
        // A sidecar restarts, or in `waybill standalone` stops before its broker.
        members.iter().for_each(disconnect);
        drop(members);
        assert!(members_after(&rig, 3_000).await.is_empty());
        if restarts_broker {
            rig = rig.reopen();
        }
        Client::connect(&rig, 3).heartbeat("c1", PUSH, "CLUSTERING", "*").await;
        assert_eq!(members_after(&rig, 20_000).await, ["c1", "c2"]);
        assert_eq!(Client::connect(&rig, 4).pull(0).await.0, PULL_NOT_FOUND);
        assert_eq!(members_after(&rig, 34_999).await, ["c1", "c2"], "its heartbeat is still due");
        assert_eq!(members_after(&rig, 1).await, ["c1"]);
    }
}

#[tokio::test]
async fn a_member_that_dies_or_leaves_is_replaced_at_once() {
    let rig = rig_with(0).await;
    let (first, second) = (Client::join(&rig, 1).await, Client::join(&rig, 2).await);
    disconnect(&second);
    // The VIP channel never carries a heartbeat.
    Client::connect(&rig, 3).commit_oneway("0").await;
    assert_eq!(members_after(&rig, 2_000).await, ["c1"]);
    drop((first, second));
    let rig = rig.reopen();
    assert_eq!(members_after(&rig, 0).await, ["c1"]);
    Client::connect(&rig, 1).leave().await;
    assert!(members_after(&rig.reopen(), 0).await.is_empty());
}

#[tokio::test]
async fn a_queue_lock_stays_with_its_owner() {
    let rig = rig_with(0).await;
    assert!(locks(&rig, "first").await);
    rig.clock.advance(50_000);
    let rig = rig.reopen();
    rig.clock.advance(59_999);
    assert!(!locks(&rig, "second").await && locks(&rig, "first").await);
    lock_request(&rig, request::UNLOCK_BATCH_MQ, "first").await;
    let rig = rig.reopen();
    assert!(locks(&rig, "second").await, "the release was saved");
    members_after(&rig, 60_000).await;
    assert!(locks(&rig.reopen(), "first").await, "and so was the expiry");
}

#[tokio::test]
async fn a_reset_reaches_its_consumer_across_a_restart_but_only_once() {
    let rig = rig_with(3).await;
    Client::join(&rig, 1).await.pull(0).await;
    let fields = [("timestamp", "-1"), ("isForce", "true"), ("offset", "1")];
    rig.ok(command(request::INVOKE_BROKER_TO_RESET_OFFSET, &fields)).await;
    let rig = rig.reopen();
    let client = Client::connect(&rig, 2);
    client.commit_oneway("3").await;
    assert_eq!(client.pull(3).await, (PULL_OFFSET_MOVED, vec![], 1));
    assert_eq!(client.pull(1).await, (SUCCESS, vec![1, 2], 3));
    drop(client);
    let rig = rig.reopen();
    assert_eq!(Client::connect(&rig, 3).pull(3).await, (PULL_NOT_FOUND, vec![], 3));
}

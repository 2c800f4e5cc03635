//! Pulls and commits, alone and beside leases.

use std::pin::pin;

use serde_json::json;
use waybill_protocol::remoting::codes::response::{
    PULL_NOT_FOUND, PULL_OFFSET_MOVED, PULL_RETRY_IMMEDIATELY, SUCCESS, TOPIC_NOT_EXIST,
};
use waybill_protocol::remoting::codes::{own, request};
use waybill_store::{Batch, Keyspace};

use super::{Client, command, messages, pull, rig_with, summary, with_json};
use crate::support::Rig;

const WAITING: &[(&str, &str)] = &[("sysFlag", "2"), ("suspendTimeoutMillis", "25000")];

#[tokio::test]
async fn a_group_moves_between_pulls_and_leases() {
    let rig = rig_with(5).await;
    let client = Client::join(&rig, 1).await;
    assert_eq!(summary(&client.call(pull(0, &[("maxMsgNums", "1")])).await), (SUCCESS, vec![0], 1));
    assert!(rig.pop("g", "t", 32, 1_000).await.is_empty(), "the queue is claimed");
    client.commit("1").await;
    let leased = rig.pop("g", "t", 3, 1_000).await;
    assert_eq!(leased[0].id(), "m1");
    rig.ack("g", "t", &leased[1].handle).await;
    let mut waiting = pin!(client.call(pull(1, WAITING)));
    assert!(futures::poll!(&mut waiting).is_pending(), "m1 is leased");
    rig.clock.advance(1_000);
    assert_eq!(summary(&waiting.await), (SUCCESS, vec![1, 3, 4], 5));
    let committing = pull(5, &[("sysFlag", "1"), ("commitOffset", "4")]);
    assert_eq!(client.call(committing).await.code, PULL_NOT_FOUND);
    rig.clock.advance(30_000);
    assert_eq!(rig.drain_ids("g", "t").await, ["m4"], "its consumer fell silent");
}

#[tokio::test]
async fn an_arrival_wakes_all_broadcasting_consumers_and_moves_no_position() {
    let rig = rig_with(0).await;
    let one = Client::join_as(&rig, 1, "CONSUME_PASSIVELY", "BROADCASTING").await;
    let two = Client::join_as(&rig, 2, "CONSUME_PASSIVELY", "BROADCASTING").await;
    let (first, second, _) =
        tokio::join!(one.call(pull(0, WAITING)), two.call(pull(0, WAITING)), rig.send("t", "m"));
    assert_eq!([summary(&first).1, summary(&second).1], [[0], [0]]);
    assert_eq!(rig.drain_ids("g", "t").await, ["m"]);
}

#[tokio::test]
async fn a_reset_reaches_a_waiting_pull_and_outlasts_stale_commits() {
    let rig = rig_with(3).await;
    let client = Client::join(&rig, 1).await;
    client.pull(0).await;
    let fields = [("timestamp", "-1"), ("isForce", "true"), ("offset", "1")];
    let reset = command(request::INVOKE_BROKER_TO_RESET_OFFSET, &fields);
    let (moved, _) = tokio::join!(client.call(pull(3, WAITING)), rig.ok(reset));
    assert_eq!(summary(&moved), (PULL_OFFSET_MOVED, vec![], 1));
    client.commit_oneway("3").await;
    assert_eq!(client.pull(client.position().await).await, (SUCCESS, vec![1, 2], 3));
    client.commit("3").await;
    assert_eq!(client.position().await, 3);
}

#[tokio::test]
async fn an_offset_of_the_first_release_counts_until_the_next_commit() {
    let rig = rig_with(3).await;
    let core = rig.broker.core();
    let ids = [
        core.state.catalog().group("g").unwrap().id,
        core.state.catalog().topic("t").unwrap().id,
        0,
    ];
    let mut batch = Batch::new();
    batch.put(Keyspace::Offset, ids.map(u32::to_be_bytes).as_flattened(), &1u64.to_be_bytes());
    core.state.store().submit(batch).await.unwrap();
    let rig = rig.reopen();
    let client = Client::join(&rig, 1).await;
    assert_eq!(client.position().await, 1);
    client.commit("2").await;
    assert_eq!(client.position().await, 2);
}

#[tokio::test]
async fn deleting_a_topic_ends_its_waiting_pulls() {
    let rig = rig_with(3).await;
    let client = Client::join(&rig, 1).await;
    client.pull(0).await;
    let delete = command(request::DELETE_TOPIC_IN_BROKER, &[]);
    let (ended, _) = tokio::join!(client.call(pull(3, WAITING)), rig.ok(delete));
    assert_eq!(ended.code, TOPIC_NOT_EXIST);
}

#[tokio::test]
async fn a_consumer_whose_group_is_yet_to_be_created_starts_at_the_first_message() {
    let rig = rig_with(3).await;
    let query = command(request::QUERY_CONSUMER_OFFSET, &[("consumerGroup", "later")]);
    assert_eq!(Client::join(&rig, 1).await.ok(query).await.ext.get("offset"), Some("0"));
}

#[tokio::test]
async fn a_dead_letter_from_the_retry_topic_is_redriven_to_its_first_topic() {
    let rig = rig_with(1).await;
    let client = Client::join(&rig, 1).await;
    for (topic, level) in [("t", "1"), ("%RETRY%g", "-1")] {
        let position = messages(&client.ok(pull(0, &[("topic", topic)])).await)[0].physical_offset;
        let fields = [("offset", &*position.to_string()), ("delayLevel", level)];
        client.ok(command(request::CONSUMER_SEND_MSG_BACK, &fields)).await;
        rig.clock.advance(2_000);
        rig.broker.deliver_due().await.unwrap();
    }
    rig.ok(command(own::REDRIVE_DEAD_LETTERS, &[])).await;
    let again = messages(&client.ok(pull(1, &[])).await).remove(0);
    assert_eq!((again.topic.as_str(), again.reconsume_times), ("t", 0));
}

#[tokio::test]
async fn only_a_seek_repeats_committed_messages() {
    let rig = rig_with(3).await;
    let push = Client::join(&rig, 1).await;
    push.commit("1").await;
    assert_eq!(push.pull(3).await, (PULL_OFFSET_MOVED, vec![], 1), "it may not skip either");
    push.commit("3").await;
    assert_eq!(push.pull(0).await, (PULL_RETRY_IMMEDIATELY, vec![], 3));
    let lite = Client::join_as(&rig, 2, "CONSUME_ACTIVELY", "CLUSTERING").await;
    assert_eq!(lite.pull(1).await, (SUCCESS, vec![1, 2], 3));
    lite.commit("2").await;
    assert_eq!(lite.position().await, 2);
}

#[tokio::test]
async fn retries_follow_their_group_to_leases() {
    let rig = rig_with(1).await;
    let client = Client::join(&rig, 1).await;
    let retries = || client.call(pull(0, &[("topic", "%RETRY%g")]));
    assert_eq!(retries().await.code, PULL_NOT_FOUND);
    let position = messages(&client.ok(pull(0, &[])).await)[0].physical_offset.to_string();
    let fields = [("offset", position.as_str()), ("delayLevel", "1")];
    client.ok(command(request::CONSUMER_SEND_MSG_BACK, &fields)).await;
    client.commit("1").await;
    rig.clock.advance(2_000);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    assert_eq!(messages(&retries().await)[0].reconsume_times, 1);
    assert!(rig.drain_ids("g", "t").await.is_empty());
    assert_eq!(rig.broker.move_stranded_retries().await.unwrap(), 0, "the client still reads them");
    client.leave().await;
    assert_eq!(rig.broker.move_stranded_retries().await.unwrap(), 1);
    drop(client);
    let rig = rig.reopen();
    assert_eq!(rig.drain_ids("g", "t").await, ["m0"]);
    assert_eq!(rig.broker.move_stranded_retries().await.unwrap(), 0);
    rig.group("other").await;
    assert_eq!(rig.drain_ids("other", "t").await, ["m0"], "without the copy");
}

#[tokio::test]
async fn a_first_send_creates_the_queues_that_the_route_promised() {
    let rig = Rig::with(|config| {
        (config.auto_create_topic_enable, config.route_uncreated_topics) = (true, true);
    });
    rig.group("g").await;
    let client = Client::join(&rig, 1).await;
    let default = command(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "TBW102")]);
    assert_eq!(client.json(default.clone()).await["queueDatas"][0]["perm"], 7);
    assert_eq!(Rig::new().call(default).await.code, TOPIC_NOT_EXIST);
    assert_eq!(client.position().await, 0);
    let mut send = Rig::send_command("t", "m", None, "m");
    send.ext.set("e", "7");
    let waiting = pull(0, &[WAITING, &[("queueId", "7")]].concat());
    let (answer, _) = tokio::join!(client.call(waiting), client.ok(send));
    assert_eq!(summary(&answer), (SUCCESS, vec![0], 1));
}

#[tokio::test]
async fn members_are_notified_of_changes_only() {
    let rig = rig_with(0).await;
    let first = Client::join(&rig, 1).await;
    Client::join(&rig, 2).await;
    Client::join(&rig, 2).await.leave().await;
    let mut inbox = first.inbox.into_inner();
    let codes: Vec<_> = std::iter::from_fn(|| Some(inbox.try_recv().ok()?.code)).collect();
    assert_eq!(codes, [request::NOTIFY_CONSUMER_IDS_CHANGED; 3], "two joined and one left");
}

#[tokio::test]
async fn heartbeats_with_ordinals_and_quoted_numbers_set_the_filter() {
    let rig = rig_with(1).await;
    rig.send_tagged("t", "tagged", "a").await;
    let wanted = json!({"topic": "t", "subString": "a", "codeSet": ["97"], "subVersion": "7"});
    let consumer = json!({
        "groupName": "g", "consumeType": 1, "messageModel": 1, "subscriptionDataSet": [wanted],
    });
    let beat = json!({"clientID": "c", "consumerDataSet": [consumer]});
    rig.ok(with_json(request::HEART_BEAT, &beat)).await;
    assert_eq!(summary(&rig.call(pull(0, &[("subVersion", "7")])).await), (SUCCESS, vec![1], 2));
}

#[tokio::test]
async fn custom_delay_levels_time_sends_and_retries() {
    const HOUR_MS: i64 = 3_600_000;
    let rig = Rig::with(|config| {
        config.auto_create_topic_enable = true;
        // The third level is beyond `timerMaxDelaySec`.
        config.message_delay_level = "1h 2h 4d".into();
    });
    rig.group("g").await;
    let client = Client::join(&rig, 1).await;
    let mut send = Rig::send_command("t", "m", None, "m");
    send.ext.set("e", "0");
    send.ext.set("i", "DELAY\u{1}1");
    client.ok(send).await;
    let comes_after = async |hours: i64| {
        rig.clock.advance(hours * HOUR_MS - 5_000);
        assert_eq!(rig.broker.deliver_due().await.unwrap(), 0, "before {hours} h");
        rig.clock.advance(10_000);
        assert_eq!(rig.broker.deliver_due().await.unwrap(), 1, "after {hours} h");
    };
    comes_after(1).await;
    let position = messages(&client.ok(pull(0, &[])).await)[0].physical_offset.to_string();
    for (level, hours) in [("2", 2), ("0", 96), ("18", 96)] {
        let fields = [("offset", position.as_str()), ("delayLevel", level)];
        client.ok(command(request::CONSUMER_SEND_MSG_BACK, &fields)).await;
        comes_after(hours).await;
    }
}

#[tokio::test]
async fn a_second_filter_is_refused_until_the_first_has_left() {
    let rig = rig_with(0).await;
    rig.send_tagged("t", "m", "a").await;
    let [old, alike, new] = [1, 2, 3].map(|connection| Client::connect(&rig, connection));
    for (client, id, tags) in [(&old, "c1", "a||b"), (&alike, "c2", "b || a"), (&new, "c3", "b")] {
        client.heartbeat(id, "CONSUME_PASSIVELY", "CLUSTERING", tags).await;
    }
    let refused = new.call(pull(0, &[])).await;
    assert!(refused.remark.unwrap().contains("with the filter a||b"));
    assert_eq!(alike.pull(0).await, (SUCCESS, vec![0], 1));
    old.leave().await;
    alike.leave().await;
    rig.send_tagged("t", "n", "b").await;
    assert_eq!(new.pull(1).await, (SUCCESS, vec![1], 2));
}

#[tokio::test]
async fn a_skip_without_a_commit_ends_when_a_wider_filter_finishes_the_message() {
    for is_popped in [false, true] {
        let rig = rig_with(0).await;
        rig.send_tagged("t", "wanted", "a").await;
        rig.send_tagged("t", "passed", "b").await;
        let narrow = Client::connect(&rig, 1);
        narrow.heartbeat("c1", "CONSUME_PASSIVELY", "CLUSTERING", "a").await;
        assert_eq!(narrow.pull(0).await, (SUCCESS, vec![0], 2));
        narrow.leave().await;
        drop(narrow);
        if is_popped {
            // The claim of the pull ends.
            rig.clock.advance(600_000);
            assert_eq!(rig.drain_in_order("g", "t").await, ["wanted", "passed"]);
        } else {
            let wide = Client::join(&rig, 2).await;
            assert_eq!(wide.pull(0).await, (SUCCESS, vec![0, 1], 2));
            wide.commit("2").await;
        }
        assert_eq!(crate::jobs::end_in(&rig, "t", "passed").await, "finished");
        let rig = rig.reopen();
        assert_eq!(crate::jobs::end_in(&rig, "t", "passed").await, "finished");
    }
}

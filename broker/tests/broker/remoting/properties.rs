//! Remoting clients see the properties and counts that Apache's broker gives a message.

use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{SendMessageResponseHeader, SubscriptionGroupConfig};

use super::{Client, command, messages, pull, rig_with, send};
use crate::support::Rig;
use crate::transactions::{COMMIT, end};

/// Returns all messages in queue 0 of a topic, as a tool reads them.
pub(super) async fn stored(client: &Client, topic: &str) -> Vec<StoredMessage> {
    let fields = [("consumerGroup", "TOOLS_CONSUMER"), ("sysFlag", "4"), ("topic", topic)];
    messages(&client.ok(pull(0, &fields)).await)
}

#[track_caller]
pub(super) fn assert_has(message: &StoredMessage, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        assert_eq!(properties::get(&message.properties, name), Some(*value), "{name}");
    }
}

pub(super) async fn pass(rig: &Rig, seconds: i64) -> usize {
    rig.clock.advance(seconds * 1_000);
    rig.broker.deliver_due().await.unwrap()
}

#[tokio::test]
async fn a_message_names_its_cluster_and_region_once() {
    let rig = rig_with(0).await;
    let client = Client::join(&rig, 1).await;
    client.ok(send("t", &[("CLUSTER", "elsewhere")], &[])).await;
    let full = "x".repeat(32_740);
    client.ok(send("t", &[("full", &full)], &[])).await;
    let all = stored(&client, "t").await;
    let added =
        [("CLUSTER", "DefaultCluster"), ("MSG_REGION", "DefaultRegion"), ("TRACE_ON", "true")];
    assert_has(&all[0], &added);
    assert_eq!(properties::iter(&all[0].properties).count(), 4);
    assert_has(&all[1], &[("full", &full)]);
}

#[tokio::test]
async fn a_delayed_message_keeps_its_delay_and_a_timer_runs_only_when_set() {
    let rig = rig_with(0).await;
    let client = Client::join(&rig, 1).await;
    client.ok(send("t", &[("DELAY", "2")], &[])).await;
    client.ok(send("t", &[("TIMER_DELAY_SEC", "6")], &[])).await;
    assert_eq!(pass(&rig, 6).await, 2);
    let all = stored(&client, "t").await;
    assert_has(&all[0], &[("DELAY", "2"), ("REAL_TOPIC", "t"), ("REAL_QID", "0")]);
    let mut timed = all[1].properties.clone();
    assert_eq!(properties::get(&timed, "TIMER_DELAY_SEC").unwrap().parse(), Ok(6));

    client.ok(send("t", &[], &[("i", &timed)])).await;
    assert_eq!(stored(&client, "t").await.len(), 3, "passed on as received");
    properties::set(&mut timed, "TIMER_DELAY_SEC", "6");
    client.ok(send("t", &[], &[("i", &timed)])).await;
    assert_eq!((pass(&rig, 5).await, pass(&rig, 1).await), (0, 1));
}

#[tokio::test]
async fn retries_and_dead_letters_name_their_origin_and_count_every_failure() {
    let rig = rig_with(0).await;
    let client = Client::join(&rig, 1).await;
    let ids = [rig.send("t", "a").await.msg_id, rig.send("t", "b").await.msg_id];
    let fail = async |message: &StoredMessage, level: &str| {
        let position = message.physical_offset.to_string();
        let fields = [("offset", &*position), ("delayLevel", level), ("maxReconsumeTimes", "1")];
        client.ok(command(request::CONSUMER_SEND_MSG_BACK, &fields)).await;
    };
    let first = messages(&client.ok(pull(0, &[])).await);
    fail(&first[0], "-1").await;
    fail(&first[1], "0").await;
    assert_eq!((pass(&rig, 9).await, pass(&rig, 1).await), (0, 1));
    let retry = messages(&client.ok(pull(0, &[("topic", "%RETRY%g")])).await).remove(0);
    assert_has(&retry, &[("DELAY", "3"), ("REAL_TOPIC", "%RETRY%g"), ("REAL_QID", "0")]);
    assert_has(&retry, &[("RETRY_TOPIC", "t"), ("ORIGIN_MESSAGE_ID", &ids[1]), ("WAIT", "false")]);
    fail(&retry, "0").await;

    let dead = stored(&client, "%DLQ%g").await;
    assert_eq!(dead.iter().map(|one| one.reconsume_times).collect::<Vec<_>>(), [1, 2]);
    for (letter, id) in dead.iter().zip(&ids) {
        assert_has(letter, &[("RETRY_TOPIC", "t"), ("ORIGIN_MESSAGE_ID", id)]);
    }
    assert_has(&dead[1], &[("DELAY", "0")]);
}

#[tokio::test]
async fn a_dead_letter_of_a_popping_group_can_be_found_by_its_origin() {
    let rig = rig_with(0).await;
    let group = SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() };
    rig.group_with(SubscriptionGroupConfig { retry_max_times: 2, ..group }).await;
    let id = rig.send("t", "m").await.msg_id;
    for expected in [1, 1, 1, 0] {
        assert_eq!(rig.pop("g", "t", 1, 1_000).await.len(), expected);
        rig.clock.advance(3_600_000);
    }
    let dead = stored(&Client::join(&rig, 1).await, "%DLQ%g").await.remove(0);
    assert_has(&dead, &[("RETRY_TOPIC", "t"), ("ORIGIN_MESSAGE_ID", &id)]);
    assert_eq!(dead.reconsume_times, 3);
}

#[tokio::test]
async fn a_transaction_shows_its_id_and_its_checks() {
    let rig = rig_with(0).await;
    let client = Client::join(&rig, 1).await;
    let half = send("t", &[("TRAN_MSG", "true"), ("PGROUP", "p")], &[("f", "4")]);
    let sent: SendMessageResponseHeader = client.ok(half).await.header().unwrap();
    let expected = [("__transactionId__", "m"), ("REAL_TOPIC", "t"), ("REAL_QID", "0")];
    for times in ["1", "2"] {
        rig.clock.advance(60_000);
        assert_eq!(rig.broker.check_transactions().await.unwrap(), 1);
        let mut inbox = client.inbox.lock().await;
        let mut calls = std::iter::from_fn(|| inbox.try_recv().ok());
        let check = calls.find(|call| call.code == request::CHECK_TRANSACTION_STATE).unwrap();
        assert_has(&messages(&check)[0], &expected);
        assert_has(&messages(&check)[0], &[("TRANSACTION_CHECK_TIMES", times), ("WAIT", "false")]);
        assert_eq!(messages(&check)[0].sys_flag, 0);
    }
    client.ok(end(&sent, COMMIT)).await;
    assert_has(&stored(&client, "t").await[0], &expected[..1]);
}

#[tokio::test]
async fn an_old_client_can_send_back_a_transactional_message() {
    let rig = rig_with(0).await;
    let client = Client::join(&rig, 1).await;
    let pairs = [("TRAN_MSG", "true"), ("DELAY", "3"), ("RETRY_TOPIC", "t")];
    for earlier in ["1", "3"] {
        client.ok(send("%RETRY%g", &pairs, &[("f", "4"), ("j", earlier), ("l", "2")])).await;
    }
    assert!(rig.broker.core().append.open_halves().is_empty());
    let dead = stored(&client, "%DLQ%g").await.remove(0);
    assert_eq!((dead.reconsume_times, dead.sys_flag & sys_flag::TRANSACTION), (3, 0));
    assert_eq!(pass(&rig, 10).await, 1);
    assert_eq!(stored(&client, "%RETRY%g").await[0].reconsume_times, 1);
}

#[tokio::test]
async fn a_dead_letter_that_was_once_delayed_elsewhere_returns_to_its_consumers_topic() {
    let rig = rig_with(1).await;
    let client = Client::join(&rig, 1).await;
    client.pull(0).await;
    let earlier = [("REAL_TOPIC", "elsewhere"), ("TIMER_DELIVER_MS", "1"), ("TIMER_OUT_MS", "1")];
    let pairs = [&earlier[..], &[("DELAY", "3"), ("RETRY_TOPIC", "t")]].concat();
    client.ok(send("%RETRY%g", &pairs, &[("j", "17")])).await;
    rig.ok(command(own::REDRIVE_DEAD_LETTERS, &[])).await;
    assert_eq!(client.pull(1).await.1, [1]);
}

#[tokio::test]
async fn a_missing_feature_is_named_at_the_send() {
    let rig = rig_with(0).await;
    let client = Client::join(&rig, 1).await;
    for (name, feature) in [
        ("INNER_MULTI_DISPATCH", "light message queues"),
        ("__LITE_TOPIC", "lite topics"),
        ("_SYS_MSG_PRIORITY_", "priorities"),
    ] {
        let answer = client.call(send("t", &[(name, "1")], &[])).await;
        assert_eq!(answer.code, response::MESSAGE_ILLEGAL);
        assert!(answer.remark.unwrap().contains(feature));
        client.ok(send("t", &[("about", name)], &[])).await;
    }
    assert_eq!(stored(&client, "t").await.len(), 3);
}

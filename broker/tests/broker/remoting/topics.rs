//! Routes, limits and addresses as remoting clients know them from Apache's servers.

use serde_json::{Value, json};
use waybill_protocol::message::{BatchItem, encode_batch};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, CreateTopicRequestHeader};

use super::{Client, command, rig_with, send, with_json};
use crate::support::{Rig, START_MS};

fn route(topic: &str) -> Command {
    command(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", topic)])
}

async fn write_queues(client: &Client, topic: &str) -> u64 {
    client.json(route(topic)).await["queueDatas"][0]["writeQueueNums"].as_u64().unwrap()
}

fn batch(count: usize) -> Command {
    let items = vec![BatchItem { body: "x".into(), ..BatchItem::default() }; count];
    let request = send("t", &[], &[]).with_body(encode_batch(&items).unwrap());
    Command { code: request::SEND_BATCH_MESSAGE, ..request }
}

fn update_topic(header: &CreateTopicRequestHeader) -> Command {
    Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(header)
}

/// The cases of `every_request`. Returns false if the code has none.
pub(super) async fn case(rig: &Rig, code: i32) -> bool {
    let core = rig.broker.core();
    match code {
        request::DELETE_TOPIC_IN_BROKER_LIST => {
            let blank = rig.call(with_json(code, &json!({"topicList": ["t", " "]}))).await;
            assert_eq!(blank.code, response::INVALID_PARAMETER);
            assert!(core.state.catalog().topic("t").is_some());
            rig.ok(with_json(code, &json!({"topicList": ["absent", "t"]}))).await;
            assert!(core.state.catalog().topic("t").is_none());
        }
        request::DELETE_SUBSCRIPTION_GROUP_LIST => {
            let body = json!({"groupNameList": ["absent", "g"], "cleanOffset": true});
            rig.ok(with_json(code, &body)).await;
            assert!(core.state.catalog().group("g").is_none());
        }
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => create_groups(rig).await,
        own::REPORT_WRONG_KEYS => super::traps::report_wrong_keys(rig).await,
        request::CLONE_GROUP_OFFSET => super::offsets::clone_case(rig).await,
        request::QUERY_CONSUME_TIME_SPAN => {
            rig.topic("t", 2).await;
            rig.clock.advance(700);
            rig.ok(send("t", &[], &[])).await;
            let spans = Client::join(rig, 2).await.json(command(code, &[])).await;
            let times = |queue: usize| {
                ["minTimeStamp", "maxTimeStamp", "consumeTimeStamp", "delayTime"]
                    .map(|name| spans["consumeTimeSpanSet"][queue][name].as_i64().unwrap())
            };
            assert_eq!(times(0), [START_MS, START_MS + 700, START_MS, 700]);
            assert_eq!(times(1), [-1, -1, -1, 0]);
        }
        _ => return false,
    }
    true
}

async fn create_groups(rig: &Rig) {
    let list = |second: Value| {
        let groups = json!([{"groupName": "new", "retryMaxTimes": 3}, second]);
        let code = request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST;
        with_json(code, &json!({ "groupConfigList": groups }))
    };
    let retries =
        |name| Some(rig.broker.core().state.catalog().group(name)?.config.retry_max_times);
    for wrong in [
        json!({"groupName": "new"}),
        json!({"groupName": "a b"}),
        json!({"groupName": "g", "attributes": {"+waybill.slots": "some"}}),
    ] {
        assert_eq!(rig.call(list(wrong)).await.code, response::INVALID_PARAMETER);
        assert_eq!(retries("new"), None);
    }
    // Apache's users write the largest number for "no limit".
    rig.ok(list(json!({"groupName": "g", "retryMaxTimes": i32::MAX}))).await;
    assert_eq!([retries("new"), retries("g")], [Some(3), Some(i32::MAX)]);
    rig.clock.advance(3 * 3_600_000);
    assert_eq!(rig.drain_ids("g", "t").await, ["m000", "m001", "m002"]);
}

#[tokio::test]
async fn a_producer_creates_a_topic_that_had_no_route_with_its_own_queue_count() {
    let rig = Rig::with(|config| config.auto_create_topic_enable = true);
    let client = Client::join(&rig, 1).await;
    let config = command(request::GET_TOPIC_CONFIG, &[("lo", "true")]);
    let commit = command(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", "0")]);
    let stats = command(request::GET_TOPIC_STATS_INFO, &[]);
    for lookup in [route("t"), config, stats, super::pull(0, &[]), commit] {
        assert_eq!(client.call(lookup).await.code, response::TOPIC_NOT_EXIST);
    }
    assert_eq!(write_queues(&client, "TBW102").await, 8);
    rig.ok(route("t")).await;
    client.ok(send("t", &[], &[("d", "1")])).await;
    assert_eq!(write_queues(&client, "t").await, 1);

    // A sidecar still has the route with 8 queues.
    let by_sidecar = || send("t", &[], &[("d", "1024"), ("e", "7")]);
    assert_eq!(rig.ok(by_sidecar()).await.ext.get("queueId"), Some("0"));
    let beyond = client.call(send("t", &[], &[("e", "3")])).await;
    assert_eq!(beyond.code, response::INVALID_PARAMETER);
    rig.clock.advance(60_000);
    assert_eq!(rig.call(by_sidecar()).await.code, response::INVALID_PARAMETER);

    client.ok(command(request::DELETE_TOPIC_IN_BROKER, &[])).await;
    assert_eq!(client.call(route("t")).await.code, response::TOPIC_NOT_EXIST);
}

#[tokio::test]
async fn uncreated_topics_have_routes_on_request() {
    let rig = Rig::with(|config| {
        (config.auto_create_topic_enable, config.route_uncreated_topics) = (true, true);
    });
    let client = Client::join(&rig, 1).await;
    assert_eq!(write_queues(&client, "t").await, 8);
    client.ok(send("t", &[], &[("e", "7")])).await;
    assert_eq!(write_queues(&client, "t").await, 8);
}

#[tokio::test]
async fn system_topics_accept_messages_without_auto_creation() {
    let rig = Rig::new();
    let client = Client::join(&rig, 1).await;
    for (topic, queues) in [("BenchmarkTest", 1_024), ("broker-a", 1), ("DefaultCluster", 1)] {
        assert_eq!(write_queues(&client, topic).await, queues);
        client.ok(send(topic, &[], &[("e", &(queues - 1).to_string())])).await;
    }
    for topic in ["SCHEDULE_TOPIC_XXXX", "t"] {
        assert_eq!(client.call(send(topic, &[], &[])).await.code, response::TOPIC_NOT_EXIST);
    }
}

#[tokio::test]
async fn only_bytes_limit_a_batch() {
    let rig = rig_with(0).await;
    let attributes = Some("+queue.type=BatchCQ".to_owned());
    let header = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 1) };
    rig.ok(update_topic(&header)).await;
    let client = Client::join(&rig, 1).await;
    let answer = client.ok(batch(14_000)).await;
    assert_eq!(answer.ext.get("msgId").unwrap().split(',').count(), 14_000);
    // The payloads alone would fit into this broker's small segments, but not with their entries.
    assert_eq!(client.call(batch(140_000)).await.code, response::MESSAGE_ILLEGAL);
    drop(client);
    assert_eq!(rig.reopen().broker.core().receive.bounds("t", 0).unwrap(), (0, 14_000));
}

#[tokio::test]
async fn a_topic_without_write_queues_drains() {
    let rig = rig_with(1).await;
    let client = Client::join(&rig, 1).await;
    client.ok(send("t", &[("DELAY", "1")], &[])).await;
    let header = CreateTopicRequestHeader::new("t", 1);
    client.ok(update_topic(&CreateTopicRequestHeader { write_queue_nums: 0, ..header })).await;
    assert_eq!(write_queues(&client, "t").await, 0);
    assert_eq!(client.call(send("t", &[], &[("e", "-1")])).await.code, response::NO_PERMISSION);
    rig.clock.advance(1_000);
    rig.broker.deliver_due().await.unwrap();
    assert_eq!(client.pull(0).await.1, [0, 1]);
}

#[tokio::test]
async fn a_tool_changes_the_address_in_routes_and_ids() {
    let update =
        |lines: &'static str| Command::request(request::UPDATE_BROKER_CONFIG).with_body(lines);
    let rig = rig_with(0).await;
    let before = rig.send("t", "before").await.msg_id;
    rig.ok(update("listenPort=20480\nbrokerIP1=192.0.2.1\nbrokerPermission=6")).await;
    let rig = rig.reopen();
    let found = Client::join(&rig, 1).await.json(route("t")).await;
    assert_eq!(found["brokerDatas"][0]["brokerAddrs"]["0"], "192.0.2.1:20480");
    let after = rig.send("t", "after").await.msg_id;
    assert!(after.starts_with("C000020100005000"), "{after}");
    for (id, key) in [(before, "before"), (after, "after")] {
        let found = rig.ok(command(own::DESCRIBE_MESSAGE, &[("messageId", &id)])).await;
        assert!(String::from_utf8_lossy(&found.body).contains(key), "{found:?}");
    }
    rig.ok(update("enablePropertyFilter=true\ntimerWheelEnable=true\n")).await;
    for wrong in [
        "brokerIP1=a b",
        "listenPort=1\nannouncedPort=2",
        "listenPort=70000",
        "enablePropertyFilter=false",
    ] {
        assert_eq!(rig.call(update(wrong)).await.code, response::INVALID_PARAMETER, "{wrong}");
    }
    rig.ok(update("listenPort=10911")).await;
    assert_eq!(rig.broker.announced_address(), "192.0.2.1:10911");
}

#[tokio::test]
async fn a_topics_flag_and_filter_type_show_in_routes_and_messages() {
    let rig = rig_with(1).await;
    let client = Client::join(&rig, 1).await;
    let (topic_sys_flag, topic_filter_type) = (Some(1), "MULTI_TAG".to_owned());
    let plain = CreateTopicRequestHeader::new("t", 1);
    let header = CreateTopicRequestHeader { topic_sys_flag, topic_filter_type, ..plain };
    client.ok(update_topic(&header)).await;
    assert_eq!(client.json(route("t")).await["queueDatas"][0]["topicSysFlag"], 1);
    assert_eq!(super::properties::stored(&client, "t").await[0].sys_flag, 2);
}

#[tokio::test]
async fn a_retry_topic_has_a_route_once_its_group_exists() {
    let rig = Rig::with(|config| config.auto_create_subscription_group = true);
    let tool = Client::connect(&rig, 1);
    let missing = tool.call(route("%RETRY%g")).await;
    assert_eq!(missing.code, response::TOPIC_NOT_EXIST);
    assert!(missing.remark.unwrap().contains("waybill group list"));
    Client::join(&rig, 2).await;
    assert_eq!(write_queues(&tool, "%RETRY%g").await, 1);
}

#[tokio::test]
async fn a_batch_reports_its_own_id() {
    let rig = rig_with(0).await;
    let answer = Client::join(&rig, 1).await.ok(batch(2)).await;
    assert_eq!(answer.ext.get("transactionId"), Some("m"));
}

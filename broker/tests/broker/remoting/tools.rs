//! The requests of mqadmin, the dashboard and the exporter.

use futures::future::join_all;
use serde_json::{Value, json};
use waybill_broker::BrokerConfig;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, Language};

use super::{command, rig_with, with_json};
use crate::support::Rig;

fn from_tool(code: i32, fields: &[(&str, &str)]) -> Command {
    Command { language: Language::Java, ..command(code, fields) }
}

pub(super) async fn text(rig: &Rig, code: i32, fields: &[(&str, &str)]) -> String {
    String::from_utf8(rig.ok(from_tool(code, fields)).await.body.to_vec()).unwrap()
}

pub(super) async fn get(rig: &Rig, code: i32, fields: &[(&str, &str)]) -> Value {
    serde_json::from_str(&text(rig, code, fields).await).unwrap()
}

async fn stats(rig: &Rig, name: &str, key: &str) -> Value {
    get(rig, request::VIEW_BROKER_STATS_DATA, &[("statsName", name), ("statsKey", key)]).await
}

async fn sample_after(rig: &Rig, seconds: i64) {
    rig.clock.advance(seconds * 1_000);
    rig.broker.sample_rates().await;
}

fn update(lines: &'static str) -> Command {
    Command::request(request::UPDATE_BROKER_CONFIG).with_body(lines)
}

/// The cases of `every_request`. Returns false if the code has none.
pub(super) async fn case(rig: &Rig, code: i32) -> bool {
    match code {
        request::GET_BROKER_RUNTIME_INFO => {
            sample_after(rig, 10).await;
            let table = &get(rig, code, &[]).await["table"];
            assert_eq!(table["putTps"], "0.300 0.300 0.300");
            assert_eq!(table["msgGetTotalTodayNow"], "3");
        }
        request::VIEW_BROKER_STATS_DATA => {
            sample_after(rig, 10).await;
            assert_eq!(stats(rig, "GROUP_GET_NUMS", "t@g").await["statsMinute"]["sum"], 3);
        }
        request::GET_BROKER_CONSUME_STATS => {
            assert!(text(rig, code, &[]).await.contains(r#""totalDiff":3,"totalInflightDiff":3"#));
        }
        request::GET_BROKER_CONFIG | request::UPDATE_BROKER_CONFIG => {
            rig.ok(update("fileReservedTime=48\n")).await;
            let all = text(rig, request::GET_BROKER_CONFIG, &[]).await;
            assert!(all.contains("\nfileReservedTime=48\n"), "{all}");
        }
        request::WIPE_WRITE_PERM_OF_BROKER | request::ADD_WRITE_PERM_OF_BROKER => {
            let mistyped = rig.call(command(code, &[("brokerName", "brokr-a")])).await;
            assert_eq!(mistyped.code, response::BROKER_NOT_EXIST);
            for (code, perm) in
                [(request::WIPE_WRITE_PERM_OF_BROKER, 4), (request::ADD_WRITE_PERM_OF_BROKER, 6)]
            {
                rig.ok(command(code, &[("brokerName", "broker-a")])).await;
                let route = get(rig, request::GET_ROUTEINFO_BY_TOPIC, &[]).await;
                assert_eq!(route["queueDatas"][0]["perm"], perm);
                rig.send("t", "by an older route").await;
            }
        }
        request::PUT_KV_CONFIG..=request::DELETE_KV_CONFIG | request::GET_KVLIST_BY_NAMESPACE => {
            let fields = [("namespace", "n"), ("key", "k"), ("value", "v")];
            let call = |code| rig.call(command(code, &fields));
            call(request::PUT_KV_CONFIG).await;
            assert_eq!(call(request::GET_KV_CONFIG).await.ext.get("value"), Some("v"));
            assert_eq!(call(request::GET_KVLIST_BY_NAMESPACE).await.body, r#"{"table":{"k":"v"}}"#);
            call(request::DELETE_KV_CONFIG).await;
            assert_eq!(call(request::GET_KV_CONFIG).await.code, response::QUERY_NOT_FOUND);
        }
        request::UPDATE_AND_CREATE_TOPIC_LIST => {
            for (kind, expected, topics) in
                [("FIOF", response::INVALID_PARAMETER, 0), ("FIFO", 0, 2)]
            {
                let second = json!({"topicName": "b", "attributes": {"+message.type": kind}});
                let list = json!({"topicConfigList": [{"topicName": "a"}, second]});
                assert_eq!(rig.call(with_json(code, &list)).await.code, expected);
                let found = ["a", "b"].map(|name| rig.broker.core().state.catalog().topic(name));
                assert_eq!(found.iter().flatten().count(), topics);
            }
        }
        request::AUTH_CREATE_USER..=request::AUTH_DELETE_USER
        | request::AUTH_CREATE_ACL..=request::AUTH_DELETE_ACL
        | own::GET_MANAGED_USERS => super::users::case(code).await,
        request::AUTH_GET_USER => shows_users(&rig_with_users()).await,
        request::AUTH_GET_ACL => shows_permissions(&rig_with_users()).await,
        request::AUTH_LIST_USER | request::AUTH_LIST_ACL => {
            assert_eq!(text(rig, code, &[]).await, "[]", "authentication is off");
        }
        _ => return super::topics::case(rig, code).await,
    }
    true
}

/// Requests to it need no signature, because only the listener checks them.
pub(super) fn rig_with_users() -> Rig {
    let users = json!({"users": [
        {"accessKey": "root", "secretKey": "secret", "superUser": true, "enabled": false},
        {"accessKey": "shop", "secretKey": "secret", "permissions": [
            {"topic": "orders*", "actions": ["PUB", "SUB"]},
            {"group": "audit", "decision": "DENY"},
        ]},
    ]});
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.yaml");
    std::fs::write(&file, users.to_string()).unwrap();
    Rig::with(|config| {
        config.authentication_enabled = true;
        config.users_file_path = file.display().to_string();
    })
}

async fn shows_users(rig: &Rig) {
    let (one, all) = (request::AUTH_GET_USER, request::AUTH_LIST_USER);
    let root = json!({"username": "root", "userType": "Super", "userStatus": "disable"});
    let shop = json!({"username": "shop", "userType": "Normal", "userStatus": "enable"});
    assert_eq!(get(rig, all, &[]).await, json!([root, shop]));
    assert_eq!(get(rig, all, &[("filter", "ho")]).await, json!([shop]));
    assert_eq!(get(rig, one, &[("username", "shop")]).await, shop);
    assert_eq!(text(rig, one, &[("username", "ho")]).await, "");
}

async fn shows_permissions(rig: &Rig) {
    let (one, all) = (request::AUTH_GET_ACL, request::AUTH_LIST_ACL);
    let topic = json!({"resource": "Topic:orders*", "actions": ["Pub", "Sub"], "sourceIps": [], "decision": "Allow"});
    let group =
        json!({"resource": "Group:audit", "actions": ["Sub"], "sourceIps": [], "decision": "Deny"});
    let policy = json!({"policyType": "Custom", "entries": [topic, group]});
    let shop = json!({"subject": "User:shop", "policies": [policy]});
    assert_eq!(get(rig, all, &[]).await, json!([shop]));
    assert_eq!(text(rig, all, &[("subjectFilter", "User:r")]).await, "[]");
    let found = get(rig, all, &[("subjectFilter", "User:s"), ("resourceFilter", "Group:")]).await;
    assert_eq!(found[0]["policies"][0]["entries"], json!([group]));
    assert_eq!(get(rig, one, &[("subject", "User:shop")]).await, shop);
    assert_eq!(text(rig, one, &[("subject", "User:root")]).await, "");
    let mistyped = rig.call(from_tool(one, &[("subject", "shop")])).await;
    assert_eq!(mistyped.code, response::INVALID_PARAMETER);
}

#[tokio::test]
async fn messages_leave_each_window_in_time() {
    let rig = rig_with(0).await;
    let sums = async || {
        let stats = stats(&rig, "TOPIC_PUT_NUMS", "t").await;
        ["statsMinute", "statsHour", "statsDay"].map(|name| stats[name]["sum"].as_u64().unwrap())
    };
    for _ in 0..40 {
        rig.send("t", "m").await;
        sample_after(&rig, 30).await;
    }
    assert_eq!(sums().await, [2, 40, 40]);
    for (minutes, expected) in [(50, [0, 20, 40]), (10, [0, 0, 40]), (24 * 60, [0, 0, 0])] {
        sample_after(&rig, minutes * 60).await;
        assert_eq!(sums().await, expected, "after {minutes} more minutes");
    }
    rig.ok(command(request::DELETE_TOPIC_IN_BROKER, &[])).await;
    rig.topic("t", 1).await;
    rig.send("t", "m").await;
    sample_after(&rig, 10).await;
    let table = &get(&rig, request::GET_BROKER_RUNTIME_INFO, &[]).await["table"];
    assert_eq!([&table["msgPutTotalTodayMorning"], &table["msgPutTotalTodayNow"]], ["40", "41"]);
}

#[tokio::test]
async fn an_override_lasts_until_the_file_changes_its_key() {
    let hours = |rig: &Rig| rig.broker.effective_config().file_reserved_time;
    let rig = Rig::new();
    rig.ok(update("fileReservedTime=100")).await;
    let rig = rig.reopen();
    assert_eq!(hours(&rig), 100);
    let file = BrokerConfig { trace_topic_enable: true, ..rig.broker.config().clone() };
    rig.broker.reconfigure(&file).unwrap();
    assert_eq!(hours(&rig), 100);
    rig.broker.reconfigure(&BrokerConfig { file_reserved_time: 90, ..file }).unwrap();
    assert_eq!(hours(&rig), 90);
    assert_eq!(hours(&rig.reopen()), 72, "the first file does not revive the override");
}

#[tokio::test]
async fn a_mistyped_setting_changes_nothing() {
    let rig = Rig::new();
    for (lines, reason) in [
        ("traceTopicEnable=true\nfileReserveTime=1", "did you mean fileReservedTime"),
        ("traceTopicEnable=true\nfileReservedTime=0", "1 to 876000"),
        ("fileReservedTime=48h", "fileReservedTime"),
        ("deleteWhen=04", "any time of day"),
        ("brokerName=other", "needs a restart"),
        ("tlsServerMode=disabled", "cannot be set remotely"),
    ] {
        let answer = rig.call(update(lines)).await;
        assert_eq!(answer.code, response::INVALID_PARAMETER, "{lines}");
        assert!(answer.remark.as_ref().unwrap().contains(reason), "{:?}", answer.remark);
        assert_eq!(&*rig.broker.effective_config(), rig.broker.config());
    }
}

#[tokio::test]
async fn another_client_written_in_rust_is_not_taken_for_waybill() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    let fields = [("consumerGroup", "absent"), ("topic", "t"), ("queueId", "0")];
    let own = command(request::QUERY_CONSUMER_OFFSET, &fields);
    let foreign = Command { version: 474, ..own.clone() };
    let java = rig.call(Command { language: Language::Java, ..own.clone() }).await.code;
    assert_eq!(rig.call(foreign).await.code, java);
    assert_ne!(rig.call(own).await.code, java);
}

#[tokio::test]
async fn pages_end_without_a_single_last_entry() {
    let rig = Rig::new();
    join_all(["a", "b", "c", "d", "e"].map(|name| rig.topic(name, 1))).await;
    let page = async |start: &str| {
        let fields = [("topicSeq", start), ("maxTopicNum", "2")];
        let page = get(&rig, request::GET_ALL_TOPIC_CONFIG, &fields).await;
        let names = page["topicConfigTable"].as_object().unwrap().keys();
        (names.cloned().collect::<String>(), page["dataVersion"].clone())
    };
    let (first, version) = page("0").await;
    assert_eq!((first.as_str(), page("2").await), ("ab", ("cde".to_owned(), version.clone())));
    assert_eq!(page("99").await.0, "");
    rig.ok(command(request::DELETE_TOPIC_IN_BROKER, &[("topic", "a")])).await;
    rig.topic("f", 1).await;
    assert_ne!(page("2").await.1, version);
}

#[tokio::test]
async fn tools_find_a_group_of_grpc_consumers() {
    let (rig, _) = Rig::with_messages(1).await;
    let names = get(&rig, request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[]).await;
    assert_eq!(names["topicList"], json!(["t", "%RETRY%g"]));
    text(&rig, request::GET_TOPIC_STATS_INFO, &[("topic", "%RETRY%g")]).await;
    let elsewhere = get(&rig, request::GET_CONSUME_STATS, &[("topic", "elsewhere")]).await;
    assert_eq!(elsewhere["offsetTable"], json!({}));
    let online = get(&rig, request::GET_CONSUMER_CONNECTION_LIST, &[]).await;
    assert_eq!(online["connectionSet"][0]["clientId"], "client-1");
    assert_eq!(online["subscriptionTable"]["t"]["subString"], "*");
}

#[tokio::test]
async fn a_client_does_not_wait_for_a_flood_of_tools() {
    let rig = std::sync::Arc::new(rig_with(1).await);
    let spawn = |code| {
        let rig = std::sync::Arc::clone(&rig);
        tokio::spawn(async move { rig.call(from_tool(code, &[])).await.code })
    };
    let flood: Vec<_> = (0..500).map(|_| spawn(request::GET_BROKER_CONSUME_STATS)).collect();
    assert_eq!(spawn(request::GET_MAX_OFFSET).await.unwrap(), response::SUCCESS);
    let served = join_all(flood.into_iter().filter(|one| one.is_finished())).await;
    assert!(served.into_iter().flatten().filter(|code| *code == response::SUCCESS).count() < 100);
}

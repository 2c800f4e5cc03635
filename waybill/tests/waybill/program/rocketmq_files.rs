//! The files of a RocketMQ cluster: configuration, topics, groups and access rules.

use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use waybill_broker::Peer;
use waybill_protocol::message::sys_flag;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader};

use crate::support::broker::BrokerRig;
use crate::support::process::{Dir, Standalone, run, until};

const TOPICS: &str = r#"{"topicConfigTable": {
    "PAID": {"topicName": "PAID", "perm": 6, "readQueueNums": 3, "writeQueueNums": 3},
    "closed": {"topicName": "closed", "perm": 0, "readQueueNums": 1, "writeQueueNums": 1},
    "prices": {"topicName": "prices", "perm": 6, "readQueueNums": 1, "writeQueueNums": 1,
        "attributes": {"cleanup.policy": "COMPACTION"}},
    "TBW102": {"topicName": "TBW102", "perm": 7, "readQueueNums": 8, "writeQueueNums": 8}}}"#;
const GROUPS: &str =
    r#"{"subscriptionGroupTable": {"billing": {"groupName": "billing", "retryMaxTimes": 5000}}}"#;
const ACL: &str = "accounts:\n  - accessKey: shop\n    secretKey: 00420815\n    admin: true\n";

fn file(dir: &Dir, name: &str, text: &str) -> String {
    dir.file(name, text).display().to_string()
}

/// Returns the report's entry for `name` as text.
fn outcome(report: &Value, name: &str) -> String {
    let outcomes = report["outcomes"].as_array().expect("outcomes");
    outcomes.iter().find(|outcome| outcome["name"] == name).expect(name).to_string()
}

#[test]
fn configuration_files_are_read_as_windows_saves_them() {
    let dir = Dir::new();
    let properties = "\u{feff}# ours\r\nfileReservedTime = 48 \r\ndeleteWhen=04\r\nbrokerId=0\r\n";
    let broker = file(&dir, "broker.conf", properties);
    let proxy = file(&dir, "rmq-proxy.json", r#"{"proxyMode": "CLUSTER", "enableBatchAck": true}"#);
    let waybill =
        Standalone::start(dir.path(), &["--broker-config", &broker, "--sidecar-config", &proxy]);
    let config = waybill.get("/config").replace(' ', "");
    assert!(config.contains(r#""fileReservedTime":48"#), "{config}");
    assert!(config.contains(r#""enableBatchAck":true"#), "{config}");
    for ignored in ["deleteWhen", "brokerId", "proxyMode"] {
        assert!(waybill.log().contains(ignored), "{ignored}: {}", waybill.log());
    }
}

#[test]
fn an_import_can_be_previewed_and_repeated() {
    let dir = Dir::new();
    let (topics, groups) = (file(&dir, "t.json", TOPICS), file(&dir, "g.json", GROUPS));
    let waybill = Standalone::start(dir.path(), &[]);
    let import = ["import", &topics, &groups, "--output", "json"];
    waybill.admin(&[&import[..], &["--dry-run"]].concat()).ok();
    assert!(!waybill.admin(&["topic", "list"]).ok().out.contains("PAID"));

    let first = waybill.admin(&import).json();
    assert_eq!(first["done"], 4, "{first}");
    assert!(outcome(&first, "TBW102").contains("leftOut"));
    assert!(outcome(&first, "prices").contains("COMPACTION"));
    assert!(waybill.admin(&["topic", "list"]).ok().out.contains("PAID"));
    let second = waybill.admin(&import).json();
    assert_eq!(second["unchanged"], 4, "{second}");
    waybill.admin(&["group", "update", "billing", "--consume-timeout", "20m"]).ok();
    let conflict = outcome(&waybill.admin(&import).json(), "billing");
    assert!(conflict.contains("consumeTimeoutMinute is 20, not 15"), "{conflict}");
}

#[test]
fn resources_report_what_they_cannot_express() {
    let dir = Dir::new();
    let (topics, groups) = (file(&dir, "t.json", TOPICS), file(&dir, "g.json", GROUPS));
    let out = dir.path().join("out.yaml").display().to_string();
    let report = run(&["import", &topics, &groups, "--resources", &out, "--output", "json"]).json();
    assert!(outcome(&report, "closed").contains("leftOut"));
    assert!(outcome(&report, "billing").contains("1000 retries"));
    let written = std::fs::read_to_string(&out).expect("resources");
    assert!(written.contains("PAID") && !written.contains("closed"), "{written}");
}

#[test]
fn imported_secrets_stay_exact_and_private() {
    let dir = Dir::new();
    let (acl, users) = (file(&dir, "plain_acl.yml", ACL), file(&dir, "users.yaml", "old"));
    run(&["import", &acl, "--users", &users]).fails(1, &["--update"]);
    run(&["import", &acl, "--users", &users, "--update"]).ok();
    assert!(std::fs::read_to_string(&users).expect("users").contains("\"00420815\""));
    assert_eq!(std::fs::metadata(&users).expect("users").permissions().mode() & 0o777, 0o600);
}

#[test]
fn edited_files_are_read_alike_or_rejected_with_all_errors() {
    let dir = Dir::new();
    let import =
        |text: &str| run(&["import", &file(&dir, "t.json", text), "--resources", "/dev/stdout"]);
    let edited = TOPICS
        .replace(": 3,", ": 3.0, /* was 2 */")
        .replace(": 3}", ": \"3\", \"order\": \"False\",}")
        .replace('\n', " // checked\r\n");
    assert_eq!(import(&edited).ok().out, import(TOPICS).ok().out);
    let wrong = TOPICS.replace(": 3,", ": 3.5,").replace("Nums\": 8}", "Num\": 8}");
    import(&wrong.replace('\n', "")).fails(1, &["PAID, readQueueNums", "mean writeQueueNums"]);
}

#[test]
fn a_backlog_moves_to_another_broker_and_back() {
    let dirs = [Dir::new(), Dir::new()];
    let [old, new] = dirs.each_ref().map(|dir| Standalone::start(dir.path(), &[]));
    let send = |to: &Standalone, body| {
        to.client(&["message", "send", "--topic", "t", "--body", body]).ok()
    };
    let receive = |at: &Standalone| {
        let wording = "message receive --topic t --group g --max 1 --ack --output json";
        at.client(&wording.split(' ').collect::<Vec<_>>()).json()[0]["body"].clone()
    };
    let import = |from: &Standalone, to: &Standalone| {
        to.admin(&["import", "--from", &from.broker, "--output", "json"])
    };
    old.admin(&["topic", "create", "t", "--queues", "1"]).ok();
    for body in ["a", "b", "c"] {
        send(&old, body);
    }
    assert_eq!([receive(&old), receive(&old)], ["a", "b"]);
    new.admin(&["import", "--from", &old.broker, "--dry-run"]).ok();
    assert_eq!(import(&old, &new).json()["done"], 4, "topic, group, messages and position");
    assert_eq!(receive(&new), "c");
    send(&new, "d");
    assert_eq!(import(&old, &new).json()["done"], 0);
    import(&new, &old).ok();
    assert_eq!(receive(&old), "d");

    send(&old, "here");
    send(&new, "there");
    let diverged = import(&old, &new);
    assert!(
        diverged.code == Some(1) && diverged.out.contains("different messages"),
        "{}",
        diverged.out
    );
}

#[test]
fn an_import_keeps_waybills_settings_and_fails_while_messages_are_delayed() {
    let dirs = [Dir::new(), Dir::new()];
    let [old, new] = dirs.each_ref().map(|dir| Standalone::start(dir.path(), &[]));
    let import = |more: &[&str]| new.admin(&[&["import", "--from", &old.broker], more].concat());
    old.admin(&["group", "create", "g", "--slots", "4"]).ok();
    assert!(!import(&[]).ok().out.contains("delayed"));
    assert!(new.admin(&["group", "describe", "g"]).ok().out.contains("slots: 4"));
    old.client(&["message", "send", "--topic", "t", "--body", "x", "--delay", "1h"]).ok();
    for more in [&["--output", "json"], &["--leave", "retries"]] {
        let failed = import(more);
        assert_eq!(failed.code, Some(1), "{}", failed.out);
        assert!(failed.out.contains("still has 1 delayed message"), "{}", failed.out);
    }
    import(&["--leave", "delayed"]).ok();
}

#[test]
fn an_import_fails_while_a_topic_that_it_skips_has_a_backlog() {
    let dirs = [Dir::new(), Dir::new()];
    let [old, new] = dirs.each_ref().map(|dir| Standalone::start(dir.path(), &[]));
    let wide = r#"{"topicConfigTable": {
        "PAID": {"topicName": "PAID", "perm": 6, "readQueueNums": 2000, "writeQueueNums": 8}}}"#;
    let topics = file(&dirs[1], "t.json", wide);
    let import = ["import", &topics, "--from", &old.broker];
    old.admin(&["topic", "create", "PAID"]).ok();
    new.admin(&import).ok();
    old.client(&["message", "send", "--topic", "PAID", "--body", "x"]).ok();
    let failed = new.admin(&import);
    assert_eq!(failed.code, Some(1), "{}", failed.out);
    assert!(failed.out.contains("has 1 unconsumed message"), "{}", failed.out);
    new.admin(&[&import[..], &["--leave", "skipped-topics"]].concat()).ok();
}

#[test]
fn an_import_fails_while_a_group_that_it_skips_has_a_backlog() {
    let dirs = [Dir::new(), Dir::new()];
    let [old, new] = dirs.each_ref().map(|dir| Standalone::start(dir.path(), &[]));
    let tables = r#"{"subscriptionGroupTable": {"LONG": {"groupName": "LONG"}},
        "offsetTable": {"t@LONG": {"0": 0}}}"#;
    let groups = file(&dirs[1], "g.json", &tables.replace("LONG", &"g".repeat(121)));
    let import = ["import", &groups, "--from", &old.broker];
    old.admin(&["topic", "create", "t", "--queues", "1"]).ok();
    new.admin(&import).ok();
    old.client(&["message", "send", "--topic", "t", "--body", "x"]).ok();
    let failed = new.admin(&import);
    assert_eq!(failed.code, Some(1), "{}", failed.out);
    assert!(failed.out.contains("has 1 unfinished message"), "{}", failed.out);
    new.admin(&[&import[..], &["--leave", "skipped-groups"]].concat()).ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_fails_while_a_transaction_is_open() {
    let old = BrokerRig::named("old").await;
    let new = BrokerRig::named("new").await;
    let header = SendMessageRequestHeader {
        producer_group: "p".into(),
        topic: "t".into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: 1,
        sys_flag: sys_flag::TRANSACTION_PREPARED,
        properties: Some("UNIQ_KEY\u{1}half\u{2}".into()),
        ..Default::default()
    };
    let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(vec![7]);
    let answer = old.broker.handle_boxed(&Peer::local(), send).await.expect("a response");
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    let import = ["import", "--from", &old.address, "--broker", &new.address];
    let failed = run(&import);
    assert_eq!(failed.code, Some(1), "{}", failed.out);
    assert!(failed.out.contains("still has 1 open transaction"), "{}", failed.out);
    run(&[&import[..], &["--leave", "transactions"]].concat()).ok();
}

#[test]
fn an_import_copies_dead_letters_once_or_fails() {
    let dirs = [Dir::new(), Dir::new()];
    let [old, new] = dirs.each_ref().map(|dir| Standalone::start(dir.path(), &[]));
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let import = |more: &[&str]| new.admin(&[&["import", "--from", &old.broker], more].concat());
    let letters = |at: &Standalone| at.admin(&words("message dead-letters --group g")).ok().out;
    let receive = words("message receive --topic t --group g --max 1 --output json");
    let fail = |body: &str| {
        old.client(&["message", "send", "--topic", "t", "--body", body]).ok();
        let id = old.client(&receive).json()[0]["messageId"].as_str().expect("an id").to_owned();
        old.admin(&words("lease release --group g")).ok();
        until("a dead letter", || letters(&old).contains(&id));
        id
    };
    old.admin(&words("topic create t --queues 1")).ok();
    old.admin(&words("group create g --retry-max-times 0")).ok();
    let id = fail("failed");
    import(&["--dry-run"]).ok();
    import(&["--leave", "dead-letters"]).ok();
    assert!(!letters(&new).contains(&id));
    import(&[]).ok();
    import(&[]).ok();
    assert_eq!(letters(&new).matches(&id).count(), 1, "{}", letters(&new));
    new.admin(&words("message redrive --group g --all")).ok();
    assert_eq!(new.client(&receive).json()[0]["body"], "failed");

    old.admin(&words("message dismiss --group g --all")).ok();
    import(&[]).ok();
    fail("later");
    let failed = import(&[]);
    assert!(
        failed.code == Some(1) && failed.out.contains("--leave dead-letters"),
        "{}",
        failed.out
    );
}

#[test]
fn keys_that_ask_for_replicas_are_refused() {
    let dir = Dir::new();
    let check =
        |text| run(&["config", "check", "--broker-config", &file(&dir, "broker.conf", text)]);
    check("brokerId=0\nbrokerRole=ASYNC_MASTER\ntotalReplicas=1\nhaListenPort=10912\n").ok();
    let refused = "brokerRole=SYNC_MASTER\ninSyncReplicas=2\nenableDLegerCommitLog=true\n";
    let lines = ["line 1, brokerRole", "line 2, inSyncReplicas", "line 3, enableDLegerCommitLog"];
    check(refused).fails(64, &lines);
    check("brokerRole=SLAVE\n").fails(64, &["asks for replicas"]);
}

#[test]
fn the_mistakes_of_a_move_are_explained() {
    let dir = Dir::new();
    let server = Standalone::start(dir.path(), &["--no-auto-create-groups"]);
    let missing = dir.path().join("missing").display().to_string();
    server.admin(&["import", &missing]).fails(1, &["storePathRootDir"]);
    for (start, hint) in [(b"\x16\x03\x01\x02", "client uses TLS"), (b"PRI ", "or HTTP client")] {
        let mut client = TcpStream::connect(&server.broker).expect("a connection");
        client.write_all(start).expect("a write");
        until(hint, || server.log().contains(hint));
    }
    server.admin(&["topic", "create", "t"]).ok();
    server
        .client(&["message", "receive", "--topic", "t", "--group", "new", "--ack"])
        .fails(1, &["new"]);
    until("a warning", || server.log().contains("its group does not exist"));
}

#[test]
fn files_are_checked_without_a_server() {
    let dir = Dir::new();
    let broker = file(&dir, "broker.conf", "diskMaxUsedSpaceRatio=75%\ndeleteWhen=04\n");
    let sidecar = file(&dir, "sidecar.yaml", "enableBatchAck: true\n");
    let check = ["config", "check", "--broker-config", &broker, "--sidecar-config", &sidecar];
    let report = run(&[&check[..], &["--output", "json"]].concat()).json();
    assert!(report[0]["warnings"][0].as_str().unwrap().contains("deleteWhen"), "{report}");
    let users = file(&dir, "users.yaml", "users:\n- accessKey: a\n");
    file(&dir, "broker.conf", "aclEnable=true\n");
    run(&[&check[..], &["--users-file", &users]].concat())
        .fails(64, &["line 1, aclEnable", "secretKey is missing"]);
}

#[test]
fn standalone_does_not_start_open_when_its_broker_file_demands_users() {
    let dir = Dir::new();
    let broker = file(&dir, "broker.conf", "authenticationEnabled=true\n");
    let mut arguments = crate::support::process::options(dir.path());
    arguments.extend(["--broker-config".to_owned(), broker]);
    run(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
        .fails(64, &["authenticationEnabled: would be off", "--sidecar-config"]);
}

#[test]
fn the_keys_against_forced_cleaning_are_honoured() {
    for (text, percent) in [
        ("cleanFileForciblyEnable=false\ndiskMaxUsedSpaceRatio=80", 100),
        ("diskSpaceCleanForciblyRatio=90", 90),
        ("diskSpaceCleanForciblyRatio=0.8\ndiskMaxUsedSpaceRatio=95", 95),
    ] {
        let dir = Dir::new();
        let config = file(&dir, "broker.conf", text);
        let server = Standalone::start(dir.path(), &["--broker-config", &config]);
        let shown: String = server.get("/config").split_whitespace().collect();
        assert!(
            shown.contains(&format!("\"diskMaxUsedSpaceRatio\":{percent},")),
            "{text}: {shown}"
        );
    }
}

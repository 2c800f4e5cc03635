//! `waybill store check` and `waybill store repair` on a volume.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::process::{CommandResult, Dir, Standalone, options, run, until};

/// Returns the offset of the new message.
fn send(waybill: &Standalone, body: &str) -> Value {
    let send = ["message", "send", "--topic", "orders", "--body", body, "--output", "json"];
    waybill.client(&send).json()["queueOffset"].clone()
}

/// Starts a server with one queue and three messages.
fn with_orders(dir: &Dir) -> Standalone {
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["topic", "create", "orders", "--queues", "1"]).ok();
    ["order one", "order two", "order three"]
        .into_iter()
        .for_each(|body| drop(send(&waybill, body)));
    waybill
}

/// Returns the bodies of all messages.
fn receive(waybill: &Standalone) -> Vec<Value> {
    let receive = ["message", "receive", "--topic", "orders", "--group", "billing", "--ack"];
    let received = waybill.client(&[&receive[..], &["--max", "9", "--output", "json"]].concat());
    received.json().as_array().unwrap().iter().map(|it| it["body"].clone()).collect()
}

/// Flips a bit where `text` first occurs in the log, and returns the file.
fn damage(dir: &Dir, text: &str) -> String {
    let path = dir.path().join("data/log/00000000000000000000.log");
    let file = fs::File::options().read(true).write(true).open(&path).unwrap();
    let mut start = vec![0; 64 << 10];
    std::os::unix::fs::FileExt::read_exact_at(&file, &mut start, 0).unwrap();
    let at = start.windows(text.len()).position(|bytes| bytes == text.as_bytes()).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[start[at] ^ 1], at as u64).unwrap();
    path.display().to_string()
}

fn store(verb: &str, dir: &Path, more: &[&str]) -> CommandResult {
    run(&[&["store", verb, dir.to_str().unwrap()], more].concat())
}

#[test]
fn the_advice_of_a_check_quotes_a_path_with_spaces() {
    let dir = Dir::new();
    assert_eq!(with_orders(&dir).stop(), Some(0));
    damage(&dir, "order two");
    let moved = dir.path().join("my data");
    fs::rename(dir.path().join("data"), &moved).unwrap();
    store("check", &moved, &[]).fails(1, &[&format!("waybill store repair '{}'", moved.display())]);
}

#[test]
fn a_repair_names_the_lost_message_and_needs_consent() {
    let dir = Dir::new();
    let (waybill, data) = (with_orders(&dir), dir.path().join("data"));
    store("check", &data, &[]).fails(1, &["open in another process", "stopping the broker"]);
    assert_eq!(waybill.stop(), Some(0));
    assert_eq!(store("check", &data, &["--output", "json"]).json()["intact"], true);
    store("check", dir.path(), &[]).fails(1, &["has no store"]);

    let file = damage(&dir, "order two");
    let options = options(dir.path());
    run(&options.iter().map(String::as_str).collect::<Vec<_>>()).fails(1, &[&file, "store check"]);
    let checked = store("check", &data, &["--output", "json"]);
    checked.fails(1, &["is damaged", "waybill store repair"]);
    let report: Value = serde_json::from_str(&checked.out).unwrap();
    assert_eq!(report["problems"][0]["file"], file);
    let description = "topic orders, queue 0: the message at offset 1";
    let loss = json!({
        "description": description, "messages": 1,
        "topic": "orders", "queue": 0, "firstOffset": 1, "lastOffset": 1,
    });
    assert_eq!(report["losses"], json!([loss]));

    assert!(store("repair", &data, &["--dry-run", "--accept-loss"]).ok().out.contains(description));
    let refused = store("repair", &data, &[]);
    refused.fails(1, &["nothing was changed", "--accept-loss"]);
    assert!(refused.out.contains(description) && !data.join("damaged-1").exists());
    let (log, elsewhere) = (data.join("log"), dir.path().join("elsewhere"));
    fs::rename(&log, &elsewhere).and_then(|()| symlink(&elsewhere, &log)).unwrap();
    assert!(store("repair", &data, &["--accept-loss"]).err.contains("is a link"));
    fs::remove_file(&log).and_then(|()| fs::rename(&elsewhere, &log)).unwrap();
    let repaired = store("repair", &data, &["--accept-loss", "--output", "json"]).json();
    assert_eq!(repaired["repair"]["originals"], data.join("damaged-1").to_str().unwrap());
    assert!(store("repair", &data, &[]).ok().out.contains("is intact"));

    let waybill = Standalone::start(dir.path(), &[]);
    assert_eq!(send(&waybill, "new"), 3);
    assert_eq!(receive(&waybill), ["order one", "order three", "new"]);
}

#[test]
fn after_a_kill_neither_the_last_offset_nor_a_topic_is_lost_silently() {
    let dir = Dir::new();
    drop(with_orders(&dir));
    let data = dir.path().join("data");
    damage(&dir, "order three");
    let file = damage(&dir, "topicName");
    let options = options(dir.path());
    let start = run(&options.iter().map(String::as_str).collect::<Vec<_>>());
    start.fails(1, &[&file, "waybill store check", "waybill store repair"]);
    assert!(!start.err.contains("another directory"), "{}", start.err);

    let said = store("repair", &data, &["--accept-loss"]).ok().out;
    for part in ["topic orders: its settings", "up to 2 messages", "new messages start at offset 3"]
    {
        assert!(said.contains(part), "{said}");
    }
    let waybill = Standalone::start(dir.path(), &[]);
    assert_eq!(send(&waybill, "new"), 3);
    assert_eq!(receive(&waybill), ["order one", "order two", "new"]);
}

#[test]
fn a_repair_counts_the_backlog_that_a_group_may_skip_and_says_how_to_get_it() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["topic", "create", "orders", "--queues", "1"]).ok();
    waybill.admin(&["group", "create", "billing", "--fairness-key", "tenant"]).ok();
    for tenant in ["tenant=busy", "tenant=busy", "tenant=busy", "tenant=calm"] {
        waybill
            .client(&["message", "send", "--topic", "orders", "--body", "x", "--property", tenant])
            .ok();
    }
    let receive = ["message", "receive", "--topic", "orders", "--group", "billing"];
    waybill.client(&[&receive[..], &["--max", "2", "--ack"]].concat()).ok();
    drop(waybill);
    // The head of the row that names the property of the queue's lanes.
    damage(&dir, "\x01\x0f\x0c\x00\x07\x00\x00\x00");
    let said = store("repair", &dir.path().join("data"), &["--dry-run"]).ok().out;
    let backlog = "the backlog of group billing, up to 2 messages at offsets 1 to 2";
    let remedy = "waybill group reset --group billing --topic orders --queue 0 --to earliest";
    assert!(said.contains(backlog) && said.contains(remedy), "{said}");
}

#[test]
fn a_check_of_a_cache_asks_for_the_configuration() {
    let dir = Dir::new();
    drop(with_orders(&dir));
    dir.file("data/cache.json", r#"{"logId": 1, "epoch": 1}"#);
    store("check", &dir.path().join("data"), &[]).fails(1, &["only the cache", "add --config"]);
}

#[test]
fn a_running_broker_finds_damage_that_nobody_reads() {
    let dir = Dir::new();
    assert_eq!(with_orders(&dir).stop(), Some(0));
    let file = damage(&dir, "order two");
    let config = dir.file("broker.yaml", "{verifyLogBytesAtStart: 0, verifyLogEvery: 1}");
    let waybill = Standalone::start(dir.path(), &["--broker-config", config.to_str().unwrap()]);
    until("the damage is logged", || waybill.log().contains(&file));
}

//! `waybill message`, `waybill lease`.

use serde_json::{Value, json};
use waybill_ops::clock;

use crate::support::process::{Dir, Standalone, run};

const HOUR_MS: i64 = 3_600_000;

const RECEIVE: [&str; 8] =
    ["message", "receive", "--topic", "orders", "--group", "billing", "--output", "json"];

fn leases(waybill: &Standalone) -> Value {
    waybill.admin(&["lease", "list", "--group", "billing", "--output", "json"]).json()["leases"]
        .clone()
}

#[test]
fn a_message_travels_end_to_end() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    let send = [
        "message", "send", "--topic", "orders", "--body", "héllo", "--tag", "paid", "--key",
        "4711", "--key", "k2",
    ];
    let sent = waybill
        .client(&[&send[..], &["--property", "région=eu=1", "--output", "json"]].concat())
        .json();

    waybill.admin(&["group", "create", "billing"]).ok();
    let received = waybill.client(&RECEIVE).json();
    let message = &received[0];
    assert_eq!(received.as_array().map(Vec::len), Some(1), "{received}");
    assert_eq!(message["messageId"], sent["messageId"]);
    assert_eq!(message["body"], "héllo");
    assert_eq!((&message["tag"], &message["keys"]), (&"paid".into(), &json!(["4711", "k2"])));
    assert_eq!(message["properties"], json!({"région": "eu=1"}));
    assert_eq!((&message["deliveryAttempt"], &message["acked"]), (&1.into(), &false.into()));

    let leased = leases(&waybill);
    assert_eq!(leased.as_array().map(Vec::len), Some(1), "{leased}");
    assert_eq!((&leased[0]["topic"], &leased[0]["attempts"]), (&"orders".into(), &1.into()));
    assert!(
        leased[0]["holder"].as_str().is_some_and(|holder| holder.starts_with("waybill-receive@")),
        "{leased}"
    );
    let ends_in = leased[0]["deadline"].as_i64().unwrap() - leased[0]["popTime"].as_i64().unwrap();
    assert_eq!(ends_in, 30_000);
    let text =
        waybill.admin(&["lease", "list", "--group", "billing", "--topic", "orders"]).ok().out;
    assert!(text.contains("waybill-receive@"), "{text}");
    let other = waybill
        .admin(&["lease", "list", "--group", "billing", "--topic", "others", "--output", "json"]);
    assert!(
        other.code == Some(1) || other.json()["leases"] == json!([]),
        "another topic has no leases"
    );

    let handle = message["receiptHandle"].as_str().unwrap();
    waybill.client(&["message", "ack", "--topic", "orders", "--group", "billing", handle]).ok();
    assert_eq!(leases(&waybill), json!([]));
    waybill
        .client(&["message", "ack", "--topic", "orders", "--group", "billing", "no handle"])
        .fails(1, &["INVALID_RECEIPT_HANDLE"]);
}

#[test]
fn receive_and_ack_in_one() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    let body = dir.file("body", "from a file");
    let body = body.display().to_string();
    for _message in 0..3 {
        waybill.client(&["message", "send", "--topic", "orders", "--file", &body]).ok();
    }
    let mut seen = 0;
    while seen < 3 {
        let received = waybill.client(&[&RECEIVE[..], &["--max", "32", "--ack"]].concat()).json();
        let messages = received.as_array().unwrap();
        assert!(!messages.is_empty(), "three were sent, {seen} came");
        assert!(
            messages.iter().all(|m| m["acked"] == true && m["body"] == "from a file"),
            "{received}"
        );
        seen += messages.len();
    }
    assert_eq!(leases(&waybill), json!([]));
}

#[test]
fn a_repeated_delayed_send_prints_the_due_time_of_the_first() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    let window = ["--dedup-window", "1h", "--dedup-by", "key"];
    waybill.admin(&[&["topic", "create", "later", "--type", "delay"][..], &window].concat()).ok();
    let send = |delay| {
        let send = ["message", "send", "--topic", "later", "--key", "k", "--body", "b"];
        waybill.client(&[&send[..], &["--delay", delay, "--output", "json"]].concat()).json()
    };
    assert_eq!(send("1h"), send("2h"));
}

#[test]
fn a_send_says_that_it_was_a_repeat() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    let window = ["--dedup-window", "1h", "--dedup-by", "key"];
    waybill.admin(&[&["topic", "create", "t", "--type", "mixed"][..], &window].concat()).ok();
    let send =
        |more: &[&str]| waybill.client(&[&["message", "send", "--topic", "t"], more].concat()).ok();
    let first = send(&["--key", "k", "--body", "b"]);
    assert_eq!(first.err, "");
    assert_eq!(send(&["--key", "k", "--body", "b"]).out, first.out);
    for more in [&[][..], &["--output", "json"], &["--delay", "3s"]] {
        let said = send(&[&["--key", "k", "--body", "b"], more].concat()).err;
        assert!(said.starts_with("the message was not stored: it is a repeat of "), "{said}");
    }
    let lines = dir.file("lines", "one\ntwo\n");
    let said = send(&["--key", "l", "--lines", "--file", lines.to_str().unwrap()]).err;
    assert!(said.contains("line 2 was not stored") && !said.contains("line 1"), "{said}");
}

#[test]
fn a_resend_that_is_a_repeat_fails() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["topic", "create", "t", "--dedup-window", "1h", "--dedup-by", "key"]).ok();
    let send = ["message", "send", "--topic", "t", "--key", "k", "--body", "b", "--output", "json"];
    let sent = waybill.client(&send).json();
    let id = sent["messageId"].as_str().expect("an id");
    let describe = ["message", "describe", "--topic", "t", "--id", id, "--output", "json"];
    let position = waybill.admin(&describe).json()[0]["position"].to_string();
    let resend = ["message", "resend", "--topic", "t", "--position", position.as_str()];
    waybill.admin(&resend).fails(1, &["the copy was not stored"]);
}

/// Sends a message to `t`, and returns its position.
fn sent_at(waybill: &Standalone, options: &[&str]) -> String {
    let send = ["message", "send", "--topic", "t", "--body", "b", "--output", "json"];
    let sent = waybill.client(&[&send[..], options].concat()).json();
    let id = sent["messageId"].as_str().expect("an id");
    let describe = ["message", "describe", "--topic", "t", "--id", id, "--output", "json"];
    waybill.admin(&describe).json()[0]["position"].to_string()
}

#[test]
fn a_copy_keeps_its_priority() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["topic", "create", "t", "--type", "priority", "--queues", "4"]).ok();
    let at = sent_at(&waybill, &["--priority", "3"]);
    waybill.admin(&["message", "resend", "--topic", "t", "--position", &at]).ok();
    let stored = waybill.admin(&["message", "peek", "--topic", "t", "--output", "json"]).json();
    assert_eq!(json!([stored[0]["queueId"], stored[1]["queueId"]]), json!([3, 3]));
}

#[test]
fn a_message_and_its_copy_go_to_a_lite_topic() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["topic", "create", "t", "--type", "lite"]).ok();
    let at = sent_at(&waybill, &["--lite-topic", "job-1"]);
    waybill.admin(&["message", "resend", "--topic", "t", "--position", &at]).ok();
    let stored = waybill.admin(&["message", "peek", "--topic", "t", "--output", "json"]).json();
    assert_eq!([&stored[0]["liteTopic"], &stored[1]["liteTopic"]], ["job-1"; 2]);
}

#[test]
fn a_delayed_message_is_recalled() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["topic", "create", "later", "--type", "delay"]).ok();
    let send =
        ["message", "send", "--topic", "later", "--body", "b", "--delay", "1h", "--output", "json"];
    let before_ms = clock::now_ms();
    let sent = waybill.client(&send).json();
    assert_eq!(sent.get("queueOffset"), None, "the message is in no queue yet");
    let due_ms = sent["deliveryTimestamp"].as_i64().expect("the due time");
    assert!((before_ms + HOUR_MS..=clock::now_ms() + HOUR_MS).contains(&due_ms), "{due_ms}");
    let text = waybill
        .client(&["message", "send", "--topic", "later", "--body", "b", "--delay", "2h"])
        .ok()
        .out;
    assert!(
        text.contains(" to later, to be delivered at 20") && text.contains("Z\n  recall handle "),
        "{text}"
    );
    let describe = ["topic", "describe", "later"];
    let text = waybill.admin(&describe).ok().out;
    assert!(text.contains("\n2 delayed messages are not due yet\n"), "{text}");

    let id = sent["messageId"].as_str().expect("an id");
    let query = || waybill.admin(&["message", "query", "--topic", "later", "--id", id]).ok().out;
    assert!(query().contains("delayed, no offset yet"), "{}", query());
    let handle = sent["recallHandle"].as_str().expect("a handle");
    let recall = ["message", "recall", "--topic", "later", handle, "--output", "json"];
    let preview = waybill.client(&[&recall[..], &["--dry-run"]].concat()).json();
    assert_eq!(preview["messageId"], sent["messageId"]);
    assert_eq!(preview["result"], "would be recalled");
    let elsewhere = ["message", "recall", "--topic", "other", handle, "--dry-run"];
    waybill.client(&elsewhere).fails(1, &["is for topic later"]);
    assert_eq!(waybill.client(&recall).json()["messageId"], sent["messageId"]);
    waybill.client(&recall).fails(1, &["NOT_FOUND"]);
    assert_eq!(query(), "no message\n");
    assert_eq!(
        waybill.admin(&[&describe[..], &["--output", "json"]].concat()).json()["delayed"],
        1
    );
    let text = waybill.admin(&describe).ok().out;
    assert!(text.contains("\n1 delayed message is not due yet\n"), "{text}");
    waybill
        .client(&["message", "send", "--topic", "later", "--body", "b", "--delay", "25h"])
        .fails(1, &["ILLEGAL_DELIVERY_TIME", "max is 86400000 ms (maxDelayTimeMills)"]);
}

#[test]
fn an_unreachable_server() {
    // The system never assigns this port.
    let closed = "127.0.0.1:1";
    run(&["topic", "list", "--broker", closed]).fails(69, &["no broker at", closed, "--broker"]);
    run(&["message", "send", "--topic", "t", "--body", "b", "--endpoint", closed])
        .fails(69, &["cannot connect to", "--endpoint"]);
    let json = run(&["topic", "list", "--broker", closed, "--output", "json"]);
    let error: Value = serde_json::from_str(&json.err).expect("errors are JSON as well");
    assert_eq!((json.code, &error["error"]["kind"]), (Some(69), &"unavailable".into()));
}

#[test]
fn first_use_creates_topics_up_to_a_limit() {
    let dir = Dir::new();
    let config = dir.file("broker.yaml", "autoCreateTopicMax: 2\n");
    let waybill = Standalone::start(dir.path(), &["--broker-config", config.to_str().unwrap()]);
    let send = |topic| waybill.client(&["message", "send", "--topic", topic, "--body", "b"]);
    send("one").ok();
    send("two").ok();
    send("three").fails(1, &["autoCreateTopicMax"]);
    waybill.admin(&["topic", "create", "three"]).ok();
    send("three").ok();
}

//! A full disk: the error that clients see, the calls that still work, and automatic recovery.

use std::io::Write;
use std::time::{Duration, Instant};

use crate::support::process::{CommandResult, Dir, Standalone};

/// Sends must succeed again this soon after space is freed.
const RESUME_WITHIN: Duration = Duration::from_secs(60);
const BODY_BYTES: usize = 200_000;
/// More messages than fit on the disk.
const SENDS_MAX: usize = 200;

#[test]
#[ignore = "needs a mount; make unit runs it where it can"]
fn a_full_disk_refuses_sends_and_nothing_else_and_heals_by_itself() {
    let dir = Dir::new();
    // Another file fills the disk. Keep the broker from freeing space by dropping messages, which
    // it would do within seconds.
    let config = "mappedFileSizeCommitLog: 4194304\nmaxMessageSize: 1048576\nindexCheckpointBytes: 1048576\ndiskMaxUsedSpaceRatio: 100\n";
    let config = dir.file("broker.yaml", config).display().to_string();
    let waybill = Standalone::start_on_small_disk(dir.path(), 32, &["--broker-config", &config]);
    let body = dir.file("body", &"x".repeat(BODY_BYTES)).display().to_string();
    let send = || waybill.client(&["message", "send", "--topic", "orders", "--file", &body]);
    for _message in 0..4 {
        send().ok();
    }
    let filler = waybill.inside(&dir.path().join("data/filler"));
    let mut file = std::fs::File::create(&filler).expect("the small disk is reachable");
    while file.write_all(&[0; 65_536]).is_ok() {}
    drop(file);
    // Sends succeed until the space reserved for the log runs out.
    let mut stored = 4;
    let refused = loop {
        let sent = send();
        if sent.code != Some(0) {
            break sent;
        }
        stored += 1;
        assert!(stored < SENDS_MAX, "a full disk was never noticed");
    };
    refused.fails(1, &["INTERNAL_SERVER_ERROR", "the disk is full", "free space"]);
    assert_eq!(waybill.get("/readyz"), "ready\n");
    assert_eq!(
        receive_and_ack(&waybill, stored),
        stored,
        "received and acknowledged while the disk is full"
    );
    send().fails(1, &["the disk is full"]);

    std::fs::remove_file(&filler).expect("the file exists");
    let freed = Instant::now();
    while let refused @ CommandResult { code: Some(1), .. } = send() {
        refused.fails(1, &["the disk is full"]);
        assert!(freed.elapsed() < RESUME_WITHIN, "still refused after {:?}", freed.elapsed());
    }
    println!(
        "full disk: {stored} stored before, sends resumed {} ms after space was back",
        freed.elapsed().as_millis()
    );
    assert_eq!(
        receive_and_ack(&waybill, 1),
        1,
        "rejected and acknowledged messages are not delivered"
    );
    assert_eq!(waybill.stop(), Some(0));
}

/// Consumes until the topic is empty or `expected` is exceeded. Returns the count.
fn receive_and_ack(waybill: &Standalone, expected: usize) -> usize {
    let receive =
        ["message", "receive", "--topic", "orders", "--group", "billing", "--output", "json"];
    let mut received = 0;
    loop {
        let page = waybill
            .client(&[&receive[..], &["--max", "32", "--ack", "--wait", "5s"]].concat())
            .json();
        let messages = page.as_array().expect("a list");
        assert!(messages.iter().all(|message| message["acked"] == true), "{page}");
        received += messages.len();
        if messages.is_empty() || received > expected {
            return received;
        }
    }
}

//! A failure names the problem and a remedy, and has a stable exit code.

use crate::support::process::{Dir, Standalone, options, run};

/// This many runs of the program take well over a second.
const TRIES_MAX: usize = 1_000;

fn standalone(dir: &Dir, more: &[&str]) -> crate::support::process::CommandResult {
    let options = options(dir.path());
    let arguments: Vec<&str> =
        options.iter().map(String::as_str).chain(more.iter().copied()).collect();
    run(&arguments)
}

#[test]
fn wrong_usage() {
    run(&[]).fails(2, &["Usage: waybill"]);
    run(&["topic", "create"]).fails(2, &["<TOPIC>"]);
    run(&["topic", "create", "t", "--queues", "0"]).fails(2, &["--queues"]);
    run(&["message", "receive", "--topic", "t", "--group", "g", "--invisible", "soon"])
        .fails(2, &["30s"]);
    run(&["message", "send", "--topic", "t", "--property", "novalue"]).fails(2, &["KEY=VALUE"]);
    run(&["bench", "send", "--rate", "fast"]).fails(2, &["--rate"]);
    run(&["bench", "send", "--pid", "4194305"]).fails(2, &["--pid 4194305 cannot be measured"]);
    run(&["bench", "idle"]).fails(2, &["--pid"]);
    run(&["bench", "send", "--in-flight", "1"])
        .fails(2, &["--in-flight must be at least --connections"]);
    let receive = ["message", "receive", "--topic", "t", "--group", "g"];
    for wait in ["1s", "4999ms", "21s"] {
        run(&[&receive[..], &["--wait", wait]].concat()).fails(2, &["--wait", "from 5s to 20s"]);
    }
    for wrong in [&["--retry-max-times", "-1"][..], &["--retry-max-times=-1"]] {
        run(&[&["group", "create", "g"], wrong].concat()).fails(2, &["a number from 0 to 1000"]);
    }
}

#[test]
fn an_invalid_address_is_a_usage_error() {
    for (wrong, what) in [
        ("foo", "the port is missing"),
        ("::::", "not a valid host"),
        ("localhost:99999", "not a port from 1 to 65535"),
    ] {
        run(&["topic", "list", "--broker", wrong])
            .fails(2, &["--broker", what, "such as 127.0.0.1:8081"]);
        let send = ["message", "send", "--topic", "t", "--body", "b", "--endpoint", wrong];
        run(&send).fails(2, &["--endpoint", what, "such as 127.0.0.1:8081"]);
        run(&["bench", "send", "--endpoint", wrong]).fails(2, &["--endpoint", what]);
    }
}

#[test]
fn a_port_of_the_wrong_protocol_is_explained() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    let (endpoint, broker, admin) = (&waybill.endpoint, &waybill.broker, &waybill.admin);
    let list = |address: &str| run(&["topic", "list", "--broker", address]);
    let send = |address: &str| {
        run(&["message", "send", "--topic", "t", "--body", "b", "--endpoint", address])
    };
    let ack = |address: &str| {
        run(&["message", "ack", "--topic", "t", "--group", "g", "--endpoint", address, "h"])
    };
    let (remoting, grpc) = ("not a broker's remoting port", "not a gRPC endpoint");
    list(endpoint).fails(69, &["a gRPC server", endpoint, remoting, "--broker"]);
    list(admin).fails(69, &["a web server", admin, remoting, "--broker"]);
    for wrong in [&send as &dyn Fn(&str) -> crate::support::process::CommandResult, &ack] {
        wrong(broker).fails(69, &["a broker", broker, grpc, "--endpoint"]);
        wrong(admin).fails(69, &["a web server", admin, grpc, "--endpoint"]);
    }
    let bench = run(&["bench", "send", "--duration", "1s", "--warmup", "0s", "--endpoint", broker]);
    bench.fails(69, &["a broker", broker, grpc]);
    list(broker).ok();
    send(endpoint).ok();
}

#[test]
fn an_invalid_configuration_is_explained() {
    let dir = Dir::new();
    let file = dir.file("sidecar.yaml", "enableBatchAck: true\nenableBatchAcks: true\n");
    let file = file.display().to_string();
    standalone(&dir, &["--sidecar-config", &file]).fails(
        64,
        &[
            "sidecar.yaml line 2, enableBatchAcks: unknown key; did you mean enableBatchAck?",
            "docs/configuration-sidecar.md",
        ],
    );
    let file = dir.file("broker.yaml", "defaultTopicQueueNums: 0\n");
    let file = file.display().to_string();
    standalone(&dir, &["--broker-config", &file])
        .fails(64, &["broker.yaml line 1", "defaultTopicQueueNums"]);
    standalone(&dir, &["--broker-config", "/nothing/here"])
        .fails(64, &["/nothing/here", "cannot be opened"]);
}

/// A key that an option controls is rejected in the file, not silently ignored.
#[test]
fn keys_that_options_control_are_rejected_in_files() {
    let dir = Dir::new();
    for (key, value, says) in [
        ("storePathRootDir", "/data", "--data-dir"),
        ("bindAddress", "0.0.0.0", "--broker-listen"),
        ("listenPort", "10911", "--broker-listen"),
        ("adminListen", "0.0.0.0:10915", "--admin-listen"),
        ("flushDiskType", "ASYNC_FLUSH", "--flush"),
        ("autoCreateTopicEnable", "false", "--no-auto-create"),
        ("autoCreateTopicMessageType", "NORMAL", "type MIXED"),
        ("autoCreateSubscriptionGroup", "false", "--no-auto-create"),
    ] {
        let file = dir
            .file("b.yaml", &format!("brokerClusterName: c\n{key}: {value}\n"))
            .display()
            .to_string();
        standalone(&dir, &["--broker-config", &file])
            .fails(64, &[&format!("b.yaml line 2, {key}: standalone"), says]);
    }
    for (key, value, says) in [
        ("grpcServerHost", "0.0.0.0", "--listen"),
        ("grpcServerPort", "8081", "--listen"),
        ("adminServerHost", "0.0.0.0", "--admin-listen"),
        ("adminServerPort", "8082", "--admin-listen"),
        ("namesrvAddr", "'10.0.0.1:9876'", "the same process"),
    ] {
        let file = dir.file("s.yaml", &format!("{{{key}: {value}}}\n")).display().to_string();
        standalone(&dir, &["--sidecar-config", &file])
            .fails(64, &["s.yaml", &format!("{key}: standalone"), says]);
    }
}

#[test]
fn a_directory_that_cannot_be_written() {
    let dir = Dir::new();
    // Put a file where the data directory belongs.
    dir.file("data", "");
    let failed = standalone(&dir, &[]);
    failed.fails(
        1,
        &["the store in", "cannot be opened: it is a file", "check the owner", "--data-dir"],
    );
    for wrong in ["retry", "another waybill"] {
        assert!(!failed.err.contains(wrong), "{}", failed.err);
    }
}

#[test]
fn a_port_or_a_store_that_is_taken() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    standalone(&dir, &[]).fails(1, &["the store in", "cannot be opened", "--data-dir"]);
    let other = Dir::new();
    let mut options = options(other.path());
    let at = options.iter().position(|argument| argument == "--listen").unwrap();
    options[at + 1].clone_from(&waybill.endpoint);
    let arguments: Vec<&str> = options.iter().map(String::as_str).collect();
    run(&arguments)
        .fails(1, &["cannot listen on", &waybill.endpoint, "--listen with another address"]);
}

#[test]
fn missing_topics_and_groups() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &["--no-auto-create"]);
    let sent = waybill.client(&["message", "send", "--topic", "orders", "--body", "b"]);
    sent.fails(1, &["TOPIC_NOT_FOUND", "waybill topic create"]);
    waybill.admin(&["topic", "create", "orders"]).ok();
    // The sidecar caches a missing topic for a second.
    let sent = (0..TRIES_MAX).any(|_try| {
        waybill.client(&["message", "send", "--topic", "orders", "--body", "b"]).code == Some(0)
    });
    assert!(sent, "the topic was created, but is still not found");
    let received =
        waybill.client(&["message", "receive", "--topic", "orders", "--group", "billing"]);
    received.fails(1, &["CONSUMER_GROUP_NOT_FOUND", "waybill group create"]);
    // An invalid name is a usage error, and nothing is sent.
    waybill
        .client(&["message", "send", "--topic", "bad topic", "--body", "b"])
        .fails(2, &["bad topic", "not allowed"]);
}

/// Queues with messages cannot be removed, and the advice in the error works.
#[test]
fn queues_with_messages_cannot_be_removed() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    let topic = |more: &[&str]| waybill.admin(&[&["topic", "create", "orders"], more].concat());
    topic(&["--queues", "4"]).ok();
    for _message in 0..8 {
        waybill.client(&["message", "send", "--topic", "orders", "--body", "b"]).ok();
    }
    topic(&["--queues", "1", "--update"]).fails(
        1,
        &["readQueueNums of orders stays 4", "holds 2 messages", "Lower writeQueueNums to 1 first"],
    );
    topic(&["--write-queues", "1", "--update"]).ok();
    topic(&["--read-queues", "1", "--update"])
        .fails(1, &["holds 2 messages that no consumer group has read"]);
    topic(&["--queues", "1", "--write-queues", "1"]).fails(2, &["--write-queues"]);
}

//! `waybill standalone`.

use std::collections::BTreeSet;

use crate::support::process::{Dir, Standalone, until};

#[test]
fn confirmed_messages_survive_a_restart() {
    let dir = Dir::new();
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.client(&["message", "send", "--topic", "orders", "--body", "kept"]).ok();
    assert_eq!(waybill.stop(), Some(0), "SIGTERM causes a clean exit");
    let waybill = Standalone::start(dir.path(), &[]);
    waybill.admin(&["group", "create", "billing"]).ok();
    let receive =
        ["message", "receive", "--topic", "orders", "--group", "billing", "--output", "json"];
    assert_eq!(waybill.client(&receive).json()[0]["body"], "kept");
}

#[test]
fn one_admin_port_serves_broker_and_sidecar() {
    let dir = Dir::new();
    let config = dir.file("sidecar.yaml", "enableBatchAck: true\n").display().to_string();
    let waybill = Standalone::start(dir.path(), &["--flush", "async", "--sidecar-config", &config]);
    assert_eq!(waybill.get("/healthz"), "ok\n");
    assert_eq!(waybill.get("/readyz"), "ready\n");
    waybill.client(&["message", "send", "--topic", "orders", "--body", "b"]).ok();

    let metrics = waybill.get("/metrics");
    let families: Vec<&str> =
        metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    let distinct: BTreeSet<&str> = families.iter().copied().collect();
    assert_eq!(families.len(), distinct.len(), "a metric family appears twice: {metrics}");
    assert!(
        metrics.contains("rocketmq_messages_in_total{part=\"broker\",topic=\"orders\"} 1"),
        "{metrics}"
    );
    assert!(
        metrics.contains("part=\"sidecar\"") && metrics.contains("process_cpu_seconds_total "),
        "{metrics}"
    );

    let config: serde_json::Value = serde_json::from_str(&waybill.get("/config")).expect("JSON");
    assert_eq!(config["broker"]["flushDiskType"], "ASYNC_FLUSH");
    assert_eq!(config["broker"]["config"]["flushDiskType"], "ASYNC_FLUSH");
    assert_eq!(config["broker"]["needsRestart"], serde_json::json!([]));
    assert!(config["broker"].get("file").is_some(), "{config}");
    let port: i64 =
        waybill.admin.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    assert_eq!(config["broker"]["adminListen"], waybill.admin.as_str());
    let said = config["sidecar"].to_string();
    assert!(said.contains(&format!("\"adminServerPort\":{port}")), "{said}");
    assert!(said.contains("\"adminServerHost\":\"127.0.0.1\""), "{said}");
    assert!(config["sidecar"].to_string().contains("\"enableBatchAck\":true"), "{config}");
    assert_eq!(waybill.stop(), Some(0));
}

#[test]
fn an_invalid_listen_address_gets_an_example() {
    for option in ["--listen", "--broker-listen", "--admin-listen"] {
        crate::support::process::run(&["standalone", option, "9081"])
            .fails(2, &[option, "HOST:PORT", "127.0.0.1:9081"]);
    }
}

#[test]
fn acks_and_changes_are_batched_unless_the_file_decides() {
    let dir = Dir::new();
    for (name, text, expected) in [
        ("empty.yaml", "", [true, true]),
        ("own.yaml", "enableBatchAck: false\n", [false, true]),
        (
            "rmq-proxy.json",
            r#"{"proxyMode": "LOCAL", "enableBatchChangeInvisibleTime": "false"}"#,
            [true, false],
        ),
    ] {
        let file = dir.file(name, text).display().to_string();
        let waybill = Standalone::start(dir.path(), &["--sidecar-config", &file]);
        let page: serde_json::Value = serde_json::from_str(&waybill.get("/config")).expect("JSON");
        let keys = ["enableBatchAck", "enableBatchChangeInvisibleTime"];
        assert_eq!(keys.map(|key| page["sidecar"]["config"][key] == true), expected, "{name}");
    }
}

#[test]
fn the_brokers_file_is_reloaded_and_keeps_the_sidecars_authorization() {
    let dir = Dir::new();
    let users = dir.file("users.yaml", "users: []\n").display().to_string();
    let sidecar = |is_on: bool| {
        let keys = format!("usersFilePath: {users}\nauthorizationEnabled: {is_on}\n");
        dir.file("s.yaml", &format!("authenticationEnabled: true\n{keys}")).display().to_string()
    };
    let broker = dir.file("b.yaml", "fileReservedTime: 7\n").display().to_string();
    let files = ["--broker-config", &broker, "--sidecar-config", &sidecar(false)];
    let waybill = Standalone::start(dir.path(), &files);
    let page = || {
        let page: serde_json::Value = serde_json::from_str(&waybill.get("/config")).expect("JSON");
        page["broker"].clone()
    };
    sidecar(true);
    until("the broker authorizes", || page()["config"]["authorizationEnabled"] == true);

    dir.file("b.yaml", "fileReservedTime: 720\nbrokerClusterName: other\n");
    until("the retention is longer", || page()["config"]["fileReservedTime"] == 720);
    assert_eq!(page()["config"]["authorizationEnabled"], true);
    assert_eq!(page()["needsRestart"], serde_json::json!(["brokerClusterName"]));

    dir.file("b.yaml", "");
    let rejected = "waybill_config_in_force{part=\"broker\"} 0";
    until("the empty file is rejected", || waybill.get("/metrics").contains(rejected));
    assert_eq!(page()["config"]["fileReservedTime"], 720);
}

//! The server and the commands over IPv6.

use serde_json::Value;

use crate::support::process::{Dir, Standalone};

const RECEIVE: [&str; 9] =
    ["message", "receive", "--topic", "orders", "--group", "billing", "--ack", "--output", "json"];

#[test]
#[ignore = "needs IPv6; make unit runs it where it can"]
fn the_commands_work_over_ipv6_alone() {
    let dir = Dir::new();
    let waybill = Standalone::start_at("[::1]:0", dir.path());
    assert!(
        waybill.endpoint.starts_with("[::1]:") && waybill.broker.starts_with("[::1]:"),
        "{}",
        waybill.endpoint
    );
    waybill.admin(&["topic", "create", "orders"]).ok();
    let send = ["message", "send", "--topic", "orders", "--body", "six", "--output", "json"];
    let sent = waybill.client(&send).json();
    let id = sent["messageId"].as_str().expect("an id");

    let describe = |id: &str| -> Value {
        waybill
            .admin(&["message", "describe", "--id", id, "--topic", "orders", "--output", "json"])
            .json()
    };
    let described = describe(id)[0].clone();
    let location = described["offsetMessageId"].as_str().expect("an id");
    assert_eq!(
        (location.len(), &location[..32]),
        (56, "00000000000000000000000000000001"),
        "{described}"
    );
    assert_eq!(describe(location)[0]["messageId"], id, "the message is also found by position");

    assert_eq!(waybill.client(&RECEIVE).json()[0]["body"], "six");
    assert_eq!(waybill.get("/readyz"), "ready\n");
    assert_eq!(waybill.stop(), Some(0));
}

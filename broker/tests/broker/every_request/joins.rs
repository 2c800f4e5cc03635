//! What brokers tell each other about joins.

use serde_json::json;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;
use waybill_store::Keyspace;

use crate::support::Rig;

pub(super) async fn case(rig: &Rig) {
    let ask = Command::request(own::SHARE_JOINS);
    let hints = json!({"hints": ["other", {"epoch": 1, "number": 1, "ends": [["t", "a/0"]]}]});
    rig.ok(ask.clone().with_body(hints.to_string())).await;
    // A job that does not name the parent stays.
    rig.group("t").await;
    let cancel = json!({"cancel": {"queue": "t", "parent": "t/p", "ids": ["m000"]}});
    rig.ok(ask.with_body(cancel.to_string())).await;
    assert_eq!(rig.broker.core().state.store().scan(Keyspace::Meta, b"note/").unwrap(), []);
}

//! The requests that read the log for a backup.

use serde_json::json;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};
use waybill_store::part_checksum;

use super::body;
use crate::support::Rig;

pub(super) async fn case(rig: &Rig) {
    let described = rig.call(Command::request(own::DESCRIBE_LOG)).await;
    let log = body(&described);
    let [end, seed] = [&log["end"], &log["segments"][0]["seed"]].map(|it| it.as_u64().unwrap());
    let ask = |code, changes: &[(&str, u64)]| {
        let mut request = Command::request(code);
        let valid = [("base", 0), ("seed", seed), ("end", end), ("offset", 0), ("bytes", end)];
        valid.iter().chain(changes).for_each(|(name, value)| request.ext.set_number(name, *value));
        request
    };
    let bytes = rig.ok(ask(own::READ_SEGMENT, &[])).await.body;
    assert!(bytes.windows(4).any(|window| window == b"m002"));
    rig.send("t", "later").await;
    let checked = body(&rig.ok(ask(own::CHECK_SEGMENT, &[])).await);
    assert_eq!(checked, json!({ "bytes": end, "parts": [part_checksum(&bytes)] }));
    // A pause ends by itself, and no send is confirmed before that.
    let paused = body(&rig.ok(ask(own::DESCRIBE_LOG, &[("pause", 1)])).await);
    rig.send("t", "held").await;
    let resume = [("resume", paused["pause"].as_u64().unwrap())];
    let resumed = body(&rig.ok(ask(own::DESCRIBE_LOG, &resume)).await);
    assert_eq!(resumed["hasLasted"], false);
    assert!(resumed["end"].as_u64() > paused["end"].as_u64());
    for (code, field, value, expected) in [
        (own::CHECK_SEGMENT, "end", u64::MAX, response::QUERY_NOT_FOUND),
        (own::CHECK_SEGMENT, "seed", seed ^ 1, response::QUERY_NOT_FOUND),
        (own::CHECK_SEGMENT, "seed", u64::MAX, response::INVALID_PARAMETER),
        (own::READ_SEGMENT, "base", 1, response::QUERY_NOT_FOUND),
        (own::READ_SEGMENT, "offset", 1 << 20, response::QUERY_NOT_FOUND),
        (own::READ_SEGMENT, "offset", u64::MAX, response::QUERY_NOT_FOUND),
        (own::READ_SEGMENT, "bytes", u64::MAX, response::MESSAGE_ILLEGAL),
    ] {
        assert_eq!(rig.call(ask(code, &[(field, value)])).await.code, expected, "{field} {value}");
    }
}

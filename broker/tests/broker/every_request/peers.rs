//! What brokers ask each other about ids and homes.

use serde_json::json;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;

use crate::support::Rig;

pub(super) async fn first_sends(rig: &Rig) {
    let body = r#"{"from":"other","topic":"t","keys":["ff"]}"#;
    let answer = rig.ok(Command::request(own::FIND_FIRST_SENDS).with_body(body)).await;
    assert_eq!(answer.body, r#"{"found":[],"pending":false,"serving":"broker-a"}"#);
}

pub(super) async fn homes(rig: &Rig) {
    let ask = Command::request(own::SHARE_HOMES);
    let placements = json!({"q": {"version": 1, "home": "other"}});
    let learn = json!({"learn": {"placements": placements, "isWhole": false}});
    rig.ok(ask.clone().with_body(learn.to_string())).await;
    let known = rig.ok(ask.with_body(r#"{"compare":{"digest":0}}"#)).await;
    assert_eq!(super::body(&known)["placements"], placements);
}

pub(super) async fn logs(rig: &Rig) {
    let lost = "00000000000000a1";
    let log = json!({"id": "00000000000000b1"});
    let mut greeting =
        json!({"cluster": "other", "broker": "b", "log": log, "yours": {"id": lost}});
    let foreign = Command::request(own::SHARE_LOGS).with_body(greeting.to_string());
    assert_ne!(rig.call(foreign).await.code, 0, "a namesake in another cluster has another log");
    greeting["cluster"] = json!("DefaultCluster");
    let share = Command::request(own::SHARE_LOGS).with_body(greeting.to_string());
    let answer = super::body(&rig.ok(share.clone()).await);
    assert_eq!(answer["yours"], greeting["log"]);
    assert_eq!(answer["log"]["lost"], json!([{"id": lost}]));
    let mut accept = Command::request(own::ACCEPT_LOG_LOSS);
    accept.ext.set("log", lost);
    rig.ok(accept).await;
    assert_eq!(super::body(&rig.ok(share).await)["log"]["lost"], json!([]));
}

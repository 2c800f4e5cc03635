//! A request about sessions waits for news. No sweep runs here, so only an event can end it.

use std::pin::pin;

use futures::poll;
use serde_json::json;
use tokio::time::timeout;
use waybill_protocol::internal::sessions::{SessionUpdates, StopReason};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;

use super::sidecar_outages::working;
use crate::support::{LIMIT, Rig};

const SESSION: &str = "pod@1@session";

async fn news(rig: &Rig, version: u64, wait_ms: u64) -> SessionUpdates {
    let known = json!({ "client": SESSION, "group": "g", "version": version });
    let query = json!({ "sessions": [known], "waitMs": wait_ms });
    rig.ok(Command::request(own::SYNC_SESSIONS).with_body(query.to_string())).await.json().unwrap()
}

/// Returns the news with which `request` ends a wait.
async fn told_after(request: Command) -> SessionUpdates {
    let (rig, _) = working(&[SESSION], true, 16).await;
    let version = news(&rig, 0, 0).await.sessions[0].version;
    assert!(news(&rig, version, 0).await.sessions.is_empty(), "an older sidecar does not wait");
    let mut waiting = pin!(news(&rig, version, 30_000));
    assert!(poll!(&mut waiting).is_pending());
    rig.ok(request).await;
    timeout(LIMIT, waiting).await.expect("the request is woken")
}

#[tokio::test]
async fn a_cancellation_ends_the_wait() {
    let mut cancel = Command::request(own::CANCEL_MESSAGE);
    for (name, value) in [("consumerGroup", "g"), ("topic", "t"), ("messageId", SESSION)] {
        cancel.ext.set(name, value);
    }
    let updates = told_after(cancel).await;
    assert_eq!(updates.sessions[0].stops[0].reason, StopReason::Cancelled);
    assert!(updates.waited_ms.is_some());
}

#[tokio::test]
async fn the_loss_of_the_worker_ends_the_wait() {
    let report = json!({ "sidecarId": "old", "gone": [SESSION] });
    let request = Command::request(own::VOUCH_FOR_CLIENTS).with_body(report.to_string());
    assert!(!told_after(request).await.sessions[0].is_connected);
}

#[tokio::test]
async fn the_announced_end_of_its_pod_ends_the_wait() {
    let list = json!({ "group": "g", "workers": { "pod": { "endsInMs": 60_000 } } });
    let request = Command::request(own::DRAIN_WORKERS).with_body(list.to_string());
    assert_eq!(told_after(request).await.sessions[0].ends_in_ms, Some(60_000));
}

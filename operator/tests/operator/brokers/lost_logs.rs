//! The operator remembers each broker's log, and reports a loss.

use waybill_protocol::internal::logs::{KNOWN_LOGS_FILE, LogMemory, OwnLog};

use super::drain::DrainRig;
use super::*;

const FIRST: &str = "00000000000000a1";
const SECOND: &str = "00000000000000a2";

/// Returns what a broker knows after its start on this log, with the operator's file.
fn start(rig: &Rig, number: usize, id: &str) -> OwnLog {
    let config = rig.api.get("configmaps", SET).expect("the object exists");
    let text = config["data"][KNOWN_LOGS_FILE].as_str().unwrap_or("{}");
    let memory: LogMemory = serde_json::from_str(text).expect("a memory");
    let mut own = OwnLog::default();
    own.record.id = id.to_owned();
    if let Some(known) = memory.get(&format!("{SET}-{number}")) {
        own.compare(known);
    }
    own
}

fn report(rig: &Rig, number: usize, own: &OwnLog) {
    rig.pod_faults.lock().own_logs.insert(format!("{SET}-{number}"), own.clone());
}

#[tokio::test]
async fn a_single_broker_on_an_emptied_volume_is_degraded_until_the_loss_is_accepted() {
    let rig = rig(&json!({}));
    rig.settle().await;
    let hash = status(&rig)["configuration"].clone();
    report(&rig, 0, &start(&rig, 0, FIRST));
    rig.settle().await;
    assert_eq!(status(&rig)["configuration"], hash);
    for replicas in [0, 1] {
        put(&rig, &json!({ "replicas": replicas }));
        rig.settle().await;
    }
    let mut own = start(&rig, 0, SECOND);
    report(&rig, 0, &own);
    rig.settle().await;
    let (condition, reason, message) = rig.reported("brokers", "main");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::LogLost));
    assert!(message.starts_with(&format!("main-broker-0 has lost its log {FIRST}")), "{message}");
    assert!(start(&rig, 0, FIRST).lost.is_empty(), "a restore is no loss");
    assert!(own.accept(FIRST));
    report(&rig, 0, &own);
    rig.settle().await;
    assert_eq!(reported(&rig).0, Reason::PodsReady);
    assert_eq!(start(&rig, 0, "00000000000000a3").lost_ids(), [SECOND]);
}

#[tokio::test]
async fn a_log_from_before_a_move_is_reported_and_stays_remembered() {
    let rig = rig(&json!({}));
    rig.settle().await;
    report(&rig, 0, &OwnLog { gap: Some(SECOND.to_owned()), ..start(&rig, 0, FIRST) });
    rig.settle().await;
    let (condition, reason, message) = rig.reported("brokers", "main");
    assert_eq!((condition, reason), (ConditionType::Degraded, Reason::LogLost));
    assert!(message.contains(&format!("has lost the end {SECOND} of its log")), "{message}");
    assert_eq!(start(&rig, 0, "00000000000000a3").lost_ids(), [FIRST]);
}

#[tokio::test]
async fn ephemeral_storage_is_meant_to_be_lost() {
    let rig = rig(&json!({ "storage": { "ephemeral": true } }));
    rig.settle().await;
    let config = rig.api.get("configmaps", SET).expect("the object exists");
    let text = config["data"][KNOWN_LOGS_FILE].as_str().expect("a file before any pod's report");
    assert!(serde_json::from_str::<LogMemory>(text).expect("a memory").is_ephemeral());
    report(&rig, 0, &start(&rig, 0, FIRST));
    rig.settle().await;
    assert_eq!(start(&rig, 0, SECOND).record.ended, [FIRST]);
}

#[tokio::test]
async fn a_drained_broker_may_return_empty_from_the_moment_of_its_removal() {
    let two = DrainRig::start().await;
    report(&two.rig, 1, &start(&two.rig, 1, FIRST));
    two.rig.api.put(&crate::rig::broker("main", 1));
    assert_eq!(two.step().await, 2);
    assert_eq!(start(&two.rig, 1, SECOND).lost_ids(), [FIRST], "it has not drained yet");
    two.read_file();
    assert_eq!(two.step().await, 1);
    assert_eq!(start(&two.rig, 1, SECOND).record.ended, [FIRST]);
}

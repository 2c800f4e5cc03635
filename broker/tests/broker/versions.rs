//! The versions of settings during an upgrade.

use std::time::Duration;

use waybill_protocol::internal::job_queue::{Parts, QueueRequest};

use crate::schedules::cluster::Cluster;
use crate::support::{LIMIT, Rig};

/// Waits until callers that ask only this broker do or do not give their changes a version.
async fn until_versions(rig: &Rig, are_given: bool) {
    loop {
        let parts: Parts = rig.ok(QueueRequest::Find("q".into()).command()).await.json().unwrap();
        if parts.next_version(0).is_some() == are_given {
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn no_change_gets_a_version_until_the_last_broker_is_upgraded() {
    let cluster = Cluster::with(serde_json::json!({}), |_config| {}).await;
    let [first, _, last] = &cluster.rigs[..] else { panic!() };
    cluster.set_older(Some("c:1"));
    let upgrade = async {
        until_versions(first, false).await;
        cluster.set_older(None);
        tokio::select! {
            () = until_versions(first, true) => {}
            () = last.broker.clone().run_housekeeping() => panic!("the broker has stopped"),
        }
    };
    tokio::select! {
        upgraded = tokio::time::timeout(LIMIT, upgrade) => upgraded.unwrap(),
        () = first.broker.clone().run_housekeeping() => panic!("the broker has stopped"),
    }
}

//! A sidecar's extensions of a lease that is not renewed, for its job's time in a buffer.

use waybill_protocol::internal::FOR_BUFFER;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader, Command,
    SubscriptionGroupConfig,
};

use crate::support::{Got, Rig};

const LEASE_MS: i64 = 20_000;

/// Returns a job without retries whose lease has a second left.
async fn buffered_job() -> (Rig, Got) {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    let group_name = "g".into();
    rig.group_with(SubscriptionGroupConfig {
        group_name,
        retry_max_times: 0,
        ..Default::default()
    })
    .await;
    rig.send("t", "job").await;
    let job = rig.pop("g", "t", 1, LEASE_MS).await.remove(0);
    rig.clock.advance(LEASE_MS - 1_000);
    (rig, job)
}

/// Returns the time from the delivery to the new deadline.
async fn extend(rig: &Rig, job: &Got, may_be_stuck: bool) -> i64 {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        extra_info: job.handle.to_string(),
        invisible_time: LEASE_MS,
        suspend: Some(may_be_stuck),
        ..Default::default()
    };
    let mut change = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
    change.ext.set(CHANGED_BY, FOR_BUFFER);
    rig.ok(change).await.header::<ChangeInvisibleTimeResponseHeader>().unwrap().invisible_time
}

#[tokio::test]
async fn the_attempt_of_a_stuck_job_counts_once_it_has_begun() {
    let (rig, job) = buffered_job().await;
    extend(&rig, &job, true).await;
    assert_eq!(extend(&rig, &job, false).await, 2 * LEASE_MS - 1_000);
    rig.clock.advance(LEASE_MS);
    assert!(rig.pop("g", "t", 1, LEASE_MS).await.is_empty());
}

#[tokio::test]
async fn a_stuck_job_expires_in_time_and_only_its_first_expiry_uses_no_attempt() {
    let (rig, job) = buffered_job().await;
    assert_eq!(extend(&rig, &job, true).await, LEASE_MS);
    rig.clock.advance(1_000);
    let again = rig.pop("g", "t", 1, LEASE_MS).await.remove(0);
    assert_eq!(again.attempt(), 1);
    rig.clock.advance(LEASE_MS - 1_000);
    assert_eq!(extend(&rig, &again, true).await, LEASE_MS);
    rig.clock.advance(1_000);
    assert!(rig.pop("g", "t", 1, LEASE_MS).await.is_empty());
}

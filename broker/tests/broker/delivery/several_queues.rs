//! A worker with several queues dies with all its jobs, and a suspect limits them all.

use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{
    Command, ConfirmedDeliveries, PopMessageRequestHeader, SubscriptionGroupConfig,
};

use super::sidecar_outages::{pass_without_polls, vouch};
use crate::support::{Got, Rig};

const LEASE_MS: i64 = 600_000;

/// Returns the id of the session that Ann's worker has for a queue.
fn session(worker: &str, queue: &str) -> String {
    format!("pod@{worker}+{queue}@session@ann")
}

async fn pop(rig: &Rig, client: &str, queue: &str) -> Option<Got> {
    let client_id = Some(client.to_owned());
    let header =
        PopMessageRequestHeader { client_id, ..rig.pop_command(queue, queue, 1, LEASE_MS) };
    let answer = rig.pop_raw(header).await;
    if answer.code == response::POLLING_TIMEOUT {
        return None;
    }
    let job = rig.got(&answer).pop()?;
    let deliveries = vec![(0, job.handle.offset.cast_unsigned(), job.handle.pop_time)];
    let body = ConfirmedDeliveries { group: queue.into(), topic: queue.into(), deliveries };
    rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
    Some(job)
}

/// Lets the worker `old` and its sidecar die, with the only attempt of a job of each queue.
async fn after_a_death() -> Rig {
    let rig = Rig::with(|config| config.client_gone_after = 30_000);
    for queue in ["videos", "mails"] {
        rig.topic(queue, 1).await;
        rig.group_with(SubscriptionGroupConfig {
            group_name: queue.into(),
            retry_max_times: 0,
            ..Default::default()
        })
        .await;
        rig.send(queue, queue).await;
        pop(&rig, &session("old", queue), queue).await.unwrap();
        vouch(&rig, "sidecar", &session("old", queue)).await;
    }
    pass_without_polls(&rig, 120).await;
    rig
}

#[tokio::test]
async fn neither_job_is_blamed_and_the_next_worker_gets_them_one_by_one() {
    let rig = after_a_death().await;
    let video = pop(&rig, &session("new", "videos"), "videos").await.unwrap();
    assert!(pop(&rig, &session("new", "mails"), "mails").await.is_none());
    assert_eq!(rig.ack("videos", "videos", &video.handle).await, response::SUCCESS);
    assert_eq!(pop(&rig, &session("new", "mails"), "mails").await.unwrap().id(), "mails");
}

#[tokio::test]
async fn another_user_is_not_part_of_a_worker_of_the_same_name() {
    let rig = after_a_death().await;
    pop(&rig, &session("new", "videos"), "videos").await.unwrap();
    assert!(pop(&rig, "pod@new+mails@session@bob", "mails").await.is_some());
}
